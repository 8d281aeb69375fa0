//! The checks of the rules while the accidents last and after they have ended. `clients` checks each response in between.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use d_engine_net::{CheckVerdict, Range, Txn};
use serde::Serialize;

use super::findings::{Rule, SECOND_CLUSTER_STAYS};
use super::ledger::{ACCOUNT, KEPT};
use super::limits::{Allowance, Limits};
use super::plan::Trial;
use super::setup::SNAPSHOT_BYTES;
use super::site::{BULK_LEN, NODES, Site};
use crate::network::Id;

const LOG_BYTES_MAX: u64 = 16 * SNAPSHOT_BYTES as u64;
/// The overwrites that would take a log beyond its bound if it were never purged.
const OVERWRITES: usize = 18 * SNAPSHOT_BYTES / BULK_LEN;
const RESIDENT_BYTES_MAX: u64 = 256 << 20;
/// How long a cluster that may need an operator has to recover without one.
const SETTLE: Duration = Duration::from_secs(12);
const SLED_LAST_FSYNC: &str = "sled-0.34.7/src/pagecache/logger.rs:467:";
/// A diagnosis contains one of these.
const CAUSES: &[&str] = &[
    "damage",
    "corrupt",
    "differ",
    "empty",
    "formed without",
    "lost its",
    "repair",
    "superseded",
    "replaced",
    "clone",
    "two processes",
    "copy of",
    "another cluster",
    "older cluster",
];

/// The state in which a cluster ends, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    /// It has lost, falsified or forked data.
    Unsafe,
    /// It accepts no writes.
    Down,
    Degraded,
    Healthy,
}

/// *Contain*: the nodes that are spared serve, and their use of disk and memory is bounded.
pub(super) fn containment(site: &mut Site, trial: &Trial) -> io::Result<()> {
    let (guard, victims) = (site.rig.guard, trial.victims(|_| true));
    let spared: Vec<Id> = NODES.into_iter().filter(|node| !victims.contains(node)).collect();
    let writes = |site: &Site, node| site.clients.as_ref().map_or(0, |clients| clients.writes_through(node));
    let before: Vec<_> = spared.iter().map(|node| (*node, writes(site, *node))).collect();
    let mut serves =
        site.within(guard, |site| before.iter().all(|(node, before)| writes(site, *node) >= before + 2))?;
    // Overwrites cost more CPU time than all the rest of a trial, so pairs go without.
    if serves && trial.strikes.len() == 1 {
        serves = site.overwrite(spared[0], OVERWRITES, guard)?;
        let log_bytes = |site: &Site| spared.iter().map(|node| size(&site.machines[node].data().join("log"))).max();
        // Other engines reuse the space of purged entries, and do not return it.
        let has_segments = site.machines[&spared[0]].data().join("log/wal").exists();
        if has_segments && !site.within(guard / 2, |site| log_bytes(site) <= Some(LOG_BYTES_MAX))? {
            let (kib, limit) = (log_bytes(site).unwrap_or_default() >> 10, SNAPSHOT_BYTES >> 10);
            let detail = format!("{kib} KiB, with a snapshot due every {limit} KiB");
            site.findings.add(Rule::Contain, "the log of a healthy node is not bounded", detail);
        }
    }
    if !serves {
        let said = site.run(&["put", "probe", "1"], &site.machines[&spared[0]].listen)?.1;
        site.findings.add(
            Rule::Contain,
            "the healthy majority stopped serving",
            said.lines().next().unwrap_or_default(),
        );
    }
    for node in spared {
        let usage = site.machine(node).process().and_then(|process| process.usage());
        if let Some(usage) = usage.filter(|usage| usage.resident_bytes > RESIDENT_BYTES_MAX) {
            let detail = format!("node {node} uses {} MiB", usage.resident_bytes >> 20);
            site.findings.add(Rule::Contain, "the memory of a healthy node is not bounded", detail);
        }
    }
    Ok(())
}

/// Ignores files that are removed meanwhile.
fn size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

/// Checks *Return*, then *Keep* and *One* on what the nodes serve in the end, and compares with the run without repair.
pub(super) fn aftermath(
    site: &mut Site,
    cluster: u128,
    limits: &Limits,
    without_repair: Option<Outcome>,
) -> io::Result<Outcome> {
    let may_need_operator = limits.allow(Allowance::Operator);
    // A race can give the two runs different accidents.
    let is_raced = limits.allow(Allowance::MoveToClone) && has_moved_to_clone(site)
        || limits.allow(Allowance::LastWrite) && site.is_last_batch_old;
    let without_repair = without_repair.filter(|_| !is_raced);
    let enough = without_repair.unwrap_or(Outcome::Down);
    let (started, mut state, mut diagnosis) = (Instant::now(), (Outcome::Down, String::new()), Ok(()));
    site.within(site.rig.guard.max(SETTLE), |site| {
        state = condition(site);
        if state.0 == Outcome::Healthy || !may_need_operator || started.elapsed() < SETTLE {
            return state.0 == Outcome::Healthy;
        }
        diagnosis = diagnose(site);
        diagnosis.is_ok() && state.0 >= enough
    })?;
    if let Some(clients) = site.clients.take() {
        site.rig.runtime.block_on(clients.stop());
    }
    let (mut outcome, ailment) = state;
    match diagnosis {
        _ if outcome == Outcome::Healthy => site.ledger.end_divergence(),
        Err((what, said)) => site.findings.add(Rule::Return, what, format!("{ailment}; {said}")),
        Ok(()) if may_need_operator => {}
        Ok(()) if outcome == Outcome::Down => site.findings.add(Rule::Return, "the cluster stayed down", &ailment),
        Ok(()) => site.findings.add(Rule::Return, "the cluster stayed degraded", &ailment),
    }
    for node in site.members.clone() {
        check_contents(site, node, cluster, limits, outcome)?;
    }
    if outcome == Outcome::Healthy {
        check_partial_snapshots(site)?;
    }
    for (number, machine) in &site.machines {
        let log = fs::read(machine.log()).unwrap_or_default();
        if let Some(line) = first_unhandled_panic(&String::from_utf8_lossy(&log)) {
            site.findings.add(Rule::Return, "a node panicked", format!("machine {number}: {line}"));
        }
    }
    if site.findings.concern_data() {
        outcome = Outcome::Unsafe;
    }
    if let Some(better) = without_repair.filter(|without| *without > outcome) {
        let detail = format!("{outcome:?} instead of {better:?}").to_lowercase();
        site.findings.add(Rule::Repair, "the outcome is worse with repair than without", detail);
    }
    Ok(outcome)
}

/// Whether the cluster lists a member at the address of its clone, which never repaired itself and has been switched off.
fn has_moved_to_clone(site: &Site) -> bool {
    site.members_at_clones().into_iter().any(|(node, clone)| {
        node == clone.node && clone.is_off() && !clone.has_logged(|line| line.contains("repair step"))
    })
}

/// Every transfer has ended, so no member may keep a part of a snapshot.
fn check_partial_snapshots(site: &mut Site) -> io::Result<()> {
    let keeper = |site: &Site| {
        site.members.iter().copied().find(|node| site.machines[node].data().join("snapshots/receiving").exists())
    };
    site.within(site.rig.guard, |site| keeper(site).is_none())?;
    if let Some(node) = keeper(site) {
        site.findings.add(Rule::Return, "a healthy node kept a partial snapshot", format!("node {node}"));
    }
    Ok(())
}

/// sled panics if its last fsync fails, which no caller can prevent. The backend catches that while it closes a failed store.
fn first_unhandled_panic(log: &str) -> Option<&str> {
    let mut is_closing = false;
    log.lines().find(|line| {
        is_closing |= line.contains("to reopen its store");
        is_closing &= !line.contains("::shutdown: stopped");
        let is_caught = line.contains(SLED_LAST_FSYNC) && std::mem::take(&mut is_closing);
        line.contains("panicked at") && !is_caught
    })
}

/// The present state of the cluster, and why it is not better.
fn condition(site: &Site) -> (Outcome, String) {
    // `Some(false)` if a cluster without the data accepts it.
    let write = |node: &Id| {
        site.machines[node].process()?;
        let txn = Txn::new().if_exists(ACCOUNT).then_put("probe", "");
        site.call_as(&site.admin, *node, async |client| client.txn(txn).await).map(|txn| txn.succeeded)
    };
    let ailment = site.ailment().or_else(|| {
        let node = site.members.iter().find(|node| write(node).is_none())?;
        Some(format!("node {node} accepts no writes"))
    });
    let ailment = ailment.or_else(|| match site.call(async |client| client.verify().await) {
        Some(check) if check.verdict == CheckVerdict::Equal => None,
        Some(check) => Some(check.to_string()),
        None => Some("verify fails".to_owned()),
    });
    match ailment {
        None => (Outcome::Healthy, String::new()),
        // Node 3 is the most likely to be intact.
        Some(ailment) if site.members.iter().rev().any(|node| write(node) == Some(true)) => {
            (Outcome::Degraded, ailment)
        }
        Some(ailment) => (Outcome::Down, ailment),
    }
}

/// Fails unless `status` and `doctor` both fail, and name a cause and a command.
fn diagnose(site: &Site) -> Result<(), (&'static str, String)> {
    let names_cause = |text: &str| CAUSES.iter().any(|cause| text.contains(cause));
    // A program that extends the command line recommends commands under its own name.
    let program = site.rig.program.file_name().unwrap_or_default().to_string_lossy();
    let names_command = |text: &str| ["d-engine", &program].iter().any(|name| text.contains(&format!("{name} ")));
    // Nobody can ask a node that has exited, so its own last words must name the cause.
    let exited = site.members.iter().filter(|node| site.status(**node).is_none());
    let has_explained = exited.filter_map(|node| site.machines[node].last_error()).any(|error| names_cause(&error));
    let tools = [
        ("doctor", "doctor succeeds although an operator is needed", "doctor names no cause or no command"),
        ("status", "status succeeds although an operator is needed", "status names no cause or no command"),
    ];
    for (command, succeeds, is_vague) in tools {
        let (is_success, said) =
            site.run(&[command], &site.endpoints()).map_err(|error| (is_vague, error.to_string()))?;
        let last_line = said.lines().rfind(|line| !line.starts_with("try")).unwrap_or_default().to_owned();
        if is_success && command == "status" && has_explained {
            // To `status`, a member that refuses to start looks like one that is down for maintenance.
            continue;
        } else if is_success {
            return Err((succeeds, last_line));
        } else if !(names_cause(&said) || has_explained) || !names_command(&said) {
            return Err((is_vague, last_line));
        }
    }
    Ok(())
}

/// Reads a node's own copy, if the node serves linearizable reads. In a healthy cluster it must.
fn check_contents(site: &mut Site, node: Id, cluster: u128, limits: &Limits, outcome: Outcome) -> io::Result<()> {
    let (expected, mut records) = (site.ledger.acknowledged(), None);
    let limit = if outcome == Outcome::Healthy { site.rig.guard } else { Duration::ZERO };
    site.within(limit, |site| {
        let Some(index) = site.call_as(&site.admin, node, async |client| Ok(client.get(ACCOUNT).await?.index)) else {
            return false;
        };
        let local = site
            .call_as(&site.admin, node, async |client| client.range(Range::prefix(KEPT).limit(10_000).local()).await);
        records = local.filter(|local| local.index >= index).map(|local| local.records);
        records.is_some()
    })?;
    let Some(records) = records else {
        if outcome == Outcome::Healthy {
            site.findings.add(Rule::Return, "a node serves no reads", format!("node {node}"));
        }
        return Ok(());
    };
    // Without a status, the records show which cluster this is.
    if site.status(node).map_or(!records.is_empty(), |status| status.cluster == cluster) {
        let records: Vec<_> = records.into_iter().map(|record| (record.key, record.value)).collect();
        site.ledger.check_records(node, &records, &expected);
    } else if !(limits.allow(Allowance::NewCluster) && records.is_empty()) {
        site.findings.add(Rule::One, SECOND_CLUSTER_STAYS, format!("on node {node}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_panic_of_a_closing_sled_is_handled() {
        let reopens = "node 2 restarts in 100 ms to reopen its store";
        let sled = &*format!("a thread panicked at {SLED_LAST_FSYNC}41");
        let is_reported = |lines: &[&str]| first_unhandled_panic(&lines.join("\n")).is_some();
        assert!(!is_reported(&[reopens, sled, reopens, sled]));
        assert!(is_reported(&[sled]));
        assert!(is_reported(&[reopens, "INFO d_engine::shutdown: stopped node=2", sled]));
        assert!(is_reported(&[reopens, sled, sled]));
        assert!(is_reported(&[reopens, "a thread panicked at src/lib.rs:1:1"]));
    }
}
