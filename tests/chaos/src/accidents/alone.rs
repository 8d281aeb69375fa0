//! The trials of a single node with local snapshots, whose store or last batch is damaged, or whose store is rolled back.
//!
//! The node must rebuild all of its data, or else say that it needs a peer or a backup, and delete nothing.

use std::io;
use std::process::Command;

use super::checks::Outcome;
use super::findings::{Rule, WRITE_LOST, WRONG_VALUE};
use super::ledger::{ACCOUNT, value_of};
use super::local_snapshots::{OBSERVATION, OLD_STORE, PURGED, write_and_purge};
use super::plan::Trial;
use super::scripts::{LastBatch, write_last_batch};
use super::setup::LOGGED;
use super::site::Site;
use crate::damage::files::{self, Role};
use crate::network::Id;

const NODE: Id = 1;
const INTACT_STORE: &str = "intact-store";

pub(super) fn carry_out(site: &mut Site, trial: &Trial) -> io::Result<Outcome> {
    set_up(site)?;
    if trial.any(|accident| accident.name == "damaged-tail") {
        return damage_last_batch(site);
    }
    let data = site.machine(NODE).data();
    let value = value_of(ACCOUNT).into_bytes();
    if trial.any(|accident| accident.name == "rolled-back") {
        site.machine(NODE).restore_store(OLD_STORE)?;
    } else {
        site.omit_unless(files::is_in_any_store(&data, &value)?, "damage to the state");
        // A store can also hold outdated copies, so all of them are damaged.
        while files::flip(&data, Role::State, &value)? {}
    }

    let is_advice = |line: &str| line.contains("a backup") && (line.contains("peer") || line.contains("member"));
    if !site.within(site.rig.guard, |site| serves_everything(site) || site.machine(NODE).has_logged(is_advice))? {
        let said = site.machine(NODE).last_error().unwrap_or_default();
        site.findings.add(Rule::Return, "a single node does not ask for a peer or a backup", said);
    }
    // Whatever this start has left behind must not let the next one serve an empty store.
    site.machine(NODE).stop()?;
    site.attempt("a start", |site| site.status(NODE).is_some() || site.machine(NODE).process().is_none())?;
    if site.within(OBSERVATION, serves_everything)? {
        return Ok(Outcome::Healthy);
    }

    site.machine(NODE).stop()?;
    // Only the first byte was flipped.
    if !files::is_in_any_store(&data, &value[1..])? {
        site.findings.add(Rule::Keep, "a single node deleted its only store", "");
    }
    // This shows that the log and the record of the snapshot are intact.
    site.machine(NODE).restore_store(INTACT_STORE)?;
    if !site.within(site.rig.guard, serves_everything)? {
        let said = site.machine(NODE).last_error().unwrap_or_default();
        site.findings.add(Rule::Return, "a single node stays down although its store is back", said);
    }
    Ok(Outcome::Down)
}

/// The node must not serve without an acknowledged write until an operator has accepted its loss.
fn damage_last_batch(site: &mut Site) -> io::Result<Outcome> {
    let LastBatch { key, is_written, .. } = write_last_batch(site)?;
    site.machine(NODE).kill()?;
    let data = site.machine(NODE).data();
    let is_damaged = is_written && files::flip(&data, Role::Log, value_of(&key).as_bytes())?;
    site.omit_unless(is_damaged, "damage to the last batch");
    if site.within(OBSERVATION, |site| serves(site, &key))? {
        return Ok(Outcome::Healthy);
    }
    let advises = |site: &mut Site| {
        site.run(&["status"], &site.endpoints()).is_ok_and(|(is_ok, said)| !is_ok && said.contains("log accept-loss"))
    };
    if !site.within(site.rig.guard, advises)? {
        site.findings.add(Rule::Return, "status does not tell a single node to accept the loss", "");
    }
    site.machine(NODE).stop()?;
    let accepted = Command::new(&site.rig.program).args(["log", "accept-loss"]).arg(&data).output()?;
    if !site.within(site.rig.guard, serves_everything)? {
        let said = String::from_utf8_lossy(&accepted.stderr).into_owned();
        site.findings.add(Rule::Return, "a single node stays down although the loss was accepted", said);
    }
    Ok(Outcome::Down)
}

/// Leaves a stopped node with a purged log, and copies of its store from before and after the purge.
fn set_up(site: &mut Site) -> io::Result<()> {
    site.machine(NODE).power_on()?;
    site.members.insert(NODE);
    site.require("a write", |site| site.call(async |client| client.put(ACCOUNT, value_of(ACCOUNT)).await).is_some())?;
    site.machine(NODE).save_store(OLD_STORE)?;
    write_and_purge(site, &[NODE], PURGED)?;
    site.require("a write", |site| site.write(LOGGED))?;
    site.machine(NODE).save_store(INTACT_STORE).map(drop)
}

fn serves_everything(site: &mut Site) -> bool {
    [LOGGED, PURGED, ACCOUNT].into_iter().all(|key| serves(site, key))
}

/// A read may fail, but any wrong response is a violation.
fn serves(site: &mut Site, key: &str) -> bool {
    let Some(found) = site.call_as(&site.admin, NODE, async |client| client.get(key.to_owned()).await) else {
        return false;
    };
    match found.value {
        Some(value) if value == value_of(key) => return true,
        Some(_) => site.findings.add(Rule::Keep, WRONG_VALUE, key),
        None => site.findings.add(Rule::Keep, WRITE_LOST, key),
    }
    false
}
