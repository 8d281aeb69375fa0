//! Follows the position and the membership with which the next snapshot is labelled.

use std::sync::Arc;

use d_engine_core::{Entry, EntryKind, LogId, Membership};

use super::Snapshots;
use crate::snapshots::store::Configuration;

/// A log position and the configuration in effect there.
#[derive(Clone, Default)]
pub(crate) struct Label {
    pub(crate) at: LogId,
    pub(crate) configuration: Option<Arc<Configuration>>,
}

pub(super) struct Labels {
    /// The last applied command. Snapshots are labelled with it, because the state machine sees no other entries.
    pub(super) applied: Label,
    /// The value of `applied` once the current chunk is applied.
    next: Label,
    newest_configuration: Option<Arc<Configuration>>,
}

impl Labels {
    pub(super) fn new(applied: Label) -> Self {
        Self { next: applied.clone(), newest_configuration: applied.configuration.clone(), applied }
    }
}

impl Snapshots {
    /// The cluster of the entries seen so far, or 0.
    pub(crate) fn cluster(&self) -> u128 {
        self.labels.newest_configuration.as_ref().map_or(0, |configuration| configuration.membership.cluster)
    }

    /// Records committed entries that are about to be applied, in log order.
    pub(crate) fn see(&mut self, entries: &[Entry]) {
        let labels = &mut self.labels;
        let mut is_moved = false;
        for entry in entries {
            self.meter.count(entry);
            match entry.kind {
                EntryKind::Noop => {}
                EntryKind::Command => {
                    labels.next.at = entry.id();
                    is_moved = true;
                }
                EntryKind::Membership => {
                    // The commands before this entry belong to the old configuration.
                    if std::mem::take(&mut is_moved) {
                        labels.next.configuration.clone_from(&labels.newest_configuration);
                    }
                    match Membership::decode(&entry.data) {
                        Ok(membership) => {
                            self.machine.set_cluster(membership.cluster);
                            let configuration = Configuration { index: entry.index, membership };
                            labels.newest_configuration = Some(Arc::new(configuration));
                        }
                        Err(error) => tracing::error!(%error, index = entry.index, "cannot decode a membership entry"),
                    }
                }
            }
        }
        if is_moved {
            labels.next.configuration.clone_from(&labels.newest_configuration);
        }
    }

    /// Records that the entries passed to `see` have been applied.
    pub(crate) fn applied(&mut self) {
        self.labels.applied = self.labels.next.clone();
    }

    pub(crate) fn last_command(&self) -> LogId {
        self.labels.applied.at
    }
}
