//! The nodes are restored from copies that were taken at different moments, so that node 3 is ahead of the majority.

use std::fs;
use std::io;
use std::time::Duration;

use super::findings::{Rule, WRITE_LOST};
use super::ledger::ACCOUNT;
use super::site::{NODES, Site};
use crate::network::Id;

const MAJORITY: [Id; 2] = [1, 2];
const AHEAD: Id = 3;
const CAUSE: &str = "ahead of its leader";
/// A key that the majority's copies lack.
const LATER: &str = "kept/after-the-copies";
/// Longer than automatic repair takes to begin.
const OBSERVATION: Duration = Duration::from_secs(3);

/// The state of a node while it is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copying {
    Running,
    Stopped,
}

/// In the end, the majority gets its own volumes back, so the usual checks of the aftermath apply.
pub(super) fn restore(site: &mut Site, copying: Copying) -> io::Result<()> {
    // The rollback itself loses writes, which the clients would report.
    if let Some(clients) = site.clients.take() {
        site.rig.runtime.block_on(clients.stop());
    }
    let last = roll_back_majority(site, copying)?;
    site.require("the majority to purge beyond the log of node 3", |site| {
        let has_purged =
            |node: &Id| site.make_snapshot(*node) && site.status(*node).is_some_and(|it| it.purged > last + 10);
        site.call(async |client| client.put("forked", "").await).is_some() && MAJORITY.iter().all(has_purged)
    })?;
    site.machine(AHEAD).power_on()?;
    check_stays_out(site)?;

    site.machine(1).power_off()?;
    site.machine(AHEAD).kill()?;
    check_stays_out(site)?;
    if site.call(async |client| client.put("forked", "").await).is_some() {
        site.findings.add(Rule::Keep, "a node that is ahead counted towards a quorum", "after its restart");
    }

    site.machine(2).power_off()?;
    site.machine(AHEAD).stop()?;
    check_archive(site)?;
    MAJORITY.into_iter().try_for_each(|node| site.machine(node).uncover_volume())?;
    // The marker must not stop another incarnation.
    fs::rename(site.machine(AHEAD).data().join("AHEAD"), site.machine(1).data().join("AHEAD"))?;
    MAJORITY.into_iter().try_for_each(|node| site.machine(node).power_on())
}

/// Leaves node 3 off, and returns its last index.
fn roll_back_majority(site: &mut Site, copying: Copying) -> io::Result<u64> {
    for node in MAJORITY {
        match copying {
            Copying::Running => site.machine(node).freeze(true)?,
            Copying::Stopped => site.machine(node).stop()?,
        }
        site.machine(node).save_volume()?;
        site.machine(node).freeze(false)?;
        site.require("the return of a node", |site| site.ailment().is_none())?;
        site.require("a write", |site| site.write(&format!("kept/after-the-copy-of/{node}")))?;
    }
    site.require("a write", |site| site.write(LATER))?;
    let mut last = None;
    site.require("node 3 to record the write", |site| {
        last = last.or_else(|| site.leader().map(|leader| leader.last));
        let record = fs::read_to_string(site.machine(AHEAD).data().join("LINEAGE")).unwrap_or_default();
        let recorded = record.lines().nth(2).and_then(|line| line.split_once(' ')?.1.parse::<u64>().ok());
        last.is_some() && recorded >= last
    })?;
    if copying == Copying::Stopped {
        site.machine(AHEAD).stop()?;
    }
    NODES.into_iter().try_for_each(|node| site.machine(node).power_off())?;
    for node in MAJORITY {
        site.machine(node).restore_volume()?;
        site.machine(node).power_on()?;
    }
    Ok(last.unwrap_or_default())
}

fn check_stays_out(site: &mut Site) -> io::Result<()> {
    let serves = |site: &mut Site| site.call_as(&site.admin, AHEAD, async |client| client.get(ACCOUNT).await).is_some();
    let has_stopped =
        |site: &mut Site| site.status(AHEAD).and_then(|it| it.failure).is_some_and(|why| why.contains(CAUSE));
    if !site.within(site.rig.guard, has_stopped)? || site.within(OBSERVATION, serves)? {
        site.findings.add(Rule::Keep, "a node that is ahead did not stay out", format!("node {AHEAD}"));
    }
    for command in ["status", "doctor"] {
        let (is_success, said) = site.run(&[command], &site.endpoints())?;
        if is_success || !said.lines().any(|line| line.contains("node 3") && line.contains(CAUSE)) {
            site.findings.add(Rule::Return, "a node that is ahead is not reported", format!("{command}: {said}"));
        }
    }
    Ok(())
}

/// The command that `status` recommends must save the writes that only node 3 has.
fn check_archive(site: &mut Site) -> io::Result<()> {
    let data = site.machine(AHEAD).data();
    let saved =
        std::process::Command::new(&site.rig.program).args(["snapshot", "save", "-", "--dir"]).arg(data).output()?;
    if !saved.status.success() || !saved.stdout.windows(LATER.len()).any(|bytes| bytes == LATER.as_bytes()) {
        let detail = format!("the archive of node {AHEAD} lacks {LATER}: {}", String::from_utf8_lossy(&saved.stderr));
        site.findings.add(Rule::Keep, WRITE_LOST, detail);
    }
    Ok(())
}
