//! Counts the cost of each operation, and fails if it exceeds the committed baseline.
//!
//! Unlike times, counts do not depend on how busy the machine is, so that any machine can check them. Allocations are counted in
//! this process. strace counts the system calls of two runs with different numbers of operations, and their difference excludes
//! initialization.
#![allow(clippy::print_stdout, reason = "the figures")]

mod counts;
mod figures;
mod leader;
mod works;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use figures::{Figures, Verdict};
use works::{WORKS, Work};

/// Why counting failed.
pub(crate) type Error = Box<dyn std::error::Error>;

/// Counts what operations cost.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Counts allocations and system calls of each operation and compares them with the committed figures
    Check {
        /// The committed figures
        #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/figures.json"))]
        figures: PathBuf,
        /// Writes the figures instead of comparing
        #[arg(long)]
        update: bool,
    },
    /// Repeats one operation, for strace
    Do {
        /// Its name
        work: String,
        /// How many times
        times: u64,
    },
}

fn main() -> ExitCode {
    let done = match Arguments::parse().task {
        Task::Check { figures, update } => Figures::read(&figures).and_then(|committed| {
            if committed.is_empty() && !update {
                return Err(format!("{} has no figures; to count them: --update", figures.display()).into());
            }
            let found = counts::allocations_and_system_calls()?;
            conclude(&committed, &found, &figures, update)
        }),
        Task::Do { work, times } => find(&work).and_then(|work| counts::repeat(work, times)).map(|()| true),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            println!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn find(name: &str) -> Result<&'static Work, Error> {
    WORKS.iter().find(|work| work.name == name).ok_or_else(|| format!("there is no operation `{name}`").into())
}

/// Prints the counts with the committed figures. Returns whether none is worse.
fn conclude(committed: &Figures, found: &Figures, file: &std::path::Path, update: bool) -> Result<bool, Error> {
    let verdicts = committed.judge(found);
    print!("{}", figures::table(&verdicts));
    if update {
        found.write(file)?;
        println!("written to {}", file.display());
        return Ok(true);
    }
    let worse = verdicts.iter().filter(|line| line.verdict.is_failure()).count();
    if worse > 0 {
        println!("{worse} figures are worse than committed; if the change is worth it: `--update`, and say why");
    } else if verdicts.iter().any(|line| line.verdict == Verdict::Better) {
        println!("better than committed: `--update` keeps it");
    }
    Ok(worse == 0)
}
