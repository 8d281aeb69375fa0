//! Acts on the decision before an empty node starts: sets its ID, and either the initial members or a cluster to join.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use d_engine_api::NodeStatus;
use d_engine_raft::NodeId;

use super::admit::{self, read_marker};
use super::recover::begin_incarnation;
use super::{Environment, Setup};
use crate::config::IdOrigin;
use crate::damage::unless_panic;
use crate::data_dir::quarantine;
use crate::error::{StartupStep, blocking};
use crate::standing::Standing;
use crate::standing::decide::{Action, Me, Memory, Phase, decide, starts_as_configured};
use crate::standing::survey::Others;
use crate::{NodeConfig, StartupError};

/// Returns the configuration to run with. A member asks no other node.
pub(super) async fn resolve(setup: &Setup) -> Result<NodeConfig, StartupError> {
    let Setup { config, stores, layout, expected, environment: Environment { router, notice, .. }, .. } = setup;
    let storage = &stores.storage;
    let is_durable = !storage.is_volatile;
    let is_empty = storage.log.last_index() == 0;
    let mut marker = if is_durable { read_marker(config)? } else { None };
    let me = |incarnation| Me {
        config,
        layout,
        expected: expected.as_ref(),
        marker: None,
        status: NodeStatus { incarnation, ..NodeStatus::default() },
        phase: Phase::Starting { is_durable },
        is_in_process: router.is_some(),
    };
    if starts_as_configured(&Me { marker: marker.as_ref(), ..me(0) }, !is_empty) {
        return Ok(config.clone());
    }
    let (meta, path, step) = (Arc::clone(&storage.meta), config.node.data_dir.clone(), StartupStep::ReadingHardState);
    let stored =
        step.run(move || unless_panic(&path, || meta.load_hard_state())).await?.and_then(|state| state.identity);
    if !is_empty || stored.is_some_and(|stored| stored.cluster != 0) {
        // The start refuses a log without an identity, and an identity that contradicts a given ID.
        let id = stored.map_or(config.presumed_id(), |stored| stored.node);
        let mut resolved = with_id(config, (id, "its data directory records that id"));
        // A node that was added, but has no entries yet, is still joining.
        resolved.cluster.join = config.other_seeds().pop().filter(|_| is_empty);
        return Ok(resolved);
    }

    let mut others = Others::new(config, router.clone())?;
    others.add(marker.iter().flat_map(|marker| marker.peers.clone()));
    let mut seen = others.survey(Vec::new(), false).await;
    let mut waiting = None;
    let (mut resolved, join) = loop {
        let me = Me { marker: marker.as_ref(), ..me(stored.map_or(0, |it| it.incarnation)) };
        match decide(&me, &seen, &mut Memory::default(), Duration::ZERO) {
            (Standing::IdTaken(why), _) => return Err(StartupError::Conflict { why: why.to_string() }),
            (_, Some(Action::Start { id, join })) => break (with_id(config, id), join),
            (_, Some(Action::Record(emptied))) => {
                let (dir, written, step) = (stores.dir.clone(), emptied.clone(), StartupStep::RepairingDirectory);
                let dir = dir.unwrap_or_else(|| d_engine_core::directory::OpenDirectory::at(&config.node.data_dir));
                let mark = move |dir: &Path| crate::util::fs::make_dir_all(dir).and_then(|()| written.write(dir));
                let marked = step.run(move || dir.within(mark)).await;
                marked.map_err(|error| quarantine::or_wait_for_space(error, &config.node.data_dir, &emptied))?;
                marker = Some(emptied);
            }
            (standing, _) => {
                if let (Standing::Waiting(why), None) = (standing, &waiting) {
                    tracing::warn!("{why}");
                    waiting = Some(why.to_string());
                }
                let callers = others.listen(notice, waiting.as_deref()).await?;
                if !callers.is_empty() || seen.has_listened {
                    seen = others.survey(callers, false).await;
                }
                seen.has_listened = true;
            }
        }
    };
    if config.cluster.learner && join.is_none() {
        let why = "cluster.learner is set, but this node is empty and is the only seed, so it would become a cluster's first voter. \
            Add the cluster's members to cluster.seeds, or unset cluster.learner";
        return Err(StartupError::Conflict { why: why.to_owned() });
    }
    if is_durable && router.is_none() && join.is_none() && layout.is_alone() {
        admit::founding(config)?;
    }
    let id = resolved.node.id;
    if config.has_seeds() && join.is_none() {
        let id_of = |seed_id| if layout.addresses().is_empty() { id } else { seed_id };
        resolved.cluster.peers = config.seed_entries().map(|it| (id_of(it.id()), it.address.to_owned())).collect();
    }
    resolved.cluster.join = join;
    if config.has_seeds() && stored.is_some_and(|stored| stored.node != id) {
        // The directory has never voted or stored an entry, so it may become a new one under another ID.
        let meta = Arc::clone(&storage.meta);
        blocking("recording the node id", move || begin_incarnation(&*meta, id)).await?;
    }
    Ok(resolved)
}

/// A given ID takes precedence over `id`.
fn with_id(config: &NodeConfig, (id, reason): (NodeId, &'static str)) -> NodeConfig {
    let mut config = config.clone();
    if let Some(given) = config.given_id() {
        return config.id(given);
    }
    tracing::info!(node = id, reason, "this node has chosen its id");
    (config.node.id, config.unlisted.id_origin) = (id, IdOrigin::Chosen(id, reason));
    config
}
