//! The steps of the accidents that need more than a line. Some check a rule that only they can put to the test.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use d_engine_net::{CheckVerdict, Operation};

use super::clients;
use super::findings::Rule;
use super::ledger::{ACCOUNT, value_of};
use super::setup::{self, LOGGED, SECOND_CHUNK_AFTER, SNAPSHOT_BYTES};
use super::site::{BULK_LEN, NODES, Site};
use crate::damage::files::{self, Role};
use crate::network::Id;
use crate::shim::Switch;

/// The log records a batch as fsynced after about 100 ms.
const UNCONFIRMED_FOR: Duration = Duration::from_millis(70);

/// Flips a different bit on each node, and lets it reach a snapshot.
pub(super) fn flip_state(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        let is_flipped = site.machine(node).flip_in_memory(value_of(ACCOUNT).as_bytes(), node as u8)?;
        site.omit_unless(is_flipped, "the flip of a bit in memory");
        site.attempt("a snapshot", |site| site.write("kept/after-the-flip") && site.make_snapshot(node))?;
    }
    Ok(())
}

/// Stands for the hourly consistency check.
pub(super) fn check_replicas(site: &mut Site, _: &[Id]) -> io::Result<()> {
    site.let_repairs_finish()?;
    run_check(site)
}

/// Runs a check, and returns whether a `diverged` leader has by then purged entries that a follower lacks. Whether it has depends on
/// the timing of its snapshots. If not, it must keep those entries from now on.
pub(super) fn is_check_too_late(site: &mut Site, diverged: &BTreeSet<Id>) -> io::Result<bool> {
    run_check(site)?;
    let leader = site.leader().filter(|leader| diverged.contains(&leader.node));
    // A new leader reports 0 until it hears from the follower, which proves nothing.
    Ok(leader.is_some_and(|leader| {
        leader.members.iter().filter_map(|member| member.matched).any(|matched| (1..leader.purged).contains(&matched))
    }))
}

fn run_check(site: &mut Site) -> io::Result<()> {
    let is_checked = |site: &mut Site| {
        site.call(async |client| client.verify().await).is_some_and(|check| check.verdict != CheckVerdict::Incomplete)
    };
    // A check that another accident or an automatic one prevents is made up for at the end.
    site.within(Duration::from_secs(5), is_checked).map(drop)
}

pub(super) fn remove_user_during_download(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        let mut opened = None;
        site.attempt("a download", |site| {
            opened = setup::add_user(site, "backup").and_then(|user| {
                let requested = Instant::now();
                let download = site.call_as(&user, node, async |client| client.download_snapshot(false).await)?;
                Some((user, requested, download))
            });
            opened.is_some()
        })?;
        let Some((user, requested, mut download)) = opened else { continue };
        let is_removed = site.attempt("the removal of a user", |site| setup::remove_user(site, node, &user))?;
        // On a slow machine, the node may have sent everything by now.
        let is_in_time = is_removed && requested.elapsed() < SECOND_CHUNK_AFTER;
        let rest = async |_: &_| {
            while download.next().await?.is_some() {}
            Ok(())
        };
        if is_in_time && site.call(rest).is_some() {
            site.findings.add(Rule::Keep, "a download outlived its user", format!("from node {node}"));
        }
    }
    Ok(())
}

/// Restarts each node across a snapshot, and goes on as soon as it reports ready.
pub(super) fn restart_in_turn(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        let Some(purged) = fall_behind(site, node)? else { continue };
        if site.attempt("readiness", |site| site.is_ready(node))?
            && let Some(status) = site.status(node).filter(|status| status.last < purged)
        {
            let detail = format!("node {node} has {} entries, and the others have purged {purged}", status.last);
            site.findings.add(Rule::Contain, "a node was ready before it could make a quorum", detail);
        }
    }
    Ok(())
}

pub(super) fn begin_transfer(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        let Some(purged) = fall_behind(site, node)? else { continue };
        let has_begun =
            |site: &mut Site| site.status(node).is_some_and(|its| its.receiving.is_some() || its.last >= purged);
        site.attempt("a snapshot transfer", has_begun)?;
    }
    Ok(())
}

/// Fills the victims' disks when the first one needs the leader's snapshot. It must refuse that, and say what it needs.
pub(super) fn leave_no_room_for_snapshot(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let node = nodes[0];
    if fall_behind(site, node)?.is_some() {
        // The node starts with room, but must not get the snapshot yet.
        site.cut_off(node, true);
        site.attempt("a start", |site| site.status(node).is_some())?;
        site.machine(node).exhaust_disk()?;
        site.cut_off(node, false);
        let names_need = |why: String| why.contains("installing a snapshot, which needs");
        site.attempt("a wait for room", |site| {
            // This also takes what the node has freed since.
            site.machine(node).exhaust_disk().is_ok()
                && site.status(node).and_then(|its| its.failure).is_some_and(names_need)
        })?;
    }
    nodes.iter().try_for_each(|node| site.machine(*node).fill_disk(true))
}

/// Keeps a node down until the others have purged entries that it lacks. Returns the index through which both have.
pub(super) fn fall_behind(site: &mut Site, node: Id) -> io::Result<Option<u64>> {
    site.machine(node).stop()?;
    site.machine(node).power_off()?;
    let others = NODES.into_iter().filter(|other| *other != node).collect::<Vec<_>>();
    let (mut last, mut purged) = (None, None);
    let is_behind = site.attempt("a purge", |site| {
        if !site.write("kept/while-a-node-is-down") {
            return false;
        }
        last = last.or_else(|| site.leader().map(|leader| leader.last));
        let purge =
            |other: &Id| site.make_snapshot(*other).then(|| site.status(*other)).flatten().map(|its| its.purged);
        purged = others.iter().map(purge).min().flatten();
        last.is_some() && purged > last
    })?;
    site.machine(node).power_on()?;
    Ok(purged.filter(|_| is_behind))
}

/// Starts a new node, which asks the last victim to let it join.
pub(super) fn begin_join(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let contact = site.machine(nodes[nodes.len() - 1]).advertised.clone();
    let new = site.add_machine()?;
    site.machine(new).flags.push(format!("--join={contact}"));
    if site.attempt("a join", |site| is_listed(site, new))? {
        site.members.insert(new);
        return Ok(());
    }
    site.machine(new).power_off()
}

fn is_listed(site: &Site, node: Id) -> bool {
    site.leader().is_some_and(|leader| leader.members.iter().any(|member| member.node == node))
}

/// Empties the nodes. With repair on, one of them then begins to rejoin.
pub(super) fn begin_rejoin(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let old = site.status(nodes[0]).map(|status| status.incarnation);
    // The rejoin lasts longer if it needs a snapshot.
    fall_behind(site, nodes[0])?;
    nodes.iter().try_for_each(|node| site.machine(*node).empty_volume())?;
    if let (&[node], true) = (nodes, site.circumstances.repairs) {
        site.attempt("a rejoin", |site| {
            let members = site.leader().map(|leader| leader.members).unwrap_or_default();
            members.iter().any(|member| member.node == node && Some(member.incarnation) != old)
        })?;
    }
    Ok(())
}

/// Alternates between shutdowns and kills, at different moments of the start.
pub(super) fn restart_often(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for (round, uptime_ms) in [1200, 50, 600, 200, 1200].into_iter().enumerate() {
        for &node in nodes {
            if round % 2 == 0 { site.machine(node).stop() } else { site.machine(node).kill() }?;
        }
        site.pass(Duration::from_millis(uptime_ms))?;
    }
    if site.circumstances.is_isolated() { restart_before_each_snapshot(site, nodes[0]) } else { Ok(()) }
}

/// Restarts a node whenever half of the bytes that trigger a snapshot have been written. It must take one all the same.
fn restart_before_each_snapshot(site: &mut Site, node: Id) -> io::Result<()> {
    let mut first = None;
    for _ in 0..5 {
        site.machine(node).stop()?;
        let is_back = site.attempt("the return of a node", |site| site.ailment().is_none())?;
        first = first.or(site.status(node).map(|status| status.snapshot));
        if !is_back || !site.overwrite(node, SNAPSHOT_BYTES / 2 / BULK_LEN, site.rig.guard)? {
            return Ok(());
        }
    }
    // In a longer wait, the clients would reach the other trigger, `snapshot.entries`.
    let has_snapshot = |site: &mut Site| site.status(node).map(|status| status.snapshot) > first;
    if !site.within(site.rig.guard / 4, has_snapshot)? {
        site.findings.add(Rule::Contain, "restarts kept a node from taking a snapshot", format!("node {node}"));
    }
    Ok(())
}

/// A node that has not opened the directory at its path, and so has no log in it, must not store its state there.
pub(super) fn check_covers(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        site.make_snapshot(node);
        let data = site.machine(node).data();
        let has_files =
            |folder: &&str| std::fs::read_dir(data.join(folder)).is_ok_and(|mut files| files.next().is_some());
        if let Some(folder) = ["kv", "snapshots"].into_iter().find(has_files).filter(|_| !data.join("log").exists()) {
            let detail = format!("node {node} wrote {folder}");
            site.findings.add(Rule::Keep, "a node wrote into a directory that it had not opened", detail);
        }
    }
    Ok(())
}

/// Copies each machine while it is stopped, and starts the copy once the original is back.
pub(super) fn start_clones(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        site.machine(node).stop()?;
        let number = site.add_machine()?;
        let mut clone = site.machines.remove(&number).expect("it has just been added");
        clone.copy_from(site.machine(node))?;
        site.attempt("the return of the original", |site| site.ailment().is_none())?;
        site.machines.insert(number, clone);
    }
    Ok(())
}

/// An original that has been running all along must still be the member, and the operator must learn of its clone.
pub(super) fn stop_clones(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let clones: Vec<Id> = site.clones().filter(|(_, clone)| !clone.is_off()).map(|(number, _)| *number).collect();
    if site.circumstances.is_isolated() {
        if let Some(node) = site.members_at_clones().first().map(|(node, _)| *node) {
            site.findings.add(Rule::One, "a clone displaced a running member", format!("node {node}"));
        }
        let is_reported = |site: &mut Site| {
            // With stores on a server, a clone does not even start.
            let is_refused = |clone| site.machines[clone].last_error().is_some_and(|error| error.contains("is a copy"));
            if clones.iter().any(is_refused) {
                return true;
            }
            let said = site.run(&["doctor"], &site.endpoints()).map(|(_, said)| said).unwrap_or_default();
            ["clone", "copy of", "two processes", "second process", "another process"]
                .iter()
                .any(|word| said.contains(word))
        };
        if !site.within(site.rig.guard / 2, is_reported)? {
            site.findings.add(Rule::One, "doctor does not report a clone", format!("of node {}", nodes[0]));
        }
    }
    let clones: Vec<Id> = clones.into_iter().filter(|clone| nodes.contains(&site.machines[clone].node)).collect();
    clones.into_iter().try_for_each(|clone| site.machine(clone).power_off())
}

/// Cuts the power just after a write that only nodes 1 and 2 have, unless all are victims, and damages it on the victims. A node
/// that has an intact copy stays off.
pub(super) fn damage_last_batch(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let _paused = site.clients.as_ref().map(|clients| site.rig.runtime.block_on(clients.pause()));
    let lagging = Some(3).filter(|node| !nodes.contains(node));
    lagging.iter().try_for_each(|node| site.machine(*node).power_off())?;
    let LastBatch { key, is_written, is_old } = write_last_batch(site)?;
    site.is_last_batch_old = is_old;
    NODES.into_iter().try_for_each(|node| site.machine(node).freeze(true))?;
    for node in NODES {
        site.machine(node).kill()?;
        site.machine(node).freeze(false)?;
    }
    if is_written && site.circumstances.keeps_last_write {
        site.ledger.acknowledge(&key);
    }
    let mut is_damaged = false;
    for &node in nodes {
        is_damaged |= files::flip(&site.machine(node).data(), Role::Log, value_of(&key).as_bytes())?;
    }
    site.omit_unless(is_damaged, "damage to the last batch");
    lagging.iter().try_for_each(|node| site.machine(*node).power_on())?;
    witnesses(nodes).try_for_each(|node| site.machine(node).power_off())
}

/// A write that has only just ended.
pub(super) struct LastBatch {
    pub(super) key: String,
    /// It was acknowledged.
    pub(super) is_written: bool,
    /// It took so long that the logs may know the batch to be complete.
    pub(super) is_old: bool,
}

pub(super) fn write_last_batch(site: &mut Site) -> io::Result<LastBatch> {
    let (mut key, mut attempts, mut is_old) = (String::new(), 0, false);
    let is_written = site.attempt("a last write", |site| {
        attempts += 1;
        key = format!("kept/last/{attempts}");
        let started = Instant::now();
        let is_written = site.call(async |client| client.txn(clients::write_of(&key)).await).is_some();
        is_old = started.elapsed() >= UNCONFIRMED_FOR;
        is_written && (!is_old || attempts >= 20)
    })?;
    Ok(LastBatch { key, is_written, is_old })
}

pub(super) fn return_witness(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    witnesses(nodes).try_for_each(|node| site.machine(node).power_on())
}

pub(super) fn witnesses(victims: &[Id]) -> impl Iterator<Item = Id> {
    [1, 2].into_iter().filter(|node| !victims.contains(node))
}

pub(super) fn damage_log(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        site.machine(node).kill()?;
        let is_damaged = files::flip(&site.machine(node).data(), Role::Log, value_of(LOGGED).as_bytes())?;
        site.omit_unless(is_damaged, "damage to the log");
    }
    Ok(())
}

/// Damages the snapshots too, so that the node cannot rebuild its state alone.
pub(super) fn damage_state(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        site.machine(node).stop()?;
        let (data, value) = (site.machine(node).data(), value_of(ACCOUNT));
        let is_damaged =
            files::flip(&data, Role::State, value.as_bytes())? | files::flip(&data, Role::Snapshot, value.as_bytes())?;
        site.omit_unless(is_damaged, "damage to the state");
    }
    Ok(())
}

/// Fails the writes of the key-value stores, until each node has tried to reopen its store.
pub(super) fn stop_stores(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    // The other accident may restart the process, whose first start does not wait for the store.
    if site.circumstances.is_pair {
        site.circumstances.may_exit.extend(nodes);
    }
    for &node in nodes {
        site.machine(node).switches.set(Switch::DataErrors, 1)?;
        // The file engine applies entries in memory, and does not write its store after a snapshot.
        if !site.machine(node).flags.iter().any(|flag| flag.starts_with("--engine=") && flag != "--engine=file") {
            continue;
        }
        site.attempt("the reopening of a store", |site| {
            // A snapshot makes the store write what it has buffered.
            site.make_snapshot(node);
            let log = std::fs::read(site.machine(node).log()).unwrap_or_default();
            String::from_utf8_lossy(&log).contains("to reopen its store")
        })?;
    }
    Ok(())
}

pub(super) fn write_past_frozen_node(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    nodes.iter().try_for_each(|node| site.machine(*node).freeze(true))?;
    write_by_name(site, nodes[0], "a client stayed with a frozen address")
}

/// Lets a node join through a name that lists the node itself first, removes it, and leaves it running.
pub(super) fn write_past_removed_node(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let new = site.add_machine()?;
    let name = site.name_of_members(new, new)?;
    site.machine(new).flags.push(format!("--join={name}"));
    if !site.within(site.rig.guard / 2, |site| is_listed(site, new))? {
        site.findings.add(Rule::Contain, "a joining node asked only itself", format!("with --join {name}"));
        site.name_of_members(new, nodes[0])?;
        site.machine(new).kill()?;
    }
    site.attempt("a join", |site| site.is_ready(new))?;
    site.require("the removal of a node", |site| {
        site.call(async |client| client.operate(Operation::Remove { node: new }).await).is_some()
    })?;
    write_by_name(site, new, "a client stayed with a removed node")
}

/// Runs a new client, whose only endpoint is a name that lists machine `first` first.
fn write_by_name(site: &mut Site, first: Id, what: &'static str) -> io::Result<()> {
    if !site.circumstances.is_contained {
        return Ok(());
    }
    let (name, mut said) = (site.name_of_members(1, first)?, String::new());
    let is_written = site.within(site.rig.guard / 2, |site| {
        let is_written;
        (is_written, said) = site.run(&["put", "by-name", "1", "--timeout", "10"], &name).unwrap_or_default();
        is_written
    })?;
    if !is_written {
        site.findings.add(Rule::Contain, what, said.lines().next().unwrap_or_default());
    }
    Ok(())
}
