//! The accidents of nodes that keep no copy of their state, so that the store alone holds what the purged log did.

use std::fs;
use std::io;
use std::time::Duration;

use super::findings::Rule;
use super::scripts::fall_behind;
use super::site::Site;
use crate::network::Id;
use crate::shim::Switch;

pub(super) const OLD_STORE: &str = "old-store";
/// A key that the old store lacks.
pub(super) const PURGED: &str = "kept/purged";
/// How long a node that has started is watched for a wrong response.
pub(super) const OBSERVATION: Duration = Duration::from_secs(3);

/// Kills the nodes after the flush, then after the record of a snapshot, and then after the purge.
pub(super) fn crash_around_purge(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for switch in [Switch::HangBeforeSnapshot, Switch::HangAfterSnapshot] {
        for &node in nodes {
            site.machine(node).switches.set(switch, 1)?;
            site.attempt("a snapshot that hangs", |site| {
                if site.write(&format!("kept/flushed/{}", switch as u8)) {
                    site.make_snapshot(node);
                }
                !site.machine(node).switches.is_on(switch)
            })?;
            site.machine(node).switches.set(switch, 0)?;
            site.machine(node).kill()?;
        }
    }
    write_and_purge(site, nodes, "kept/flushed/last")?;
    nodes.iter().try_for_each(|node| site.machine(*node).kill())
}

/// Gives each node a store that is older than the start of its log. Without a peer, it must rebuild its state or serve nothing.
pub(super) fn roll_back(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let mut are_saved = true;
    for &node in nodes {
        are_saved &= site.machine(node).save_store(OLD_STORE)?;
    }
    site.omit_unless(are_saved, "a copy of the store");
    // Each accident of a pair needs a key of its own.
    let key = format!("{PURGED}/{}", nodes[0]);
    if !are_saved || !write_and_purge(site, nodes, &key)? {
        return Ok(());
    }
    for &node in nodes {
        site.machine(node).restore_store(OLD_STORE)?;
        site.cut_off(node, true);
    }
    for &node in nodes {
        site.attempt("a start", |site| {
            site.status(node).is_some()
                || site.machine(node).process().is_none()
                || site.machine(node).has_logged(|line| line.contains("cannot be repaired yet"))
        })?;
        let lacks_key = |site: &mut Site| {
            let found = site.call_as(&site.admin, node, async |client| client.get_local(key.clone()).await);
            found.is_some_and(|found| found.value.is_none())
        };
        if site.within(OBSERVATION, lacks_key)? {
            site.findings.add(Rule::Keep, "a node served a rolled-back or empty store", format!("node {node}"));
        }
    }
    nodes.iter().for_each(|node| site.cut_off(*node, false));
    Ok(())
}

/// Makes the leader fail to build the snapshot that the first node needs. It must hand over to the third node.
pub(super) fn fail_builds(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let node = nodes[0];
    let Some(purged) = fall_behind(site, node)? else { return Ok(()) };
    site.cut_off(node, true);
    let mut obstacle = None;
    site.attempt("a failing build", |site| {
        let leader = site.leader().and_then(|leader| site.machines.get(&leader.node));
        // A build cannot remove a file that has the name of its directory.
        obstacle = leader.map(|it| it.data().join("snapshots/building")).filter(|path| fs::write(path, "").is_ok());
        obstacle.is_some()
    })?;
    site.cut_off(node, false);
    let Some(obstacle) = obstacle else { return Ok(()) };
    site.attempt("a snapshot from another leader", |site| site.status(node).is_some_and(|its| its.last >= purged))?;
    fs::remove_file(obstacle)
}

/// Writes a key, and returns whether the nodes have purged that entry.
pub(super) fn write_and_purge(site: &mut Site, nodes: &[Id], key: &str) -> io::Result<bool> {
    let mut last = None;
    site.attempt("a purge", |site| {
        if site.write(key) {
            last = last.or_else(|| site.leader().map(|leader| leader.last));
        }
        let has_purged =
            |node: &Id| site.make_snapshot(*node) && site.status(*node).map(|status| status.purged) >= last;
        last.is_some() && nodes.iter().all(has_purged)
    })
}
