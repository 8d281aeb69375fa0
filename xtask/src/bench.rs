//! `cargo xtask bench`: builds a benchmark, checks that the machine is idle, and runs it. Each benchmark prints its own results.

mod machine;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::package::empty;
use crate::{Failed, cargo_command, libclang, root, run, target};

#[derive(clap::Subcommand)]
pub(crate) enum Benchmark {
    /// The logs and key-value stores of the backends; RocksDB is included if it can be built
    Storage(Options),
    /// The key-value state machine on each backend: applying, reads, watches, leases, snapshots
    Kv(Options),
    /// Three nodes under load, called in process
    Embedded(Options),
    /// Three nodes under load, called through a client
    Grpc(Options),
    /// Latency on slow networks and disks, compared with etcd and with the physical limit
    Conditions(Options),
    /// Every backend and etcd under the same work: CPU time, latency, memory and disk
    Backends(Options),
    /// Transactions, leases, locks, watches and access control, compared with etcd
    Features(Options),
    /// The outage of a move from etcd by snapshot and restore
    Migration(Options),
    /// How cost grows: every request at 100,000 and 1 million keys, and latency during bulk work
    Growth(Options),
    /// One node with more data than memory, on redb or RocksDB: loading, throughput and recovery from kill -9
    Large(Options),
    /// One node on each backend: a restart after kill -9, compared with a clean restart
    Restart(Options),
    /// A state machine with its own database: throughput, disk space, purges, a new member, a restart and a shutdown
    OwnState(Options),
    /// Three nodes compared with etcd, or with hiqlite (`--sqlite leader`)
    Peers(Options),
    /// Consensus compared with openraft
    Consensus(Options),
    /// Compares the allocations and system calls on hot paths with the committed baseline; works on a busy machine
    Gate {
        /// Records the counts as the new baseline
        #[arg(long)]
        update: bool,
    },
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Stores the data below this directory, whose disk is measured; the default is the target directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Runs even if the machine is busy
    #[arg(long)]
    force: bool,
    /// Passed to the benchmark, as in `--clients 1,100`; `-- --help` lists its flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn bench(benchmark: &Benchmark) -> Result<(), Failed> {
    match benchmark {
        Benchmark::Storage(options) => measure(&storage("backends"), options),
        Benchmark::Kv(options) => measure(&storage("machine"), options),
        Benchmark::Embedded(options) => measure(&Program::Cluster("embedded"), options),
        Benchmark::Grpc(options) => measure(&Program::Cluster("grpc"), options),
        Benchmark::Conditions(options) => measure(&Program::Cluster("conditions"), options),
        Benchmark::Backends(options) => measure(&Program::Cluster("backends"), options),
        Benchmark::Features(options) => measure(&Program::Cluster("features"), options),
        Benchmark::Migration(options) => measure(&Program::Script("migration.sh"), options),
        Benchmark::Growth(options) => measure(&Program::Cluster("growth"), options),
        Benchmark::Large(options) => measure(&Program::Cluster("large"), options),
        Benchmark::Restart(options) => measure(&Program::Cluster("restart"), options),
        Benchmark::OwnState(options) => measure(&Program::Cluster("own-state"), options),
        Benchmark::Peers(options) => measure(&Program::Peers("cluster"), options),
        Benchmark::Consensus(options) => measure(&Program::Peers("consensus"), options),
        Benchmark::Gate { update } => run(
            "the gate",
            cargo(&target()?, "run --quiet --locked -p gate -- check").args(update.then_some("--update")),
        ),
    }
}

fn storage(benchmark: &'static str) -> Program {
    let package = if includes_rocksdb() { "storage-bench --features=rocksdb" } else { "storage-bench" };
    Program::Criterion(package, benchmark)
}

/// Returns whether RocksDB can be built, and warns if not.
fn includes_rocksdb() -> bool {
    let is_ready = libclang::is_ready();
    if !is_ready {
        eprintln!("skipping RocksDB, which requires a C++ compiler and libclang; run .ci/install rocksdb");
    }
    is_ready
}

fn measure(program: &Program, options: &Options) -> Result<(), Failed> {
    let target = target()?;
    // The path must be absolute, because cargo runs each benchmark in the directory of its package.
    let scratch = std::path::absolute(options.dir.as_ref().unwrap_or(&target).join("d-engine-bench-scratch"))
        .map_err(|error| format!("could not resolve --dir: {error}"))?;
    // An interrupted run may have left data here.
    empty(&scratch)?;
    let result = measure_in(&scratch, &target, program, options);
    if let Err(error) = fs::remove_dir_all(&scratch) {
        eprintln!("could not remove {}: {error}", scratch.display());
    }
    result
}

fn measure_in(scratch: &Path, target: &Path, program: &Program, options: &Options) -> Result<(), Failed> {
    machine::check_directory(scratch)?;
    let on_sqlite = options.arguments.iter().any(|argument| argument.starts_with("--sqlite"));
    run("the build of the benchmark", &mut program.build(target, on_sqlite))?;
    if matches!(program, Program::Peers(_)) && on_sqlite {
        let build = "build --release --locked --manifest-path=benches/peers/hiqlite/Cargo.toml";
        run("the build of hiqlite", &mut cargo(target, build))?;
    }
    if let Err(why) = machine::check_idle(scratch) {
        if !options.force && !options.arguments.iter().any(|argument| argument == "--help") {
            return Err(format!("{why}; wait until it is idle, or use --force").into());
        }
        eprintln!("warning: {why}");
    }
    let mut command = program.run(target, scratch);
    machine::watch_steal(|| run("the benchmark", command.args(&options.arguments).stdin(Stdio::null())))
}

enum Program {
    /// A subcommand of `benches/cluster`.
    Cluster(&'static str),
    /// A subcommand of `benches/peers`.
    Peers(&'static str),
    /// A script in `xtask/src/bench`, whose first arguments are the binary and a directory.
    Script(&'static str),
    /// A package, with any flags for cargo, and one of its benchmarks.
    Criterion(&'static str, &'static str),
}

impl Program {
    fn build(&self, target: &Path, on_sqlite: bool) -> Command {
        match self {
            Self::Cluster("own-state") if on_sqlite => {
                cargo(target, "build --release --locked -p cluster-bench -p sqlite-cluster")
            }
            Self::Cluster("backends" | "growth") if includes_rocksdb() => cargo(
                target,
                "build --release --locked -p cluster-bench -p d-engine-cli --features=d-engine-cli/rocksdb",
            ),
            Self::Cluster("own-state") => cargo(target, "build --release --locked -p cluster-bench -p rocksdb-cluster"),
            // Some of its subcommands start the d-engine binary.
            Self::Cluster(_) | Self::Script(_) => {
                cargo(target, "build --release --locked -p cluster-bench -p d-engine-cli")
            }
            Self::Peers(_) => cargo(target, "build --release --locked --manifest-path=benches/peers/Cargo.toml"),
            Self::Criterion(package, name) => {
                cargo(target, &format!("bench --locked -p {package} --bench={name} --no-run"))
            }
        }
    }

    fn run(&self, target: &Path, scratch: &Path) -> Command {
        let (program, subcommand) = match self {
            Self::Cluster(subcommand) => ("cluster-bench", subcommand),
            Self::Peers(subcommand) => ("d-engine-peers", subcommand),
            Self::Script(name) => {
                let mut command = Command::new(root().join("xtask/src/bench").join(name));
                command.arg(target.join("release/d-engine")).arg(scratch).env("PATH", crate::etcd::path());
                return command;
            }
            Self::Criterion(package, name) => {
                let mut command = cargo(target, &format!("bench --locked -p {package} --bench={name} -- --noplot"));
                command.env("D_ENGINE_BENCH_DIR", scratch);
                return command;
            }
        };
        let mut command = Command::new(target.join("release").join(program));
        command.args([subcommand, "--dir"]).arg(scratch);
        // The comparisons find etcd in the path.
        command.env("PATH", crate::etcd::path());
        command
    }
}

fn cargo(target: &Path, line: &str) -> Command {
    let mut command = cargo_command();
    command.args(line.split(' ')).current_dir(root()).env("CARGO_TARGET_DIR", target).envs(libclang::environment());
    command
}
