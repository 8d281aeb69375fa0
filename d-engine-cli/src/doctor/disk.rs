//! Checks the nodes' disks: fsync latency, free space and durability.

use std::collections::BTreeMap;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use d_engine::storage::space::{Margins, Volume};
use d_engine_net::Directory;

use super::finding::{Finding, named};
use super::host::Subject;
use super::text::{bytes, duration, milliseconds};
use crate::common::input::quoted;

const SYNC: &str = "disk syncs";
const SPACE: &str = "free space";
/// Syncs may take this part of the least election timeout before a warning: an election takes several.
const SYNC_SHARE: u64 = 10;
const HOUR_S: u64 = 60 * 60;
const DAY_S: u64 = 24 * HOUR_S;

/// How long syncs take, in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Syncs {
    pub(super) p50: u64,
    pub(super) p99: u64,
}

/// Judges the syncs of nodes, or of this machine's disk, against the least election timeout.
pub(super) fn judge_syncs(syncs: &[(Option<u64>, Syncs)], election_timeout_min_ms: u64) -> Vec<Finding> {
    let timeout = election_timeout_min_ms * 1000;
    let good = timeout / SYNC_SHARE;
    let in_words = |micros: u64| milliseconds(micros as f64);
    let slow = syncs.iter().filter(|(_, syncs)| syncs.p99 > good).map(|(node, Syncs { p50, p99 })| {
        let whose = node.map_or_else(|| "this disk".to_owned(), |node| named(&[node]));
        let found =
            format!("fsync latency on {whose} is {} (median) and {} (99th percentile)", in_words(*p50), in_words(*p99));
        // A candidate and its voters sync before a vote counts.
        let finding = Finding::problem_if(p99 * 2 > timeout, SYNC, found).of(*node).expected(format!(
            "less than {} (a tenth of the election timeout), because votes and writes wait for fsync",
            in_words(good)
        ));
        match node {
            Some(_) => finding
                .advice(
                    "the disk may be slow or overloaded. Stop other processes that write to the disk, then measure the \
                     latency again on the node's host:",
                )
                .next("d-engine doctor --data DIR"),
            None => finding
                .advice("use a faster disk, or set longer timeouts on every node:")
                .next(format!("d-engine serve {} …", longer_timeouts(*p99))),
        }
    });
    let mut findings: Vec<Finding> = slow.collect();
    if let (true, Some(slowest)) = (findings.is_empty(), syncs.iter().map(|(_, syncs)| syncs.p99).max()) {
        let found = format!(
            "99th percentile fsync latency is at most {}; the recommended maximum for this election timeout is {}",
            in_words(slowest),
            in_words(good)
        );
        findings.push(Finding::ok(SYNC, found));
    }
    findings
}

/// Settings with which a disk that syncs in this time is fast enough.
fn longer_timeouts(sync_micros: u64) -> String {
    let min = (sync_micros * SYNC_SHARE).div_ceil(1_000_000) * 1000;
    let [heartbeat, max] = [min / 5, min * 2];
    format!(
        "--set raft.heartbeat_interval_ms={heartbeat} --set raft.election_timeout_min_ms={min} --set raft.election_timeout_max_ms={max}"
    )
}

/// Measures syncs in a directory as the log makes them: small writes into space that is there already.
pub(super) fn measure(dir: &Path) -> std::io::Result<Syncs> {
    const PAGE: [u8; 4096] = [1; 4096];
    const SYNCS: usize = 100;
    const WITHIN: Duration = Duration::from_millis(500);
    let mut file = tempfile::tempfile_in(dir)?;
    file.write_all(&PAGE.repeat(SYNCS))?;
    file.sync_all()?;
    file.seek(SeekFrom::Start(0))?;
    let (begun, mut times) = (Instant::now(), Vec::new());
    while times.len() < SYNCS && begun.elapsed() < WITHIN {
        let start = Instant::now();
        file.write_all(&PAGE)?;
        file.sync_data()?;
        times.push(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    times.sort_unstable();
    let last = times.len() - 1;
    Ok(Syncs { p50: times[last / 2], p99: times[last * 99 / 100] })
}

/// Judges the file systems that nodes store on.
pub(super) fn judge_space(subjects: &[Subject<'_>]) -> Vec<Finding> {
    let mut disks: BTreeMap<(String, u64), Disk<'_>> = BTreeMap::new();
    for subject in subjects {
        // The numbers of devices hold for one machine.
        let machine = subject.host.boot.clone().unwrap_or_else(|| subject.name());
        for directory in &subject.host.directories {
            let disk = disks.entry((machine.clone(), directory.device)).or_insert_with(|| Disk::of(directory));
            disk.add(subject, directory);
        }
    }
    let (sized, sizeless): (Vec<_>, Vec<_>) = disks.values().partition(|disk| disk.directory.total > 0);
    let mut findings: Vec<Finding> = sized.iter().filter_map(|disk| disk.little_space()).collect();
    findings.extend(sizeless.into_iter().map(Disk::unknown_space));
    if findings.is_empty() {
        findings.extend(enough_space(sized.into_iter()));
    }
    findings.extend(disks.values().filter_map(Disk::risk));
    findings
}

/// A file system, and what nodes have there.
struct Disk<'a> {
    /// One of their directories.
    directory: &'a Directory,
    nodes: Vec<u64>,
    /// The bytes that their logs, snapshots and stores may still write before something is freed.
    growth: u64,
    /// The bytes that the nodes keep free.
    margin: u64,
}

impl<'a> Disk<'a> {
    fn of(directory: &'a Directory) -> Self {
        Self { directory, nodes: Vec::new(), growth: 0, margin: 0 }
    }

    fn add(&mut self, subject: &Subject<'_>, directory: &Directory) {
        if let Some(node) = subject.node.filter(|node| !self.nodes.contains(node)) {
            self.nodes.push(node);
        }
        let volume = Volume { total: directory.total, free: directory.free };
        self.margin = self.margin.max(match directory.holds.as_str() {
            "snapshots" => volume.floor(),
            _ => Margins::on(volume, subject.data_on_disk).headroom,
        });
        self.growth += match directory.holds.as_str() {
            // It is purged after the next snapshot.
            "log" | "" => subject.settings.snapshot_bytes,
            // A local snapshot may hold only a position, but a peer or a backup needs a copy of the data.
            "snapshots" if subject.data_on_disk && directory.used < 1 << 20 => {
                subject.host.directories.iter().find(|other| other.holds == "kv").map_or(0, |kv| kv.used)
            }
            // A new snapshot and a new store are written before the old ones are removed.
            "snapshots" | "kv" => directory.used,
            _ => 0,
        };
    }

    fn who(&self) -> String {
        match &self.nodes[..] {
            [] => "this machine has".to_owned(),
            [node] => format!("node {node} has"),
            nodes => format!("{} share", named(nodes)),
        }
    }

    fn little_space(&self) -> Option<Finding> {
        let Directory { path, free, total, full_in_s, .. } = self.directory;
        let needed = self.growth + self.margin;
        let is_soon = |within: u64| full_in_s.is_some_and(|left| left < within);
        if *free >= needed && !is_soon(DAY_S) {
            return None;
        }
        let lasts = full_in_s.map(|left| format!(", enough for {} at the recent growth rate", duration(left)));
        let found = format!(
            "{} {} of free space (of {}) at {path}{}",
            self.who(),
            bytes(*free),
            bytes(*total),
            lasts.unwrap_or_default()
        );
        let is_problem = *free < needed / 4 || is_soon(HOUR_S);
        Some(
            Finding::problem_if(is_problem, SPACE, found)
                .of(self.nodes.iter().copied())
                .expected(format!(
                    "at least {}, to hold the next snapshot, the log entries written until then, a second store and the margin",
                    bytes(needed)
                ))
                .advice(
                    "free up space or use a larger disk; writes fail when the disk is full. To list the largest \
                     directories, run the following on the affected host:",
                )
                .next(format!("sudo du -xhd2 \"$(df --output=target {} | tail -1)\" | sort -h | tail", quoted(path))),
        )
    }

    fn unknown_space(&self) -> Finding {
        Finding::warning(SPACE, format!("the file system at {} does not report its size", self.directory.path))
            .of(self.nodes.iter().copied())
            .expected("a file system that reports its free space, so that a node can act before it is full")
            .advice("monitor the free space with the tools of that file system")
    }

    fn risk(&self) -> Option<Finding> {
        let kind = self.directory.risky_kind.as_deref()?;
        let (why, advice) = match kind {
            "tmpfs" | "ramfs" => {
                ("data on this file system is lost when the machine shuts down", "use a directory on a persistent disk")
            }
            "overlay" => (
                "data on this file system is lost when the container is removed",
                "use a directory on a persistent volume",
            ),
            _ => (
                "on a network file system, fsync and file locks depend on a remote server",
                "use a directory on a local disk",
            ),
        };
        let whose = if self.nodes.is_empty() { "the directory".to_owned() } else { named(&self.nodes) };
        let verb = if self.nodes.len() > 1 { "store" } else { "stores" };
        let found = match self.nodes.is_empty() {
            true => format!("{whose} {} is on {kind}", self.directory.path),
            false => format!("{whose} {verb} data on {kind} at {}", self.directory.path),
        };
        Some(
            Finding::warning("file system", found)
                .of(self.nodes.iter().copied())
                .expected(format!("a durable local file system; {why}"))
                .advice(advice),
        )
    }
}

fn enough_space<'a>(disks: impl Iterator<Item = &'a Disk<'a>> + Clone) -> Option<Finding> {
    let least = disks.clone().map(|disk| disk.directory).min_by_key(|directory| directory.free)?;
    let mut found = format!("at least {} of {} is free", bytes(least.free), bytes(least.total));
    if let Some(left) = disks.filter_map(|disk| disk.directory.full_in_s).min() {
        found += &format!(", enough for {} at the recent growth rate", duration(left));
    }
    Some(Finding::ok(SPACE, found))
}

#[cfg(test)]
mod tests {
    use d_engine_net::{Host, InspectedSettings};

    use super::super::finding::Verdict;
    use super::*;

    const MIB: u64 = 1 << 20;

    fn host(boot: &str, change: impl Fn(&mut Directory)) -> Host {
        let mut host = Host::default();
        host.boot = Some(boot.to_owned());
        for (holds, used) in [("log", 70), ("kv", 10), ("snapshots", 20)] {
            let mut directory = Directory::default();
            (directory.path, directory.holds, directory.used) =
                (format!("/data/{holds}"), holds.to_owned(), used * MIB);
            (directory.total, directory.free) = (1000 * MIB, 500 * MIB);
            change(&mut directory);
            host.directories.push(directory);
        }
        host
    }

    fn space(hosts: &[Host]) -> Vec<Finding> {
        let mut settings = InspectedSettings::default();
        settings.snapshot_bytes = 256 * MIB;
        let subject =
            |(node, host)| Subject { node: Some(node), pid: 1, data_on_disk: false, host, settings: &settings };
        judge_space(&(1..).zip(hosts).map(subject).collect::<Vec<_>>())
    }

    #[test]
    fn nodes_on_one_disk_need_space_together() {
        let apart = space(&[host("a", |_| {}), host("b", |_| {})]);
        assert_eq!((apart[0].verdict, &*apart[0].found), (Verdict::Ok, "at least 500.00 MiB of 1000.00 MiB is free"));
        let together = space(&[host("a", |_| {}), host("a", |_| {})]);
        assert_eq!((together[0].verdict, &together[0].nodes[..]), (Verdict::Warning, &[1, 2][..]));
        assert_eq!(together[0].found, "nodes 1 and 2 share 500.00 MiB of free space (of 1000.00 MiB) at /data/log");
        assert!(together[0].expected.as_ref().unwrap().starts_with("at least 697.00 MiB"), "{together:?}");
        assert_eq!(space(&[host("a", |directory| directory.free = 60 * MIB)])[0].verdict, Verdict::Problem);
    }

    #[test]
    fn a_disk_that_will_be_full_within_a_day_is_named_before() {
        let lasting =
            |hours: u64| space(&[host("a", |directory| directory.full_in_s = Some(hours * HOUR_S))]).remove(0);
        assert_eq!(
            (lasting(30).verdict, lasting(20).verdict, lasting(0).verdict),
            (Verdict::Ok, Verdict::Warning, Verdict::Problem)
        );
        assert!(lasting(20).found.ends_with("enough for 20 hours at the recent growth rate"), "{:?}", lasting(20));
    }

    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        let found = space(&[host("a", |directory| (directory.total, directory.free) = (0, 0))]);
        assert_eq!((found.len(), found[0].verdict), (1, Verdict::Warning));
        assert_eq!(found[0].found, "the file system at /data/log does not report its size");
    }

    #[test]
    fn a_file_system_that_forgets_is_named() {
        let found = space(&[host("a", |directory| directory.risky_kind = Some("tmpfs".to_owned()))]);
        assert_eq!(found[1].found, "node 1 stores data on tmpfs at /data/log");
    }

    #[test]
    fn syncs_are_judged_by_the_election_timeout() {
        let judge = |p99, timeout| judge_syncs(&[(Some(2), Syncs { p50: p99 / 4, p99 })], timeout).remove(0);
        assert_eq!(
            judge(40_000, 500).found,
            "99th percentile fsync latency is at most 40 ms; the recommended maximum for this election timeout is 50 ms"
        );
        assert_eq!(judge(60_000, 500).verdict, Verdict::Warning);
        assert_eq!(judge(60_000, 3000).verdict, Verdict::Ok);
        assert_eq!(judge(300_000, 500).verdict, Verdict::Problem);
        assert_eq!(judge_syncs(&[], 500), []);
    }

    /// The settings that are advised make the same disk good enough, and contradict nothing.
    #[test]
    fn the_advised_timeouts_are_valid_and_long_enough() {
        for sync in [51_000, 400_000] {
            let settings = longer_timeouts(sync);
            let settings = settings.split("--set ").filter_map(|setting| setting.trim().split_once('='));
            let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let config = d_engine::NodeConfig::load(None, [], settings).unwrap();
            let judged = judge_syncs(&[(None, Syncs { p50: sync, p99: sync })], config.raft.election_timeout_min_ms);
            assert_eq!(judged[0].verdict, Verdict::Ok, "{judged:?}");
        }
    }

    #[test]
    fn a_disk_is_measured_and_nothing_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let syncs = measure(dir.path()).unwrap();
        assert!(syncs.p50 <= syncs.p99 && std::fs::read_dir(dir.path()).unwrap().next().is_none());
    }
}
