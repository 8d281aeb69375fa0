//! Keeps a copy of a data directory from taking its member's place by accident.
//!
//! `admit.rs` refuses a copy that shares files with its original, and consensus keeps a copy from voting until it has caught up.

use std::path::Path;

use d_engine_core::Membership;
use d_engine_raft::{NodeId, Status};
use futures_util::future::join_all;

use super::recover::begin_incarnation;
use crate::backend::Storage;
use crate::damage::unless_panic;
use crate::data_dir::location::{Copied, trust_copy};
use crate::error::StartupStep;
use crate::standing::survey::Others;
use crate::{NodeConfig, StartupError};

/// How a copy replaces its original on purpose.
pub(super) fn take_over_advice(dir: &Path) -> String {
    format!(
        "stop the original and run `d-engine store take-over {}` (NodeBuilder::take_over_stores). For an independent copy, \
         save an archive and restore it",
        dir.display()
    )
}

/// Gives a new incarnation to a copy that has no entries, because its original may have become a member since. Blocks.
pub(super) fn separate_if_empty(dir: &Path, storage: &Storage) -> Result<(), StartupError> {
    let failed = || StartupStep::OpeningDirectory.failed();
    if storage.log.last_index() > 0 || Copied::find(dir).map_err(failed())?.is_none() {
        return Ok(());
    }
    let stored =
        unless_panic(dir, || storage.meta.load_hard_state()).map_err(StartupStep::ReadingHardState.failed())?;
    let Some(identity) = stored.and_then(|state| state.identity).filter(|it| !it.formed) else { return Ok(()) };
    begin_incarnation(&*storage.meta, identity.node)?;
    trust_copy(dir).map_err(failed())
}

/// Refuses the copy of a member at another address, unless something shows that the member has moved.
pub(super) fn check_address(
    copy: &Copied,
    config: &NodeConfig,
    node: NodeId,
    membership: &Membership,
) -> Result<(), StartupError> {
    let Some(former) = relocation(copy, config, node, membership) else { return Ok(()) };
    let listed = listed(config);
    let is_relisted = listed.len() > 1 && lists(&listed, &config.advertised()) && !lists(&listed, former);
    if is_relisted || copy.is_replacement() {
        return Ok(());
    }
    let dir = &config.node.data_dir;
    let why = format!(
        "{} is a copy of node {node}, which ran at {former}. At {}, it would take that node's place in its cluster. If the node \
         has moved, replace its old address with the new one in cluster.seeds, or {}",
        dir.display(),
        config.advertised(),
        take_over_advice(dir)
    );
    Err(StartupError::NotOwner { path: dir.display().to_string(), why })
}

/// Refuses a copy at another address while its original is running. If the settings name none of the other members either, the copy
/// may be part of a rehearsal, and any running member counts.
pub(super) async fn check_original_is_down(
    copy: &Copied,
    config: &NodeConfig,
    status: &Status,
) -> Result<(), StartupError> {
    let Some(former) = relocation(copy, config, status.node, &status.membership) else { return Ok(()) };
    let listed = listed(config);
    let peers = status.membership.members.iter().filter(|member| member.node != status.node);
    let peers: Vec<&str> = peers.map(|member| member.address.as_str()).collect();
    let is_apart = !listed.is_empty() && !peers.iter().any(|address| lists(&listed, address));
    let asked = peers.into_iter().filter(|_| is_apart).chain([former]).filter(|address| !config.advertises(address));
    let others = Others::new(config, None)?;
    let responses = join_all(asked.map(|address| others.ask(address))).await;
    // Members may have swapped addresses.
    let running = responses.into_iter().flatten().flatten().find(|other| {
        let theirs = other.status();
        theirs.cluster == status.identity.cluster && (is_apart || theirs.node == status.node)
    });
    let Some(running) = running else { return Ok(()) };
    let dir = &config.node.data_dir;
    let why = format!(
        "{} is a copy from a cluster whose node {} is still running at {}. To move this member, {}",
        dir.display(),
        running.status().node,
        running.address,
        take_over_advice(dir)
    );
    Err(StartupError::NotOwner { path: dir.display().to_string(), why })
}

/// Returns the original's address, if the copy has another one and can reach other members from there.
fn relocation<'a>(copy: &'a Copied, config: &NodeConfig, node: NodeId, membership: &Membership) -> Option<&'a str> {
    let has_peers = config.is_networked() && membership.members.iter().any(|member| member.node != node);
    copy.former_address().filter(|former| has_peers && !config.advertises(former))
}

fn listed(config: &NodeConfig) -> Vec<&str> {
    let peers = config.cluster.peers.iter().map(|(_, address)| address.as_str());
    peers.chain(config.seed_entries().map(|seed| seed.address)).collect()
}

fn lists(listed: &[&str], address: &str) -> bool {
    listed.iter().any(|it| it.eq_ignore_ascii_case(address))
}
