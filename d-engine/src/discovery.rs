//! Turns `cluster.seeds` into this node's ID, and into either initial members or a cluster to join.
//!
//! This runs once the log is open, because the hard state records the ID. Nothing here founds a cluster: consensus does that, and
//! only after every seed has confirmed that it is empty. `node_core/tasks/seeds.rs` continues to ask the seeds after the start.

use std::sync::Arc;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{HardState, Identity};
use d_engine_raft::NodeId;

use crate::backend::Storage;
use crate::config::IdOrigin;
use crate::damage::unless_panic;
use crate::data_dir::repair_marker::read_marker;
use crate::error::{StartupStep, blocking};
use crate::lifecycle::recovery::boot;
use crate::repair::{RepairNotice, listen_for_members, mark_emptied};
use crate::transport::finding::Finding;
use crate::transport::in_process::LocalRouter;
use crate::transport::others::{Other, Others};
use crate::{NodeConfig, StartupError};

/// Returns the configuration to run with. A member asks no other node.
pub(crate) async fn resolve(
    config: &NodeConfig,
    storage: &Storage,
    dir: Option<&OpenDirectory>,
    router: Option<&LocalRouter>,
    notice: &RepairNotice,
) -> Result<NodeConfig, StartupError> {
    if !config.has_seeds() {
        return Ok(config.clone());
    }
    let (meta, path, step) = (Arc::clone(&storage.meta), config.node.data_dir.clone(), StartupStep::ReadingHardState);
    let state =
        blocking(step.phrase(), move || unless_panic(&path, || meta.load_hard_state()).map_err(step.failed())).await?;
    let stored = state.and_then(|state| state.identity);
    if storage.log.last_index() > 0 || stored.is_some_and(|stored| stored.cluster != 0) {
        // The start refuses a log without an identity, and an identity that contradicts a given ID.
        let id = stored.map_or(config.presumed_id(), |stored| stored.node);
        let mut resolved = with_id(config, id, "its data directory records that id");
        // A node that was added, but has no entries yet, is still joining.
        resolved.cluster.join = config.other_seeds().pop().filter(|_| storage.log.last_index() == 0);
        return Ok(resolved);
    }

    let mut others = Others::new(config, router.cloned())?;
    let marker = if storage.is_volatile { None } else { read_marker(config)? };
    let may_found = marker.is_none() && config.cluster.id.is_none();
    others.add(marker.into_iter().flat_map(|marker| marker.peers));
    let incarnation = stored.map(|stored| stored.incarnation);
    let mut responses = others.responses().await;
    let mut resolved = decide(config, incarnation, &responses, may_found)?;
    // Members that joined later may have outlived the disks of all seeds. Only the lowest initial member founds a cluster.
    let founds = resolved.cluster.peers.iter().map(|(id, _)| *id).min() == Some(resolved.node.id);
    if founds && listen_for_members(&mut others, &resolved, notice).await? {
        responses = others.responses().await;
        resolved = decide(config, incarnation, &responses, false)?;
    }
    let entry = Finding::among(&responses).ok().flatten().and_then(|finding| finding.own_entry(config, incarnation));
    let is_emptied =
        entry.is_some_and(|entry| entry.node == resolved.node.id && Some(entry.incarnation) != incarnation);
    if let Some(dir) = dir.filter(|_| is_emptied && may_found && config.repair.automatic && config.own_seed().is_some())
    {
        mark_emptied(dir.clone(), config, &others).await?;
    }
    if stored.is_some_and(|stored| stored.node != resolved.node.id) {
        // The directory has never voted or stored an entry, so it may become a new one under another ID.
        let identity = Identity::unformed(resolved.node.id, boot()?.incarnation);
        let (meta, state) = (Arc::clone(&storage.meta), HardState::new(0, None, Some(identity)));
        let doing = "recording the node id";
        blocking(doing, move || {
            meta.save_hard_state(&state).and_then(|()| meta.flush()).map_err(StartupError::storage(doing))
        })
        .await?;
    }
    Ok(resolved)
}

/// Decides for an empty node, which has an `incarnation` if it has run before.
fn decide(
    config: &NodeConfig,
    incarnation: Option<u128>,
    responses: &[Other],
    may_found: bool,
) -> Result<NodeConfig, StartupError> {
    // The running node reports two clusters.
    let finding = Finding::among(responses).ok().flatten();
    let entry = finding.as_ref().and_then(|finding| finding.own_entry(config, incarnation));
    let mut resolved = match entry {
        Some(entry) => with_id(config, entry.node, "the cluster lists it under that id"),
        None => with_id(config, config.presumed_id(), "that id is derived from its advertised address"),
    };
    let id = resolved.node.id;
    if let Some(finding) = finding.filter(|_| entry.is_none() && config.given_id().is_none()) {
        finding.check_unused(config, id).map_err(|why| StartupError::Conflict { why })?;
    }
    let member = responses.iter().find(|other| other.status().cluster != 0);
    // A seed that stopped during the bootstrap must ask for the first entry, because the first election may need its vote.
    let resumes = entry.is_some_and(|entry| Some(entry.incarnation) == incarnation);
    // The other seeds know this one only by the ID of its entry.
    let is_seed = config.own_seed().is_some_and(|own| own.id() == id || config.cluster.seeds.len() == 1);
    let is_alone = config.other_seeds().is_empty();
    if may_found && is_seed && (member.is_none() || resumes && !is_alone) {
        let founders =
            config.seed_entries().map(|seed| (if is_alone { id } else { seed.id() }, seed.address.to_owned()));
        resolved.cluster.peers = founders.collect();
    } else {
        let known = member.map(|member| member.address.clone()).or_else(|| config.other_seeds().pop());
        resolved.cluster.join = Some(known.unwrap_or_else(|| config.advertised()));
    }
    Ok(resolved)
}

/// A given ID takes precedence over `id`.
fn with_id(config: &NodeConfig, id: NodeId, reason: &'static str) -> NodeConfig {
    let mut config = config.clone();
    if let Some(given) = config.given_id() {
        return config.id(given);
    }
    tracing::info!(node = id, reason, "this node has chosen its id");
    (config.node.id, config.unlisted.id_origin) = (id, IdOrigin::Chosen(id, reason));
    config
}
