//! `--accidents --backup`: the nodes back up into a store that fails every few seconds.
//!
//! Linearizable reads record the history. Each fetch by index or time must equal it or fail, and whenever `status` says that the backup is
//! up to date, its newest point must be there.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use bytes::Bytes;
use d_engine::archive::Archive;
use d_engine::recovery::{Restore, restore};
use d_engine::{Node, NodeConfig};
use d_engine_net::{AccessToken, Client, Range};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checks::Outcome;
use super::clients;
use super::findings::{Findings, Rule};
use super::ledger::{KEPT, value_of};
use super::limits::{Allowance, Limits};
use super::site::{NODES, Site};

/// The indexes, and the times, that are fetched after a trial.
const POINTS: usize = 5;
/// A fetch by time may lack the writes of this long before it.
const TOLERANCE: Duration = Duration::from_secs(1);
const UP_TO_DATE: &str = "is up to date at entry ";

type Keys = BTreeSet<Bytes>;

/// The keys of the ledger at one entry, which was the latest at some moment between the two times.
struct Sample {
    index: u64,
    keys: Keys,
    asked: SystemTime,
    answered: SystemTime,
}

/// Watches the backup of one trial.
pub(super) struct Witness {
    shared: Arc<Shared>,
    task: JoinSet<Infallible>,
}

struct Shared {
    program: PathBuf,
    directory: PathBuf,
    cluster: u128,
    endpoints: String,
    admin: AccessToken,
    findings: Findings,
    history: Mutex<Vec<Sample>>,
}

/// Creates the store, and adds it to the flags of all nodes.
pub(super) fn configure(site: &mut Site, directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory.join("store"))?;
    set_reachable(directory, true)?;
    let url = format!("url=file://{}/share/backup", directory.display());
    // During an outage of the store, the backlog must stay within the bound on the log that the trial checks.
    let flags = [&url, "interval_s=1", "base_interval_s=10", "backlog_bytes=1048576"]
        .map(|setting| format!("--set=backup.{setting}"));
    site.machines.values_mut().for_each(|machine| machine.flags.extend(flags.clone()));
    site.circumstances.flags.extend(flags);
    Ok(())
}

/// The nodes reach the store through a link, and the checks reach it directly.
fn set_reachable(directory: &Path, is_reachable: bool) -> io::Result<()> {
    std::os::unix::fs::symlink(if is_reachable { "store" } else { "/dev/null" }, directory.join("share.new"))?;
    fs::rename(directory.join("share.new"), directory.join("share"))
}

impl Witness {
    pub(super) fn start(site: &mut Site, directory: &Path, cluster: u128) -> io::Result<Self> {
        site.require("the first base", |_| directory.join(format!("store/backup/{cluster:032x}/log")).exists())?;
        let client = clients::connect(NODES.map(|node| &site.machines[&node].listen))?.with_token(site.admin.clone());
        let shared = Arc::new(Shared {
            program: site.rig.program.clone(),
            directory: directory.to_owned(),
            cluster,
            endpoints: site.endpoints(),
            admin: site.admin.clone(),
            findings: site.findings.clone(),
            history: Mutex::default(),
        });
        let (mut task, own) = (JoinSet::new(), Arc::clone(&shared));
        task.spawn(async move { tokio::join!(own.record(client), own.cause_outages(), own.watch_status()).0 });
        Ok(Self { shared, task })
    }

    /// Ends the outages, and compares the backup with the history.
    pub(super) fn finish(mut self, site: &mut Site, outcome: Outcome, limits: &Limits) -> io::Result<()> {
        let (shared, runtime) = (&self.shared, site.rig.runtime.clone());
        runtime.block_on(self.task.shutdown());
        set_reachable(&shared.directory, true)?;
        // A cluster that has lost its history must not continue the backup of it.
        let must_return =
            outcome == Outcome::Healthy && !limits.allow(Allowance::NewCluster) && !limits.allow(Allowance::LastWrite);
        if !site.within(site.rig.guard, |_| runtime.block_on(shared.check_status()) || !must_return)? {
            let status = runtime.block_on(shared.status());
            let notes: Vec<_> = status.lines().filter(|line| line.contains("backup")).collect();
            site.findings.add(Rule::Return, "the backup did not catch up", notes.join("; "));
        }
        let history = std::mem::take(&mut *shared.history.lock().unwrap_or_else(PoisonError::into_inner));
        let [by_index, by_time] = runtime.block_on(shared.check_points(&history))?;
        let name = shared.directory.file_name().unwrap_or_default().display();
        eprintln!("backup of {name}: of {POINTS} points each, fetched {by_index} by index and {by_time} by time");
        if must_return && by_index == 0 {
            site.findings.add(Rule::Untested, "no point of the backup could be fetched", "");
        }
        Ok(())
    }
}

impl Shared {
    async fn record(&self, client: Client) -> Infallible {
        loop {
            let asked = SystemTime::now();
            // Without keys, the response is that of another cluster.
            if let Some(read) =
                client.range(Range::prefix(KEPT).limit(10_000)).await.ok().filter(|read| !read.records.is_empty())
            {
                let keys = read.records.into_iter().map(|record| record.key).collect();
                let sample = Sample { index: read.index, keys, asked, answered: SystemTime::now() };
                self.history.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
            }
            sleep(Duration::from_millis(400)).await;
        }
    }

    /// The first outage begins with the accidents.
    async fn cause_outages(&self) {
        for (is_reachable, seconds) in [(false, 3), (true, 5)].into_iter().cycle() {
            if let Err(error) = set_reachable(&self.directory, is_reachable) {
                self.findings.add(Rule::Untested, "the store had no outage", error.to_string());
            }
            sleep(Duration::from_secs(seconds)).await;
        }
    }

    async fn watch_status(&self) {
        loop {
            sleep(Duration::from_millis(1300)).await;
            self.check_status().await;
        }
    }

    /// Returns whether `status` says that the backup is up to date.
    async fn check_status(&self) -> bool {
        let status = self.status().await;
        let index =
            status.split_once(UP_TO_DATE).and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok());
        let Some(index) = index else { return false };
        let fetched = self.fetch(&[]).await.map(|(index, _)| index);
        if !fetched.as_ref().is_ok_and(|fetched| *fetched >= index) {
            let detail = format!("status has entry {index}, and fetch gives {fetched:?}");
            self.findings.add(Rule::Keep, "a backup that is up to date cannot be fetched", detail);
        }
        true
    }

    /// Returns how many fetches by index and by time succeeded.
    async fn check_points(&self, history: &[Sample]) -> io::Result<[usize; 2]> {
        let (Some(first), Some(last)) = (history.first(), history.last()) else { return Ok([0, 0]) };
        let (length, mut fetched) = (last.asked.duration_since(first.asked).unwrap_or_default(), [0, 0]);
        for point in 0..POINTS {
            let sample = &history[(history.len() - 1) * point / (POINTS - 1)];
            let index = sample.index.to_string();
            fetched[0] += usize::from(self.check_point(["--index", &index], Some(sample), Some(sample)).await?);

            let time = first.asked + length.mul_f64((point as f64 + 0.5) / POINTS as f64);
            let before = history.iter().rfind(|sample| sample.answered + TOLERANCE < time);
            let after = history.iter().find(|sample| sample.asked > time);
            let time = format!("@{:.3}", time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());
            fetched[1] += usize::from(self.check_point(["--time", &time], before, after).await?);
        }
        Ok(fetched)
    }

    /// Returns false if the point is refused. Otherwise, its state must be between two samples.
    async fn check_point(&self, point: [&str; 2], least: Option<&Sample>, most: Option<&Sample>) -> io::Result<bool> {
        let Ok((index, dir)) = self.fetch(&point).await else { return Ok(false) };
        let records = contents(dir.path()).await.map_err(io::Error::other)?;
        if let Some(why) = difference(&records, least.map(|sample| &sample.keys), most.map(|sample| &sample.keys)) {
            let detail = format!("{} gives entry {index}, which {why}", point.join(" "));
            self.findings.add(Rule::Keep, "the backup differs from the history", detail);
        }
        Ok(true)
    }

    /// Returns the index, and a directory with the file `archive`.
    async fn fetch(&self, point: &[&str]) -> Result<(u64, tempfile::TempDir), String> {
        let dir = tempfile::tempdir_in(&self.directory).map_err(|error| error.to_string())?;
        let [url, archive] =
            [self.directory.join("store/backup"), dir.path().join("archive")].map(|path| path.display().to_string());
        let cluster = format!("--cluster={:x}", self.cluster);
        let [out, err] = self.run(&[&["backup", "fetch", &url, &archive, &cluster, "--json"], point].concat()).await;
        let index = serde_json::from_str::<serde_json::Value>(&out).ok().and_then(|fetched| fetched["index"].as_u64());
        Ok((index.ok_or(err)?, dir))
    }

    async fn status(&self) -> String {
        self.run(&["status", "--endpoints", &self.endpoints]).await.concat()
    }

    async fn run(&self, arguments: &[&str]) -> [String; 2] {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(arguments).env_clear().env("D_ENGINE_TOKEN", self.admin.reveal()).kill_on_drop(true);
        match command.output().await {
            Ok(output) => [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) => [String::new(), error.to_string()],
        }
    }
}

/// Restores the archive in `dir`, and returns the records of the ledger.
async fn contents(dir: &Path) -> Result<Vec<(Bytes, Bytes)>, Box<dyn std::error::Error + Send + Sync>> {
    let builder = |dir: &Path| Node::builder(NodeConfig::for_dir(dir).request_timeout_ms(60_000));
    let (archive, data) = (Archive::open(dir.join("archive"))?, dir.join("data"));
    restore(archive, &data, Restore::new(1, [(1, "127.0.0.1:1")]), move |dir| builder(dir).into_stores()).await?;
    let node = builder(&data).start().await?;
    let records = node.range(Range::prefix(KEPT).limit(10_000)).await?.records;
    node.shutdown().await?;
    Ok(records.into_iter().map(|record| (record.key, record.value)).collect())
}

fn difference(records: &[(Bytes, Bytes)], least: Option<&Keys>, most: Option<&Keys>) -> Option<String> {
    let keys: Keys = records.iter().map(|(key, _)| key.clone()).collect();
    let wrong = records.iter().find(|(key, value)| *value != value_of(&String::from_utf8_lossy(key)));
    let (what, key) = wrong
        .map(|(key, _)| ("has a wrong value for", key))
        .or_else(|| Some(("lacks", least?.difference(&keys).next()?)))
        .or_else(|| Some(("already has", keys.difference(most?).next()?)))?;
    Some(format!("{what} {}", key.escape_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_is_too_old_too_new_or_altered_differs() {
        let (least, most): (Keys, Keys) = (["a".into()].into(), ["a".into(), "b".into()].into());
        let record = |key: &'static str| (Bytes::from(key), Bytes::from(value_of(key)));
        let found = |records: &[(Bytes, Bytes)]| difference(records, Some(&least), Some(&most));
        assert_eq!(found(&[record("a"), record("b")]), None);
        assert_eq!(found(&[]).as_deref(), Some("lacks a"));
        assert_eq!(found(&[record("a"), record("c")]).as_deref(), Some("already has c"));
        assert_eq!(found(&[("a".into(), "x".into())]).as_deref(), Some("has a wrong value for a"));
    }
}
