//! Development commands of d-engine: `cargo verify` and `cargo xtask`.
//!
//! `verify` checks the source tree and never writes to it; `fix` and `codegen` change it.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool talks on its standard streams")]

/// Arguments of cargo that select every member that builds without RocksDB, except continuous backup and PostgreSQL, which have lanes. It is a
/// macro so that `concat!` accepts it.
macro_rules! without_rocksdb {
    () => {
        " --workspace --exclude=d-engine-rocksdb --exclude=mixed-cluster --exclude=rocksdb-cluster \
         --exclude=d-engine-backup --exclude=postgres-cluster "
    };
}

mod adaptor_mutants;
mod bench;
mod book;
mod checkout;
mod clients;
mod codegen;
mod dist;
mod documented;
mod etcd;
mod features;
mod fuzz;
mod interop;
mod libclang;
mod macos;
mod msrv;
mod package;
mod process;
mod rocksdb;
mod semver;
mod tests_log;
mod toolchain;
mod upgrade;
mod verify;
mod windows;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(about = "Development commands of d-engine")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Runs the checks of one or more lanes; the last line is `N passed, N failed, N skipped`
    Verify(verify::Arguments),
    /// Formats the code and applies clippy's fixes
    Fix,
    /// Generates the gRPC code of d-engine-net from `proto/`
    Codegen {
        /// Writes nothing, and fails if the committed code is out of date
        #[arg(long)]
        check: bool,
    },
    #[command(disable_help_flag = true)]
    /// Simulates clusters under faults from seeds, as in `simulate --seeds 100000` or `simulate --seed 7 --trace`
    Simulate(Forwarded),
    /// Runs the fuzz targets with libFuzzer; needs a C++ compiler, but neither nightly Rust nor cargo-fuzz
    Fuzz {
        /// Only this target
        target: Option<String>,
        /// Seconds for each target
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Seed of the random inputs; without it every run tries others
        #[arg(long)]
        seed: Option<u32>,
    },
    /// Lints d-engine with fewer features than the default
    Features,
    /// Checks the licences, bans and sources of the dependencies with cargo-deny
    Deny,
    /// Type-checks all targets for macOS
    Macos,
    /// Type-checks the product with its minimum Rust version
    Msrv,
    /// Builds for Windows, and runs the README's programs, the laws and a cluster under Wine
    Windows {
        /// Arguments of `cargo test`, such as a filter
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Installs the packages of the clients and etcd's test suites below the target directory; `.ci/install clients` calls it
    #[command(hide = true)]
    InstallClients,
    /// Checks the client in Python against the debug build of the binary
    Python(Client),
    /// Checks the client in TypeScript for Node.js, as `python` does
    Node(Client),
    /// Checks the client in Go, as `python` does
    Go(Client),
    /// Runs the test suites of etcd's clients against the debug build of the binary and against etcd
    Etcd(etcd::Arguments),
    /// Sends the same random requests, including malformed ones, to the debug build of the binary and to etcd
    EtcdDifferential(etcd::differential::Arguments),
    /// Runs two Kubernetes API servers and a controller manager on the debug build of the binary, and kills its leader
    Kubernetes(interop::Arguments),
    /// Runs PostgreSQL under Patroni on the debug build of the binary, and kills its leader and the primary
    Patroni(interop::Arguments),
    /// Checks the pages of docs/: their links, and that the debug build of the binary prints what they show
    Book {
        /// Writes what it prints now into the pages
        #[arg(long)]
        update: bool,
        /// Builds the pages with mdBook instead
        #[arg(long, conflicts_with = "update")]
        html: bool,
    },
    #[command(disable_help_flag = true)]
    /// Searches every state that a small cluster can reach, as in `explore` or `explore --crashes 1 --messages 2`
    Explore(Forwarded),
    #[command(disable_help_flag = true)]
    /// Breaks the rules of Raft one at a time and shows that the simulation notices
    Mutants(Forwarded),
    /// Mutates storage adaptors with cargo-mutants, and lists the mutants that pass every law
    AdaptorMutants(adaptor_mutants::Arguments),
    /// Breaks each rule for servers in the PostgreSQL example, and checks that its law fails
    PostgresMutants(adaptor_mutants::postgres::Arguments),
    #[command(disable_help_flag = true)]
    /// Runs nodes as processes under random faults and checks every response, as in `chaos --minutes 30 --nodes 5`
    Chaos(Forwarded),
    #[command(disable_help_flag = true)]
    /// Upgrades a cluster of the last release node by node to the debug build of the binary and back, under load, and checks every response
    Upgrade(Forwarded),
    /// Builds the last release's manual, examples and template against today's crates, after applying the upgrade steps
    Documented,
    /// Lists the breaks of the last release's public API with cargo-semver-checks; each needs a step in the changelog
    Semver {
        /// Only these crates
        crates: Vec<String>,
    },
    /// Creates the packages of every library and the binary, builds them, and runs the README's program on them
    Package(package::Arguments),
    /// Builds the release artefacts: a static binary in an archive, and a Debian package
    Dist(dist::Arguments),
    #[command(disable_help_flag = true)]
    /// Sends bad traffic to three local nodes and measures what a well-behaved client observes, as in `bad-traffic --only slow`
    BadTraffic(Forwarded),
    /// Runs benchmarks; requires an idle machine
    #[command(subcommand)]
    Bench(bench::Benchmark),
}

#[derive(clap::Args)]
struct Forwarded {
    /// Passed to the program; --help lists its flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(clap::Args)]
struct Client {
    /// Installs the client's packages below the target directory first
    #[arg(long)]
    install: bool,
}

fn main() -> ExitCode {
    match run_task() {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failed::Reported) => ExitCode::FAILURE,
        Err(Failed::Because(why)) => {
            eprintln!("error: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run_task() -> Result<(), Failed> {
    checkout::check()?;
    match Arguments::parse().task {
        Task::Verify(arguments) => verify::verify(&arguments),
        Task::Fix => fix(),
        Task::Codegen { check } => codegen::codegen(check).map_err(Failed::Because),
        Task::Simulate(Forwarded { arguments }) => raft_example("simulate", &["--release"], &arguments),
        Task::Fuzz { target, seconds, seed } => fuzz::fuzz(target.as_deref(), seconds, seed),
        Task::Features => features::check(),
        Task::Deny => deny(),
        Task::Macos => macos::check(),
        Task::Msrv => msrv::check(),
        Task::Windows { arguments } => windows::test(&arguments),
        Task::InstallClients => install_clients(),
        Task::Python(Client { install }) => clients::PYTHON.check(install),
        Task::Node(Client { install }) => clients::NODE.check(install),
        Task::Go(Client { install }) => clients::GO.check(install),
        Task::Etcd(arguments) => etcd::check(&arguments),
        Task::EtcdDifferential(arguments) => etcd::differential::check(&arguments),
        Task::Kubernetes(arguments) => interop::kubernetes(&arguments),
        Task::Patroni(arguments) => interop::patroni(&arguments),
        Task::Book { html: true, .. } => book::build(),
        Task::Book { update, .. } => book::check(update),
        Task::Explore(Forwarded { arguments }) => raft_example("explore", &["--release"], &arguments),
        // With debug assertions, which notice some breaches before they do harm.
        Task::Mutants(Forwarded { arguments }) => raft_example("mutants", &[], &arguments),
        Task::AdaptorMutants(arguments) => adaptor_mutants::check(&arguments),
        Task::PostgresMutants(arguments) => adaptor_mutants::postgres::check(&arguments),
        Task::Package(arguments) => package::package(&arguments),
        Task::Dist(arguments) => dist::dist(&arguments),
        Task::Upgrade(Forwarded { arguments }) => upgrade::upgrade(&arguments),
        Task::Documented => documented::check(),
        Task::Semver { crates } => semver::check(&crates),
        Task::Chaos(Forwarded { arguments }) => chaos("chaos", &arguments),
        Task::BadTraffic(Forwarded { arguments }) => bad_traffic(arguments),
        Task::Bench(benchmark) => bench::bench(&benchmark),
    }
}

/// Why a task failed.
enum Failed {
    /// The task has printed why; nothing may follow its last line.
    Reported,
    /// To be printed.
    Because(String),
}

impl From<String> for Failed {
    fn from(why: String) -> Self {
        Self::Because(why)
    }
}

fn install_clients() -> Result<(), Failed> {
    [clients::PYTHON, clients::NODE, clients::GO].iter().try_for_each(clients::Client::install)?;
    interop::install()?;
    Ok(etcd::install()?)
}

fn fix() -> Result<(), Failed> {
    let clippy = concat!("clippy --fix --all-targets --allow-dirty --allow-staged", without_rocksdb!());
    cargo(&clippy.split_whitespace().collect::<Vec<_>>())?;
    cargo(&["fmt", "--all"])
}

fn deny() -> Result<(), Failed> {
    let program =
        installed("cargo-deny").ok_or_else(|| "cargo-deny is not installed; run .ci/install packages".to_owned())?;
    run(
        "cargo-deny",
        Command::new(program).args(["--locked", "check", "licenses", "bans", "sources"]).current_dir(root()),
    )
}

/// Runs an example of d-engine-raft, built with the feature that can break rules; no product has it.
fn raft_example(example: &str, profile: &[&str], arguments: &[String]) -> Result<(), Failed> {
    let built = ["--quiet", "-p", "d-engine-raft", "--example", example, "--features", "mutants"];
    cargo(&["build"].iter().chain(profile).chain(&built).copied().collect::<Vec<_>>())?;
    let run = ["run"].iter().chain(profile).chain(&built).chain(&["--"]).copied();
    let run: Vec<_> = run.chain(arguments.iter().map(String::as_str)).collect();
    // The example has printed its findings, or what is wrong with its arguments.
    cargo(&run).map_err(|_| Failed::Reported)
}

/// Measures a release build, unless the arguments name a program. Unoptimised HTTP/2 code would saturate a small machine.
fn bad_traffic(mut arguments: Vec<String>) -> Result<(), Failed> {
    if !arguments.iter().any(|argument| matches!(argument.split('=').next(), Some("--program" | "--help" | "-h"))) {
        cargo(&["build", "--release", "--locked", "-p", "d-engine-cli", "--bin", "d-engine"])?;
        arguments.push(format!("--program={}", target()?.join("release/d-engine").display()));
    }
    chaos("bad-traffic", &arguments)
}

/// Runs a program of the crate d-engine-chaos with debug builds, whose assertions are on. It expects the binary in its own
/// directory.
fn chaos(program: &str, arguments: &[String]) -> Result<(), Failed> {
    // `--examples` makes cargo enable the features of `unify-features`, and so reuse the build of `cargo test`.
    let packages = ["-p", "unify-features", "-p", "d-engine-cli", "-p", "d-engine-chaos"];
    let mut build = cargo_command();
    build.args(["build", "--quiet", "--lib", "--bins", "--examples"]).args(packages).current_dir(root());
    if arguments.iter().any(|argument| argument == "--backup") {
        build.arg("--features=d-engine-cli/backup");
    }
    if arguments.iter().any(|argument| argument.split(['=', ',', '+']).any(|word| word == "rocksdb")) {
        build.arg("--features=d-engine-cli/rocksdb").envs(libclang::environment());
    }
    if arguments.iter().any(|argument| argument == "--documents") {
        build.args(["-p", "rocksdb-cluster"]).envs(libclang::environment());
    }
    if arguments.iter().any(|argument| argument == "--inventory") {
        build.args(["-p", "sqlite-cluster"]);
    }
    run("cargo build", build.stdin(Stdio::null()))?;
    let because = |error: std::io::Error| Failed::Because(format!("could not start {program}: {error}"));
    // Cargo puts both programs into this one's directory.
    let path = std::env::current_exe().map_err(because)?.with_file_name(program);
    let status = Command::new(path).args(arguments).stdin(Stdio::null()).status().map_err(because)?;
    // It has printed its findings.
    if status.success() { Ok(()) } else { Err(Failed::Reported) }
}

/// Runs cargo at the workspace's root; its output goes to this process's streams.
fn cargo(arguments: &[&str]) -> Result<(), Failed> {
    let mut command = cargo_command();
    run(&format!("cargo {}", arguments.join(" ")), command.args(arguments).current_dir(root()).stdin(Stdio::null()))
}

/// Runs a program, which errors call `title`; its output goes to this process's streams.
fn run(title: &str, command: &mut Command) -> Result<(), Failed> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failed::Because(format!("{title} ended with {status}"))),
        Err(error) => Err(Failed::Because(format!("could not start {title}: {error}"))),
    }
}

/// Finds a tool that `.ci/install` has put below the target directory, or that is in PATH.
fn installed(tool: &str) -> Option<PathBuf> {
    let candidates = [target().ok()?.join(tool).join("bin").join(tool), PathBuf::from(tool)];
    candidates.into_iter().find(|program| process::succeeds(Command::new(program).arg("--version")))
}

/// Cargo's target directory, in which this program lies.
fn target() -> Result<PathBuf, String> {
    let program = std::env::current_exe().map_err(|error| format!("could not find this program: {error}"))?;
    // This program is TARGET/PROFILE/xtask.
    Ok(program.ancestors().nth(2).unwrap_or(root()).to_path_buf())
}

/// A cargo command that links the prebuilt RocksDB, if any, and lacks the variables that `cargo run` has set for this program.
///
/// The build script of ring depends on them. With them, ring and every crate above it would be compiled again after `cargo test`.
fn cargo_command() -> Command {
    let mut command = Command::new(cargo_path());
    command.envs(rocksdb::prebuilt().map(|directory| ("ROCKSDB_LIB_DIR", directory)));
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// The cargo that runs this process, or the one in PATH.
fn cargo_path() -> PathBuf {
    std::env::var_os("CARGO").map_or_else(|| "cargo".into(), PathBuf::from)
}

/// Root of the workspace.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a directory of the workspace")
}
