//! Reports storage failures to the consensus core, and remembers their kind, because the core keeps only the message.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use d_engine_api::FailureKind;
use d_engine_core::{Error, Identity};
use d_engine_raft::Input;

use super::EventLoop;
use crate::damage::{Damage, ahead, is_backend_failure, is_disk_full};
use crate::util::sync::lock;

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The first failure that stopped the node.
    fatal: OnceLock<FailureKind>,
    /// The kind of the latest shortage.
    shortage: Mutex<Option<FailureKind>>,
    has_diverged: AtomicBool,
}

impl EventLoop {
    /// Marks the data directory for repair at the next start, and stops the node. Blocks until the marker is durable.
    pub(crate) fn report_damage(&self, damage: Damage, why: String) {
        self.mark_damage(damage, &why);
        self.report(Input::StorageFailed { why });
    }

    /// Marks the data directory of a node that is stopping. Blocks until the marker is durable.
    pub(crate) fn mark_damage(&self, damage: Damage, why: &str) {
        let has_diverged = damage == Damage::Diverged;
        self.failures.has_diverged.fetch_or(has_diverged, Ordering::Release);
        self.failures.fatal.get_or_init(|| if has_diverged { FailureKind::Diverged } else { FailureKind::Damaged });
        self.journal.mark(damage, why);
    }

    /// Marks the data directory of a node that has stopped because it is ahead of its leader. Blocks until the marker is durable.
    pub(crate) fn mark_ahead(&self, identity: Identity, why: &str) {
        self.failures.fatal.get_or_init(|| FailureKind::Ahead);
        tracing::error!(why, "this node has failed and is no longer participating in the cluster");
        if let Some(Err(error)) = self.journal.dir.as_ref().map(|dir| dir.within(|dir| ahead::mark(dir, identity, why)))
        {
            tracing::error!(%error, "cannot mark the data directory; do not restart this node while the cluster has no leader");
        }
    }

    /// Stops the node because of an error that a repair would not cure. Blocks.
    pub(crate) fn report_storage_error(&self, error: &Error, why: String) {
        self.report_failure(kind_of(error), why);
        // A store that is opened again may have gone back in time.
        self.journal.progress.try_to_record();
    }

    /// Stops the node if `error` shows that a full disk has poisoned its store. An idle node has no write that would report it. Blocks.
    ///
    /// Such a store may still serve reads, so call this only once there is room to reopen it.
    pub(crate) fn report_if_poisoned(&self, error: &Error) {
        if matches!(error, Error::Poisoned { .. }) && kind_of(error) == FailureKind::DiskFull {
            let why = error.to_string();
            tracing::error!(%why, "this node has failed and is no longer participating in the cluster");
            self.report_storage_error(error, why);
        }
    }

    /// Stops the node for a reason that needs an operator.
    pub(crate) fn report_failure(&self, kind: FailureKind, why: String) {
        self.failures.fatal.get_or_init(|| kind);
        self.report(Input::StorageFailed { why });
    }

    /// Reports that writes are blocked until the store, disk space, file descriptors or memory become available.
    pub(crate) fn report_shortage(&self, error: &Error) {
        *lock(&self.failures.shortage) = Some(kind_of(error));
        self.report(Input::StorageFull { why: error.to_string() });
    }

    /// The kind of failure of a node that has stopped.
    pub(crate) fn fatal_failure(&self) -> FailureKind {
        self.failures.fatal.get().copied().unwrap_or(FailureKind::Other)
    }

    /// The kind of failure of a node whose writes are blocked.
    pub(crate) fn shortage(&self) -> FailureKind {
        lock(&self.failures.shortage).filter(|kind| *kind != FailureKind::Other).unwrap_or(FailureKind::Shortage)
    }

    /// Whether the node has stopped because its state is not that of its cluster.
    pub(crate) fn has_wrong_state(&self) -> bool {
        self.failures.has_diverged.load(Ordering::Acquire)
            || matches!(self.fatal_failure(), FailureKind::SecondCluster | FailureKind::Ahead)
    }
}

/// `ENOMEM`, `ENFILE` and `EMFILE`, which have the same numbers on every Unix.
const SHORTAGES: &[i32] = if cfg!(unix) { &[12, 23, 24] } else { &[] };

/// Classifies a store's error. A shortage that has stopped the store counts as `Backend`, because reopening it is the cure.
pub(crate) fn kind_of(error: &Error) -> FailureKind {
    let mut shortages = SHORTAGES.iter().copied();
    match error {
        _ if is_disk_full(error) => FailureKind::DiskFull,
        _ if is_backend_failure(error) => FailureKind::Backend,
        Error::Io { source, .. } if source.kind() == io::ErrorKind::ReadOnlyFilesystem => FailureKind::ReadOnly,
        Error::Io { source, .. } if shortages.any(|code| source.raw_os_error() == Some(code)) => FailureKind::Backend,
        // Of a failure on one of its own threads, a store keeps only the message.
        Error::Poisoned { why } => match FailureKind::of_text(why) {
            kind @ (FailureKind::ReadOnly | FailureKind::DiskFull) => kind,
            _ if shortages.any(|code| why.contains(&io::Error::from_raw_os_error(code).to_string())) => {
                FailureKind::Backend
            }
            _ => FailureKind::Other,
        },
        Error::Corrupt { .. } => FailureKind::Damaged,
        _ => FailureKind::Other,
    }
}
