//! `demo`: runs three nodes as local processes, kills the leader under load, corrupts a follower's files, and checks every response.
//!
//! It covers writes, overwrites, linearizable reads, watches on every node, kill -9 of the leader, failover, catch-up
//! and repair. At the end, no acknowledged write may be missing, every watch must have received every change once and
//! in order, and the three nodes must have the same state.

mod damage;
mod history;
mod load;
mod progress;
mod report;
mod timeline;
mod watches;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use d_engine::config::Engine;
use d_engine_harness::processes::log_tails;
use d_engine_net::{CheckVerdict, Client, ClusterObserver, Digest};
use tokio::time::sleep;

use super::cluster::{DEADLINE, LocalCluster};
use crate::common::engine::{available, engine, is_volatile};
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::{make_room_for, print_error};
use crate::common::signals::interrupted;
use crate::common::text::{counted, thousands};
use history::History;
use load::Load;
use progress::Progress;
use report::{Kept, Report};
use watches::Watches;

const NODES: u64 = 3;
/// How long the load runs before the kill, and after writes succeed again.
const LOAD_AROUND_KILL: Duration = Duration::from_millis(1500);
/// Contradictions in the history that are printed.
const HISTORY_EXAMPLES: usize = 3;
/// Time without load over which idle CPU is measured.
const IDLE: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Prints the results as one JSON object instead of a table
    #[arg(long)]
    json: bool,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=5_000_000))]
    keys: u32,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(32..=1_000_000))]
    value_size: u32,
    /// Number of concurrent requests
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tasks: u32,
    /// Storage engine for the nodes
    #[arg(long, value_parser = engine(), default_value = crate::program::default_engine().name())]
    engine: Engine,
    /// Also writes an HTML report with the results and failover plots to this file; use - to write the report to standard output
    /// and all other output to standard error
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Leaves the cluster running if all checks pass
    #[arg(long)]
    keep: bool,
    /// Uses TLS for all connections and requires client certificates
    #[arg(long)]
    tls: bool,
}

/// Runs the demo to its end or until it is interrupted. No process and no file stays behind, except with --keep after a success.
pub(crate) async fn demo(arguments: Demo) -> Result<(), Failure> {
    make_room_for(arguments.report.as_deref());
    available(arguments.engine)?;
    if is_volatile(arguments.engine) {
        let why = "the demo kills and restarts a node, so it requires durable storage; the \"mem\" engine loses its data \
            on restart";
        return Err(Failure::usage(why).next("d-engine demo"));
    }
    let cluster = LocalCluster::temporary(NODES, arguments.engine, arguments.keep);
    let mut cluster = cluster.or_try("d-engine demo")?;
    if arguments.tls {
        cluster.secure().or_try("d-engine demo")?;
    }
    let mut report = Report::new(NODES);
    report.engine = arguments.engine.to_string();
    let ended = tokio::select! {
        ended = run(&arguments, &mut cluster, &mut report) => ended,
        () = interrupted() => Err("interrupted".to_owned()),
    };
    if let Err(why) = ended {
        report.fail(why);
    }
    let logs = if report.ok() { String::new() } else { log_tails(cluster.directory()) };
    let kept = arguments.keep && report.ok();
    if kept {
        report.kept = Some(Kept::of(&cluster));
        cluster.keep();
    } else {
        drop(cluster);
    }
    if arguments.json {
        report.print_json()
    } else {
        report.print_table()
    }
    if cfg!(debug_assertions) {
        print_error(
            "This is a debug build. To measure a release build, run: cargo run --release -p d-engine-cli -- demo",
        );
    }
    let written = arguments.report.as_ref().map_or(Ok(()), |path| report.write_page(path));
    if let Some(kept) = &report.kept {
        kept.how_to_go_on().iter().for_each(print_error);
    }
    if report.ok() {
        return written.or_try("d-engine demo --report FILE");
    }
    Err(Failure::new(format!("{}{logs}", report.reasons())).next("d-engine demo"))
}

/// A demo that runs.
struct Run<'a> {
    client: Client,
    cluster: &'a mut LocalCluster,
    load: Load,
    report: &'a mut Report,
}

async fn run(arguments: &Demo, cluster: &mut LocalCluster, report: &mut Report) -> Result<(), String> {
    // This skips the wait for calls from an earlier cluster. In a kept cluster, `doctor` would report the key as a leftover.
    let flags: &[&str] = if arguments.keep { &[] } else { &["--set", "cluster.new=true"] };
    cluster.start_all(flags).await?;
    let client = cluster.client()?;
    let started = Instant::now();
    let leader = cluster.leader_of(&client).await?;
    print_error(format_args!(
        "three nodes are running, each in its own process; node {leader} was elected leader after {} ms",
        millis(started.elapsed())
    ));
    let load = Load::new(client.clone(), arguments.keys, arguments.value_size, arguments.tasks);
    let mut run = Run { client, cluster, load, report };
    run.write().await?;
    run.read("read").await?;
    run.idle().await;
    let killed = run.kill_leader_under_load().await?;
    run.catch_up(killed).await?;
    run.repair().await
}

impl Run<'_> {
    async fn write(&mut self) -> Result<(), String> {
        let progress = Progress::new("write", self.load.first_writes());
        let started = Instant::now();
        self.load.write_all(&progress).await?;
        let took = started.elapsed();
        progress.finish(took);
        self.report.writes_per_s = rate(self.load.acked(), took);
        self.report.acked_writes = self.load.acked();
        Ok(())
    }

    /// Reads every key back, linearizably. The report has the rate of the first time.
    async fn read(&mut self, what: &'static str) -> Result<(), String> {
        let progress = Progress::new(what, self.load.keys());
        let started = Instant::now();
        let found = self.load.read_all(&progress).await?;
        let took = started.elapsed();
        progress.finish(took);
        let report = &mut *self.report;
        report.reads_per_s = report.reads_per_s.or_else(|| Some(rate(self.load.keys(), took)));
        report.lost_writes += found.lost;
        report.wrong_reads += found.wrong;
        report.unknown_writes = self.load.unknown();
        report.examples.extend(found.examples);
        Ok(())
    }

    async fn idle(&mut self) {
        // The nodes may still have work from the load.
        sleep(Duration::from_millis(500)).await;
        let before = self.cluster.usage();
        sleep(IDLE).await;
        for (before, after) in before.values().zip(self.cluster.usage().values()) {
            let busy = after.cpu.saturating_sub(before.cpu).as_secs_f64();
            self.report.idle_cpu_percent.push(100.0 * busy / IDLE.as_secs_f64());
            self.report.rss_mib.push(after.resident_bytes / (1 << 20));
        }
        let (cpu, memory) = (self.report.idle_cpu(), self.report.rss());
        print_error(format_args!("when idle, the nodes use {cpu} of one CPU core and {memory} of memory"));
    }

    /// Kills the leader while all tasks write, and measures how long it takes until a write begun afterwards is acknowledged.
    async fn kill_leader_under_load(&mut self) -> Result<u64, String> {
        let old_leader = self.cluster.leader_of(&self.client).await?;
        let watches = Watches::begin(&self.client, NODES).await?;
        let history = History::begin(&self.client);
        let overwriting = self.load.overwrite();
        sleep(LOAD_AROUND_KILL).await;
        let kill = Instant::now();
        self.cluster.kill(old_leader)?;
        overwriting.killed(kill);
        print_error(format_args!("killed the leader, node {old_leader}, with kill -9 while clients were writing"));
        let failover = loop {
            if let Some(time) = overwriting.back_after() {
                break millis(time);
            }
            if kill.elapsed() > DEADLINE {
                overwriting.stop().await?;
                let seconds = DEADLINE.as_secs();
                return Err(format!("no write was acknowledged within {seconds} s of killing the leader"));
            }
            sleep(Duration::from_millis(5)).await;
        };
        sleep(LOAD_AROUND_KILL).await;
        self.report.plots = overwriting.plots().into();
        self.load.take_back(overwriting.stop().await?);
        self.report.failover_ms = Some(failover);
        self.report.acked_writes = self.load.acked();
        self.report.unknown_writes = self.load.unknown();
        print_error(format_args!("writes resumed under a new leader after {failover} ms"));

        let checked = history.end().await?;
        print_error(format_args!(
            "{} operations by concurrent clients on the same keys: {}",
            thousands(checked.operations),
            if checked.wrong.is_empty() { "linearizable" } else { "NOT LINEARIZABLE" }
        ));
        self.report.history_operations = Some(checked.operations);
        self.report.not_linearizable = checked.wrong.len() as u64;
        self.report.examples.extend(checked.wrong.into_iter().take(HISTORY_EXAMPLES));

        let watched = watches.end(&self.client).await?;
        let (received, wrong) = (thousands(watched.received), thousands(watched.wrong));
        print_error(format_args!(
            "{NODES} watches received {received} changes each; missing, duplicated or out-of-order changes: {wrong}"
        ));
        self.report.watched_events = Some(watched.received);
        self.report.wrong_events = watched.wrong;
        self.report.examples.extend(watched.examples);
        Ok(old_leader)
    }

    /// Restarts the killed node, waits until all three have applied the same entries, and compares their states.
    async fn catch_up(&mut self, killed: u64) -> Result<(), String> {
        let started = Instant::now();
        self.cluster.start_node(killed)?;
        loop {
            let digests = self.digests().await;
            let applied: Vec<u64> = digests.iter().map(|digest| digest.applied.index).collect();
            if applied.len() as u64 == NODES && applied.iter().all(|index| *index == applied[0]) {
                let took = millis(started.elapsed());
                let is_equal = digests.iter().all(|digest| digest.digest == digests[0].digest);
                (self.report.caught_up_ms, self.report.digests_equal) = (Some(took), is_equal);
                print_error(format_args!(
                    "node {killed} restarted and caught up in {took} ms; at entry {}, the state is {}",
                    applied[0],
                    if is_equal { "identical on all nodes" } else { "DIFFERENT between nodes" }
                ));
                return Ok(());
            }
            self.cluster.check()?;
            if started.elapsed() > DEADLINE {
                let seconds = DEADLINE.as_secs();
                let applied = applied.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
                return Err(format!("node {killed} did not catch up within {seconds} s; applied indexes: {applied}"));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Corrupts a follower's files, reads every key while that node repairs itself, and then compares the replicas.
    async fn repair(&mut self) -> Result<(), String> {
        let node = self.cluster.leader_of(&self.client).await? % NODES + 1;
        self.cluster.kill(node)?;
        let directory = self.cluster.data(node);
        let files = damage::overwrite_files(&directory)
            .map_err(|error| format!("cannot overwrite the files in {}: {error}", directory.display()))?;
        print_error(format_args!(
            "killed node {node}, corrupted {} in its data directory, and restarted it",
            counted(files, "file")
        ));
        self.cluster.start_node(node)?;
        let repaired = await_repair(self.client.observe(), node);
        let ((took, how), ()) = tokio::try_join!(repaired, self.read("check"))?;
        self.report.repaired_ms = Some(took);
        print_error(how);
        let check = self.client.verify().await.map_err(|error| format!("cannot compare the replicas: {error}"))?;
        print_error(format_args!("node {node} was voting again {took} ms after its restart; {check}"));
        self.report.equal_after_repair = check.verdict == CheckVerdict::Equal;
        Ok(())
    }

    /// The state digests of the nodes that answer.
    async fn digests(&self) -> Vec<Digest> {
        let mut digests = Vec::new();
        for id in self.cluster.pids().into_keys() {
            let asked = tokio::time::timeout(DEADLINE, self.client.digest_of(self.cluster.address(id))).await;
            digests.extend(asked.ok().and_then(Result::ok));
        }
        digests
    }
}

/// Waits until `node` reports a repair and votes. Returns the milliseconds until then, and a description of the repair.
async fn await_repair(mut observer: ClusterObserver, node: u64) -> Result<(u64, String), String> {
    let started = Instant::now();
    while started.elapsed() < DEADLINE {
        let view = observer.look(DEADLINE).await;
        let repair = view.notes().into_iter().find(|note| note.topic == "repair" && note.nodes == [node]);
        if let Some(note) = repair.filter(|_| view.voters_taking_part as u64 == NODES) {
            return Ok((millis(started.elapsed()), note.text));
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(format!("node {node} did not repair itself within {} s", DEADLINE.as_secs()))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate for people"
)]
fn rate(count: u64, took: Duration) -> u64 {
    (count as f64 / took.as_secs_f64().max(1e-9)).round() as u64
}
