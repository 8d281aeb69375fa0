//! Chaos tests: processes of `d-engine serve` under random faults, and a check of every answer to every client.
//!
//! The seed alone decides the faults. After each round of them all faults are reverted. Then the cluster must serve again, the
//! history must be linearizable by two independent checks, every watch must have delivered every change once and in order,
//! and all replicas must hold the same state. With `--etcd` the clients and their checks are those of the module `etcd`.
//! With `--degraded` the faults include slow and empty nodes, and the cluster must stay available during each one.
//! With `--memory-mib` the nodes have a memory limit, and the clients are those of the module `bulk`.
//! With `--large` they hold more data than that limit, and the phases of the module `large` replace the rounds.
//! With `--steady` the nodes take writes at their highest rate, and the module `steady` checks that no backlog grows.
//! With `--app` the nodes run a typed application, and the clients are those of the module `app`.
//! With `--damage` and `--corruptions` the faults are those of the module `damage`; in all other runs, any alarm or repair is false.
//! With `--backup` points of each round are restored by the module `backup`.
//! With `--accidents` the module `accidents` runs instead.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool talks on its standard streams")]

mod accidents;
mod app;
mod availability;
mod backup;
mod bulk;
mod damage;
mod degraded;
mod etcd;
mod faults;
mod forbidden;
mod inventory;
mod large;
mod load;
mod native;
mod network;
mod node_logs;
mod nodes;
mod overlaps;
mod report;
mod rotation;
mod schedule;
mod security;
mod shim;
mod sqlite_format;
mod steady;
mod tmpfs;
mod upgrade;
mod upkeep;
mod versions;
mod watching;
mod workload;

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use fastrand::Rng;
use tokio::time::sleep;

use app::Application;
use availability::{Availability, Probe};
use backup::Backup;
use bulk::Bulk;
use damage::trials::Trials;
use etcd::ApiServer;
use faults::Cluster;
use native::Native;
use network::Network;
use nodes::Nodes;
use report::Report;
use schedule::Kind;
use security::Certificates;
use upgrade::Upgrade;
use workload::Workload;

/// A node with more resident memory than this has a leak.
const RESIDENT_MIB_MAX: u64 = 1024;
/// How long a node keeps a request (`limits.request_timeout_ms`).
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a watch may lag behind.
const WATCH_TIMEOUT: Duration = Duration::from_secs(90);
/// The seed gives each node one of these leader priorities.
const PRIORITIES: [u8; 4] = [0, 50, 100, 200];

#[derive(Parser)]
#[command(about = "Runs processes of d-engine under random faults and checks every answer")]
struct Arguments {
    /// Minimum duration in minutes; the last round is finished. 2, or 0 with --operations or --faults
    #[arg(long)]
    minutes: Option<u64>,
    /// Seed of the faults; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// Nodes of the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=5))]
    nodes: u64,
    /// Minimum number of checked operations
    #[arg(long, default_value_t = 0)]
    operations: u64,
    /// Minimum number of faults
    #[arg(long, default_value_t = 0)]
    faults: u64,
    /// Injects only these kinds of faults
    #[arg(long, value_enum, value_name = "FAULT,…", value_delimiter = ',')]
    only: Vec<Kind>,
    /// Injects no faults that wipe a directory or change the membership
    #[arg(long)]
    keep_members: bool,
    /// With mutual TLS, access control, leases and token rotation; unauthorized requests must never succeed
    #[arg(long, conflicts_with = "upgrade_from")]
    secure: bool,
    /// Calls the etcd API as a Kubernetes API server does, and compares its paged lists with its watches
    #[arg(long, conflicts_with_all = ["upgrade_from", "secure", "sabotage"])]
    etcd: bool,
    /// Runs a typed application, a bank with expiring holds, and upgrades it under load; takes at least two rounds
    #[arg(long, conflicts_with_all = ["secure", "etcd", "degraded", "memory_mib", "program"])]
    app: bool,
    /// The storage engine of the nodes, as in `d-engine serve --engine`; it must keep its data when a node is killed.
    /// NAME+checkpoints also sets `snapshot.checkpoints`.
    /// --corruptions accepts several, and uses them in turn; --accidents runs every trial on each, unless --round is given
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    engine: Vec<String>,
    /// Corrupts, alters and empties the directory of one node at a time, and kills it during its repair. First checks that
    /// damage to a majority ends in a refusal, unless --only is given
    #[arg(long, conflicts_with_all = ["upgrade_from", "etcd", "app", "degraded", "memory_mib", "sabotage", "keep_members"])]
    damage: bool,
    /// Corrupts a random file of one node in each of this many small clusters; all must end with equal replicas
    #[arg(long, value_name = "COUNT", group = "trials", conflicts_with_all = [
        "upgrade_from", "etcd", "app", "secure", "degraded", "memory_mib", "sabotage", "damage", "backup", "only", "faults",
        "operations", "minutes", "nodes", "keep_members",
    ])]
    corruptions: Option<u64>,
    /// How many clusters of --corruptions, --accidents or --life run at once
    #[arg(long, value_name = "COUNT", default_value = "8", requires = "trials")]
    parallel: NonZeroUsize,
    /// Backs up into a directory, restores 20 random points of each round, and at last destroys all nodes and measures the
    /// loss; the binary needs the feature `backup`
    #[arg(long, conflicts_with_all = ["upgrade_from", "etcd", "app", "secure", "memory_mib", "sabotage"])]
    backup: bool,
    /// Makes each client wait this long between operations, which leaves CPU time for other work
    #[arg(long, value_name = "MS", default_value_t = 0, conflicts_with_all = ["etcd", "app", "memory_mib"])]
    pause_ms: u64,
    /// Injects faults that leave a healthy majority, including slow disks, narrow links and empty nodes, and holds each one until
    /// requests, leases and watches have made progress
    #[arg(long, conflicts_with_all = ["upgrade_from", "etcd"])]
    degraded: bool,
    /// The time within which they must make progress
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "degraded")]
    progress_within: u64,
    /// Limits the memory of each node, and keeps the store at its quota with bulk writes and deletes; no node may abort.
    /// With --large, it only sets the limit
    #[arg(long, value_name = "MIB", conflicts_with_all = ["upgrade_from", "etcd", "secure", "degraded", "sabotage"])]
    memory_mib: Option<u64>,
    #[command(flatten)]
    large: large::Large,
    #[command(flatten)]
    steady: steady::Steady,
    /// Prints one JSON object instead of the table
    #[arg(long)]
    json: bool,
    /// The d-engine binary; by default the one in the directory of this program
    #[arg(long)]
    program: Option<PathBuf>,
    /// Restores old copies of all directories, which loses acknowledged writes, or with --degraded withholds all responses;
    /// succeeds only if the checks notice
    #[arg(long)]
    sabotage: bool,
    /// The binary of a released version: begins with it, upgrades node by node, and goes back. With --minutes, random faults are
    /// injected for that long before the last node is upgraded
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["sabotage", "only", "faults", "operations"])]
    upgrade_from: Option<PathBuf>,
    #[command(flatten)]
    accidents: accidents::Options,
    #[command(flatten)]
    life: accidents::life::Walks,
}

impl Arguments {
    /// The command that injects the same faults again.
    fn again(&self, seed: u64) -> String {
        if self.upgrade_from.is_some() {
            return "cargo xtask upgrade".into();
        }
        let only: Vec<String> = self.only.iter().map(|kind| kind.name()).collect();
        let only = if only.is_empty() { String::new() } else { format!(" --only {}", only.join(",")) };
        let flags = [
            (self.keep_members, " --keep-members"),
            (self.secure, " --secure"),
            (self.etcd, " --etcd"),
            (self.app, " --app"),
            (self.degraded, " --degraded"),
            (self.damage, " --damage"),
            (self.backup, " --backup"),
        ];
        let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        let memory = self.memory_mib.map(|mib| format!(" --memory-mib {mib}")).unwrap_or_default();
        let engine =
            if self.engine.is_empty() { String::new() } else { format!(" --engine {}", self.engine.join(",")) };
        if self.large.is_selected {
            return format!("cargo xtask chaos --seed {seed} {}{memory}{engine}", self.large.flags());
        }
        if self.steady.is_selected {
            let slow = if self.steady.slow_followers { " --slow-followers" } else { "" };
            return format!(
                "cargo xtask chaos --seed {seed} --steady --seconds {}{slow}{flags}{engine}",
                self.steady.seconds
            );
        }
        if let Some(count) = self.corruptions {
            return format!("cargo xtask chaos --seed {seed} --corruptions {count}{engine}");
        }
        format!("cargo xtask chaos --seed {seed} --nodes {}{only}{flags}{memory}{engine}", self.nodes)
    }

    fn program(&self) -> std::io::Result<PathBuf> {
        let name = if self.app {
            "chaos-bank"
        } else if self.large.documents {
            "rocksdb-cluster"
        } else if self.large.inventory {
            "sqlite-cluster"
        } else {
            "d-engine"
        };
        self.program.clone().map_or_else(|| Ok(std::env::current_exe()?.with_file_name(name)), Ok)
    }

    /// The kinds of faults that replace the usual ones, if any.
    fn special_kinds(&self) -> Option<&'static [Kind]> {
        match (self.degraded, self.memory_mib) {
            (true, _) => Some(&schedule::DEGRADED),
            (_, Some(_)) => Some(&schedule::MEMORY),
            _ => self.damage.then_some(&schedule::DAMAGE),
        }
    }

    /// Fails if `--only` names a fault that the rounds do not contain, or if there are too many engines.
    fn check(&self) -> Result<(), String> {
        if self.engine.len() > 1 && self.corruptions.is_none() {
            return Err("only --corruptions and --accidents accept several engines".to_owned());
        }
        let kinds = self.special_kinds().unwrap_or(&schedule::KINDS);
        match self.only.iter().find(|kind| !kinds.contains(kind)) {
            Some(kind) => {
                Err(format!("these flags do not inject {}; see --degraded, --damage and --memory-mib", kind.name()))
            }
            None => Ok(()),
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.accidents.are_selected() || arguments.life.are_selected() {
        return run_accidents(&arguments);
    }
    if let Err(why) = arguments.check() {
        eprintln!("error: {why}");
        return ExitCode::FAILURE;
    }
    if arguments.large.is_selected
        && let Err(error) = tmpfs::enter_namespace()
    {
        eprintln!("error: --large requires a mount namespace for its disks: {error}");
        return ExitCode::FAILURE;
    }
    let directory = match tempfile::Builder::new().prefix("d-engine-chaos-").tempdir() {
        Ok(directory) => directory,
        Err(error) => {
            eprintln!("error: no temporary directory: {error}");
            return ExitCode::FAILURE;
        }
    };
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u64(..1_000_000_000));
    let started = Instant::now();
    let mut report = Report { nodes: arguments.nodes, seed, ..Report::default() };
    let ended = tokio::select! {
        ended = run(&arguments, directory.path(), &mut report) => ended,
        _ = tokio::signal::ctrl_c() => Err("interrupted".to_owned()),
    };
    report.violations.extend(ended.err());
    report.seconds = started.elapsed().as_secs();
    if arguments.json {
        println!("{}", report.json())
    } else {
        print!("{}", report.table())
    }
    if arguments.sabotage {
        let text = report.violations.join("\n");
        let found = match arguments.degraded {
            true => Probe::ALL.iter().all(|probe| text.contains(&probe.violation())),
            false if arguments.app => text.contains(app::BALANCES_DIFFER),
            false => report.is_history_wrong,
        };
        eprintln!(
            "{}",
            if found { "the checks noticed the sabotage" } else { "error: the checks missed the sabotage" }
        );
        return if found { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if report.violations.is_empty() {
        return ExitCode::SUCCESS;
    }
    let directory = directory.keep();
    let text = report.violations.join("\n");
    let _ = fs::write(directory.join("violations.txt"), &text);
    eprintln!("error: {} violations, the first: {}", report.violations.len(), text.lines().next().unwrap_or_default());
    eprintln!("logs, directories and history: {}", directory.display());
    eprintln!("to repeat the faults: {}", arguments.again(seed));
    ExitCode::FAILURE
}

fn run_accidents(arguments: &Arguments) -> ExitCode {
    let passed = arguments.program().and_then(|program| {
        let common = accidents::Common {
            program: &program,
            names_program: arguments.program.is_some(),
            engines: &arguments.engine,
            parallel: arguments.parallel,
            json: arguments.json,
            backup: arguments.backup,
        };
        match arguments.life.are_selected() {
            true => arguments.life.run(&common, arguments.seed, arguments.large.example()),
            false => arguments.accidents.run(&common),
        }
    });
    match passed.inspect_err(|error| eprintln!("error: {error}")) {
        Ok(true) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

async fn run(arguments: &Arguments, directory: &Path, report: &mut Report) -> Result<(), String> {
    let program = arguments.program().map_err(|error| error.to_string())?;
    if arguments.large.is_selected {
        let engine = arguments.engine.first().map(String::as_str);
        return arguments.large.run(&program, engine, arguments.memory_mib, directory, report).await;
    }
    if arguments.steady.is_selected {
        let engine = arguments.engine.first().map(String::as_str);
        return arguments.steady.run(&program, engine, arguments.backup, directory, report).await;
    }
    if let Some(count) = arguments.corruptions {
        let trials = Trials { program: &program, engines: &arguments.engine, directory };
        trials.run(count, arguments.parallel.get(), report).await;
        return Ok(());
    }
    if arguments.damage && arguments.only.is_empty() {
        damage::majority::check(&program, arguments.engine.first(), directory, report).await;
    }
    // The other faults also work on a static binary.
    if let Err(error) = shim::check(&program) {
        eprintln!("warning: fsyncs and name lookups will not be delayed: {error}");
    }
    let mut network = Network::new();
    let mut nodes = Nodes::new(arguments.nodes, &program, directory, Some(&mut network)).await?;
    if arguments.secure {
        nodes.certificates = Some(Certificates::make(&program, directory.join("tls"))?);
    }
    if arguments.etcd {
        nodes.serve_etcd()?;
        // History must also reach a replica through a snapshot.
        nodes.need_snapshots();
    }
    if arguments.app {
        nodes.bank_versions = nodes.ids().into_iter().map(|id| (id, 1)).collect();
        // So must timers, events, sessions and the active version.
        nodes.need_snapshots();
    }
    // Most deployments use seeds.
    nodes.processes.use_seeds(!report.seed.is_multiple_of(5));
    nodes.engine = arguments.engine.first().cloned();
    nodes.memory_mib = arguments.memory_mib;
    if arguments.degraded {
        // An empty node must stay empty until it is replaced.
        nodes.upkeep.push("repair.automatic=false".to_owned());
    }
    // An upgrade makes certain nodes lead, which a node of priority 0 does not do for long enough.
    let priorities = &PRIORITIES[usize::from(arguments.app || arguments.upgrade_from.is_some())..];
    let mut rng = Rng::with_seed(report.seed);
    nodes.priorities = nodes.ids().into_iter().map(|id| (id, priorities[rng.usize(..priorities.len())])).collect();
    let backup = arguments.backup.then(|| Backup::new(&program, directory, report.seed, &mut nodes));
    let caller = nodes.caller();
    let mut cluster = Cluster::new(nodes, network)?;
    let released = arguments.upgrade_from.as_deref();
    let upgrade = released.map(|released| Upgrade::new(released.into(), program.clone(), &mut cluster));
    if let Some(released) = released.filter(|_| !arguments.app) {
        report.commands = versions::check(released, &program, directory).await?;
    }
    cluster.start_all()?;
    cluster.until_served().await?;
    if arguments.etcd {
        let workload = ApiServer::new(cluster.nodes.etcd_addresses())?;
        return rounds(arguments, cluster, workload, upgrade, directory, report).await;
    }
    if arguments.app {
        let workload = Application::new(cluster.nodes.addresses(), &caller)?;
        return rounds(arguments, cluster, workload, upgrade, directory, report).await;
    }
    if arguments.memory_mib.is_some() {
        // Overwritten and deleted values then take memory too.
        let kept = cluster.client.keep_history(Some(Duration::from_secs(600))).await;
        kept.map_err(|error| format!("history cannot be turned on: {error}"))?;
        let workload = Bulk::new(&cluster.nodes.addresses())?;
        return rounds(arguments, cluster, workload, upgrade, directory, report).await;
    }
    if let Some(backup) = &backup {
        backup.until_uploaded(0).await?;
    }
    let mut workload = match arguments.secure {
        true => Native::with_access_control(&mut cluster, &caller).await?,
        false => Native::new(&cluster, caller)?,
    };
    (workload.backup, workload.pause) = (backup, Duration::from_millis(arguments.pause_ms));
    if arguments.degraded {
        let limit = Duration::from_secs(arguments.progress_within);
        cluster.availability = Some(Availability::new(workload.caller.clone(), &cluster.nodes.addresses(), limit));
    }
    rounds(arguments, cluster, workload, upgrade, directory, report).await
}

/// Runs and checks rounds until there are enough of them, or a violation.
async fn rounds<W: Workload>(
    arguments: &Arguments,
    mut cluster: Cluster,
    mut workload: W,
    mut upgrade: Option<Upgrade>,
    directory: &Path,
    report: &mut Report,
) -> Result<(), String> {
    let mut rng = Rng::with_seed(report.seed);
    let has_number = arguments.operations > 0 || arguments.faults > 0 || arguments.sabotage;
    let minutes = arguments.minutes.unwrap_or(if has_number || upgrade.is_some() { 0 } else { 2 });
    // An upgrade spends that time with one released node.
    let (duration, mut mixed_since) = (Duration::from_secs(60 * minutes), None);
    let until = Instant::now() + if upgrade.is_some() { Duration::ZERO } else { duration };
    let least = |report: &Report| report.operations >= arguments.operations && report.fault_count() >= arguments.faults;
    while report.rounds < W::ROUNDS_MIN
        || upgrade.as_ref().is_some_and(|upgrade| !upgrade.is_done())
        || !least(report)
        || Instant::now() < until
    {
        workload.start()?;
        workload.warm_up(&mut cluster).await?;
        let released = upgrade.as_ref().map_or(0, |upgrade| upgrade.released_nodes(&cluster));
        let stays_mixed = released == 1 && mixed_since.get_or_insert_with(Instant::now).elapsed() < duration;
        if arguments.sabotage && arguments.degraded {
            return cluster.sabotage_availability().await;
        } else if arguments.sabotage {
            sabotage(&mut cluster, &workload, directory).await?;
        } else if let Some(upgrade) = upgrade.as_mut().filter(|_| !stays_mixed) {
            upgrade.round(&mut cluster, report).await?;
        } else {
            round(&mut cluster, &mut rng, arguments, report).await?;
        }
        recover(&mut cluster, &mut workload, report).await?;
        workload.check(&cluster, directory, report).await?;
        cluster.compare_digests().await?;
        if report.violations.is_empty() {
            cluster.until_checked().await?;
        }
        cluster.nodes.check_logs()?;
        for (what, complete) in [("checks with equal replicas", true), ("checks with a replica unchecked", false)] {
            report.counts.insert(what.to_owned(), cluster.nodes.logs.passed(complete).len() as u64);
        }
        report.rounds += 1;
        report.resident.push(std::mem::take(&mut cluster.nodes.resident_max));
        if arguments.memory_mib.is_none() && report.resident_mib_max() > RESIDENT_MIB_MAX {
            report.violations.push(format!("a node has {} MiB of resident memory", report.resident_mib_max()));
        }
        report.violations.extend(cluster.nodes.panics());
        if !report.violations.is_empty() {
            return Ok(());
        }
        eprintln!(
            "round {}: {} operations and {} faults so far, recovered after {} ms",
            report.rounds,
            report.operations,
            report.fault_count(),
            report.service_back_ms
        );
    }
    cluster.until_preferred_leads(report).await?;
    cluster.nodes.check_logs()?;
    workload.finish(&mut cluster, report).await
}

/// Injects the faults of one round.
async fn round(cluster: &mut Cluster, rng: &mut Rng, arguments: &Arguments, report: &mut Report) -> Result<(), String> {
    let faults = match arguments.special_kinds() {
        Some(kinds) => schedule::round_of(kinds, rng),
        None => schedule::round(rng, arguments.nodes),
    };
    for fault in faults {
        let is_wanted = arguments.only.is_empty() || arguments.only.contains(&fault.kind);
        if !is_wanted || (arguments.keep_members && fault.kind.changes_members()) {
            continue;
        }
        if arguments.special_kinds().is_some() {
            eprintln!("{:?} {:?}", fault.kind, fault.target);
        }
        let done = cluster.inject(&fault).await.map_err(|why| format!("{fault}: {why}"))?;
        report.count_fault(fault.kind.name(), done);
        cluster.nodes.counts.drain(..).for_each(|what| report.count(&what, 1));
        report.overlaps += u64::from(done && fault.kind.is_overlap());
        cluster.availability.iter().for_each(|availability| availability.report(report));
    }
    Ok(())
}

/// Reverts all faults and stops the clients.
async fn recover(cluster: &mut Cluster, workload: &mut impl Workload, report: &mut Report) -> Result<(), String> {
    let back = cluster.until_served().await?;
    report.service_back_ms = u64::try_from(back.as_millis()).unwrap_or(u64::MAX);
    report.service_back_ms_max = report.service_back_ms_max.max(report.service_back_ms);
    workload.stop().await?;
    // By then an operation of unknown outcome has been applied or never will be, so that it does not disturb the next round.
    sleep(REQUEST_TIMEOUT + Duration::from_millis(500)).await;
    Ok(())
}

/// Restores the directories of all nodes as they were a few seconds before.
async fn sabotage(cluster: &mut Cluster, workload: &impl Workload, directory: &Path) -> Result<(), String> {
    let copies = directory.join("copies");
    for restore in [false, true] {
        let before = workload.operations();
        let started = Instant::now();
        while workload.operations() < before + 2_000 && started.elapsed() < WATCH_TIMEOUT {
            sleep(Duration::from_millis(20)).await;
        }
        cluster.copy_directories(&copies, restore)?;
    }
    sleep(Duration::from_secs(2)).await;
    Ok(())
}
