//! `cargo xtask bench`: every benchmark in the same way. Checks that the machine is idle, builds, measures in a directory that is
//! removed at the end, and reports the figures with their targets.
//!
//! Programs and criterion's benchmarks measure; this task builds and runs them and reads their JSON. What cannot be built or run
//! becomes a line `skipped: … : why`.

pub(crate) mod cluster;
mod figures;
pub(crate) mod gate;
pub(crate) mod kv;
mod machine;
pub(crate) mod peers;
mod report;
pub(crate) mod scale;
mod storage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::{Failed, cargo_command, libclang, process, root, target};
use machine::Machine;
use report::Report;
pub(crate) use storage::storage;

const ROCKSDB: &str = "d-engine-rocksdb";

/// Begins the name of each directory for measuring; the id of the process follows.
const SCRATCH: &str = "d-engine-bench-";

/// Free space that a benchmark needs.
const SPACE_BYTES: u64 = 8 << 30;
const BUILD_LIMIT: Duration = Duration::from_secs(40 * 60);
const RUN_LIMIT: Duration = Duration::from_secs(20 * 60);

/// Options of every benchmark with a report.
#[derive(clap::Args)]
pub(crate) struct Measured {
    /// Prints JSON instead of tables
    #[arg(long)]
    json: bool,
    /// Also writes the report to this file: tables as Markdown, or a page with plots as HTML where there are plots
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Measures in this directory, whose disk matters; by default in the target directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Measures although the machine is busy, which the report then shows
    #[arg(long)]
    force: bool,
}

/// Runs a benchmark and reports its figures. `name` is its subcommand.
fn measure<B>(
    name: &str,
    options: &Measured,
    space_bytes: u64,
    build: impl FnOnce(&Places) -> Result<B, Failed>,
    measure: impl FnOnce(&Places, B) -> Result<Report, Failed>,
) -> Result<(), Failed> {
    let places = Places::new(name, options.dir.as_deref())?;
    let (mut machine, built) = when_idle(&places.scratch, space_bytes, options.force, || build(&places))?;
    let report = measure(&places, built)?;
    machine.measure_syncs_again(&places.scratch);
    Ok(report.publish(&machine, options)?)
}

/// Builds, and checks before and after that the machine is idle: before, so that nothing is built in vain; after, because only
/// then is a busy processor not the build's.
fn when_idle<T>(
    dir: &Path,
    space_bytes: u64,
    force: bool,
    build: impl FnOnce() -> Result<T, Failed>,
) -> Result<(Machine, T), Failed> {
    let mut machine = Machine::inspect(dir)?;
    machine.check_directory(space_bytes)?;
    allow_busy(machine.check_processors(), force)?;
    let built = build()?;
    let (processors, disk) = (machine.check_processors(), machine.check_disk(dir));
    allow_busy(processors.and(disk), force)?;
    Ok((machine, built))
}

fn allow_busy(idle: Result<(), String>, force: bool) -> Result<(), String> {
    match idle {
        Err(why) if force => {
            eprintln!("{why}; measuring all the same (--force)");
            Ok(())
        }
        Err(why) => Err(format!("{why}; figures would mean nothing. Wait, or measure all the same with --force")),
        Ok(()) => Ok(()),
    }
}

/// The directories of one benchmark.
struct Places {
    /// For everything that is written to be measured; removed when this is dropped.
    scratch: PathBuf,
    /// For the output of builds and programs, and criterion's results.
    logs: PathBuf,
    /// Cargo's target directory.
    target: PathBuf,
}

impl Places {
    fn new(name: &str, dir: Option<&Path>) -> Result<Self, String> {
        let target = target()?;
        // Absolute, because programs run in the root of the workspace.
        let parent =
            std::path::absolute(dir.unwrap_or(&target)).map_err(|error| format!("no current directory: {error}"))?;
        remove_leftovers(&parent);
        let scratch = parent.join(format!("{SCRATCH}{}", std::process::id()));
        let places = Self { scratch, logs: target.join(format!("bench-{name}")), target };
        // The logs of an earlier run may hold results of criterion.
        let _ = fs::remove_dir_all(&places.logs);
        for dir in [&places.scratch, &places.logs] {
            fs::create_dir_all(dir).map_err(|error| format!("could not create {}: {error}", dir.display()))?;
        }
        Ok(places)
    }

    /// Builds `what` with a command of cargo; its output goes to a log called after `log`.
    fn build(&self, what: &str, log: &str, command: &mut Command) -> Result<(), String> {
        self.run(&format!("building {what}"), &format!("build-{log}"), BUILD_LIMIT, command, |_| {})
    }

    /// Runs a command in the workspace. Its output goes to the log `log` and, line by line, to `read`.
    fn run(
        &self,
        title: &str,
        log: &str,
        limit: Duration,
        command: &mut Command,
        mut read: impl FnMut(&str),
    ) -> Result<(), String> {
        eprintln!("… {title}");
        let log = self.logs.join(format!("{log}.log"));
        let mut error = None;
        let ended = process::run(command.current_dir(root()), &log, limit, |line| {
            if line.starts_with("error") {
                error.get_or_insert_with(|| line.to_owned());
            }
            read(line);
            None
        });
        let cause = error.map_or(String::new(), |error| format!("{error}; "));
        let program = Path::new(command.get_program()).file_name().unwrap_or_default().display();
        ended.map_err(|end| format!("{cause}{program} {end}; {}", log.display()))
    }

    /// Runs a program that prints its figures as one line of JSON. Its other lines are its progress.
    fn json_of(&self, title: &str, log: &str, limit: Duration, command: &mut Command) -> Result<Value, String> {
        let mut found = None;
        self.run(&format!("measuring: {title}"), log, limit, command, |line| {
            if line.starts_with('{') {
                found = serde_json::from_str(line).ok();
            } else {
                eprintln!("… {line}");
            }
        })?;
        found.ok_or_else(|| format!("{title}: no figures; {}", self.logs.join(format!("{log}.log")).display()))
    }
}

impl Drop for Places {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.scratch) {
            eprintln!("could not remove {}: {error}", self.scratch.display());
        }
    }
}

fn cargo(arguments: &[&str]) -> Command {
    let mut command = cargo_command();
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Cargo for a package; the build of RocksDB needs the path of libclang.
fn cargo_for(package: &str, arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    if package == ROCKSDB {
        command.envs(libclang::environment());
    }
    command
}

/// Removes the directories of killed processes.
fn remove_leftovers(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let process = name.to_str().and_then(|name| name.strip_prefix(SCRATCH)?.parse::<u32>().ok());
        let runs = |process: u32| !Path::new("/proc/self").exists() || Path::new(&format!("/proc/{process}")).exists();
        if process.is_some_and(|process| !runs(process)) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
