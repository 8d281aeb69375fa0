//! Builds the cluster with which a trial starts: node 1 leads, access control is on, and every node has a snapshot that predates the
//! removal of a user.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use d_engine_harness::processes::peers;
use d_engine_net::{AccessRights, AccessToken, ClientError, KeySpan, Operation, Put};

use super::clients::{self, Clients, Knowledge};
use super::ledger::{ACCOUNT, value_of};
use super::plan::{Layout, Trial};
use super::site::{BULK_LEN, NODES, Site};

/// The value of `snapshot.bytes`.
pub(super) const SNAPSHOT_BYTES: usize = 256 << 10;
pub(super) const BALLAST_KEYS: usize = 17;
/// A key that is in the log, and not yet in a snapshot.
pub(super) const LOGGED: &str = "kept/logged";
/// A key that a wrong clock must not expire.
const LEASED: &str = "kept/leased";

/// The defaults, scaled down. A rejoin takes ten election timeouts.
const SETTINGS: &[&str] = &[
    "raft.election_timeout_min_ms=400",
    "raft.election_timeout_max_ms=800",
    "limits.request_timeout_ms=2500",
    "storage.segment_bytes_max=131072",
    "storage.tail_bytes=65536",
    "snapshot.entries=300",
    "repair.scrub_interval_ms=2000",
];
const LOCAL_SNAPSHOTS: &str = "--set=snapshot.checkpoints=true";
/// With local snapshots, the log is kept for a node that is down. The limit in bytes cannot be scaled down to the size of a trial.
const LOG_FOR_RESTARTS: &str = "--set=snapshot.max_entries_behind=32";
/// A snapshot is sent in chunks of 1 MiB. At this rate, the second one follows after [`SECOND_CHUNK_AFTER`].
const SLOW_TRANSFERS: &str = "snapshot.transfer_bytes_per_s=262144";
pub(super) const SECOND_CHUNK_AFTER: Duration = Duration::from_secs(4);

/// The flags that all nodes of a trial have.
pub(super) fn flags(trial: &Trial, repairs: bool) -> Vec<String> {
    let fixed = SETTINGS.iter().chain(trial.any(|accident| accident.needs_ballast).then_some(&SLOW_TRANSFERS));
    let varying = [format!("snapshot.bytes={SNAPSHOT_BYTES}"), format!("repair.automatic={repairs}")];
    let settings = fixed.map(|setting| (*setting).to_owned()).chain(varying).map(|setting| format!("--set={setting}"));
    let is_local = trial.layout == Layout::Alone || trial.any(|accident| accident.needs_local_snapshots);
    let engine =
        trial.engine.as_deref().or(is_local.then_some("redb")).into_iter().flat_map(crate::nodes::engine_flags);
    let mut flags: Vec<_> = settings.chain(engine).chain(is_local.then(|| LOCAL_SNAPSHOTS.to_owned())).collect();
    if flags.iter().any(|flag| flag == LOCAL_SNAPSHOTS) {
        flags.push(LOG_FOR_RESTARTS.to_owned());
    }
    flags
}

/// Starts the nodes and the clients. Returns the cluster's id.
pub(super) fn set_up(site: &mut Site, trial: &Trial, allows_second_cluster: bool) -> io::Result<u128> {
    for node in trial.victims(|accident| accident.needs_tmpfs) {
        site.machine(node).mount_tmpfs()?;
    }
    form(site, trial)?;
    let removed = fill(site, trial.any(|accident| accident.needs_ballast))?;
    site.require("node 1 to lead", |site| {
        site.call(async |client| client.operate(Operation::Transfer { to: 1 }).await);
        site.leader().is_some_and(|leader| leader.node == 1) && site.ailment().is_none()
    })?;
    let mut cluster = None;
    site.require("the cluster's id", |site| {
        cluster = site.status(1).map(|status| status.cluster);
        cluster.is_some()
    })?;
    let knowledge = Knowledge {
        cluster: cluster.unwrap_or_default(),
        admin: site.admin.clone(),
        removed,
        ledger: Arc::clone(&site.ledger),
        findings: site.findings.clone(),
        allows_second_cluster,
    };
    site.clients = Some(Clients::start(knowledge, NODES.map(|node| site.machine(node).listen.clone()).into())?);
    Ok(cluster.unwrap_or_default())
}

fn form(site: &mut Site, trial: &Trial) -> io::Result<()> {
    let is_grown = trial.layout == Layout::Grown;
    let founders = peers(NODES.map(|node| (node, site.machine(node).advertised.clone())));
    let founder = site.machine(1).advertised.clone();
    for node in NODES {
        let flag = match trial.layout {
            Layout::Listed => format!("--peers={founders}"),
            Layout::Grown => format!("--join={founder}"),
            Layout::Seeded => format!("--seeds={founders}"),
            Layout::Alone => return Err(io::Error::other("a single node forms no cluster of three")),
        };
        site.machine(node).flags.extend((!is_grown || node != 1).then_some(flag));
        site.machine(node).power_on()?;
        site.members.insert(node);
        if is_grown || node == 3 {
            site.require("the cluster to form", |site| site.ailment().is_none())?;
        }
    }
    // From its next start on, a node must find its ID. The checks need the same IDs after all three have started over.
    if trial.layout == Layout::Seeded && trial.victims(|_| true).len() < NODES.len() {
        let seeds = NODES.map(|node| site.machine(node).advertised.clone()).join(",");
        for node in NODES {
            site.machine(node).flags.pop();
            site.machine(node).flags.push(format!("--seeds={seeds}"));
        }
    }
    Ok(())
}

/// Returns the token of the removed user.
fn fill(site: &mut Site, needs_ballast: bool) -> io::Result<AccessToken> {
    let admin = site.admin.clone();
    site.require("access control", |site| {
        site.call(async |client| client.access_on(&admin).await);
        let anonymous = clients::connect([&site.machines[&1].listen]);
        anonymous.is_ok_and(|client| is_refused(&site.rig.runtime.block_on(client.get(ACCOUNT))))
    })?;
    let kept = |key: &'static str| Put::new(key, value_of(key));
    // A snapshot must not fit on a full disk. With ballast, it has two chunks.
    let ballast = (0..if needs_ballast { BALLAST_KEYS } else { 1 }).map(ballast);
    for put in [kept(ACCOUNT), kept(LEASED).ttl(Duration::from_secs(3600))].into_iter().chain(ballast) {
        site.require("a write", |site| site.call(async |client| client.put_with(put.clone()).await).is_some())?;
    }
    site.ledger.acknowledge(ACCOUNT);
    site.ledger.acknowledge(LEASED);

    let mut user = None;
    site.require("a new user", |site| {
        user = add_user(site, "former");
        user.is_some()
    })?;
    let user = user.expect("the wait has succeeded");
    for node in NODES {
        site.require("the user on every node", |site| refuses(site, node, &user) == Some(false))?;
        site.require("a snapshot", |site| site.make_snapshot(node))?;
    }
    site.require("a write", |site| site.write(LOGGED))?;
    for node in NODES {
        site.require("the removal of the user", |site| remove_user(site, node, &user))?;
    }
    Ok(user)
}

pub(super) fn ballast(key: usize) -> Put {
    Put::new(format!("ballast/{key}"), vec![7; BULK_LEN])
}

/// Adds a user who may read everything and download snapshots, or gives that user a new token.
pub(super) fn add_user(site: &Site, name: &str) -> Option<AccessToken> {
    let rights = AccessRights::none().read(KeySpan::prefix("")).backup();
    site.call(async |client| match client.access_grant(name, rights).await? {
        Some(token) => Ok(token),
        None => client.access_token(name).await,
    })
}

/// Removes a user. True once `node` has applied that.
pub(super) fn remove_user(site: &Site, node: u64, user: &AccessToken) -> bool {
    site.call(async |client| client.access_remove(user.user()).await);
    refuses(site, node, user) == Some(true)
}

fn refuses(site: &Site, node: u64, user: &AccessToken) -> Option<bool> {
    let read = site.call_as(user, node, async |client| Ok(client.get_local(ACCOUNT).await))?;
    (read.is_ok() || is_refused(&read)).then_some(read.is_err())
}

fn is_refused<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Rejected { why: d_engine_net::Reason::Access(_) }))
}
