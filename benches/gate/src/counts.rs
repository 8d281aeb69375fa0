//! Counts the allocations and system calls of each operation.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::Error;
use crate::figures::Figures;
use crate::works::{WORKS, Work};

/// Calls before the counted ones, in which buffers grow to their final size.
const WARM_UP: u64 = 150;
/// Calls that are counted.
const COUNTED: u64 = 200;

/// Does `work` a number of times, after a warm-up.
pub(crate) fn repeat(work: &Work, times: u64) -> Result<(), Error> {
    let dir = tempfile::tempdir()?;
    let mut call = (work.ready)(dir.path())?;
    for _ in 0..WARM_UP + times {
        call()?;
    }
    Ok(())
}

/// Allocations of each operation, and its system calls if strace is installed.
pub(crate) fn allocations_and_system_calls() -> Result<Figures, Error> {
    let has_strace = Command::new("strace").arg("--version").output().is_ok_and(|output| output.status.success());
    if !has_strace {
        println!("skipped: system calls: strace is missing; to get it on Debian: apt-get install strace");
    }
    let mut figures = Figures::default();
    for work in WORKS {
        let dir = tempfile::tempdir()?;
        let mut call = (work.ready)(dir.path())?;
        for _ in 0..WARM_UP {
            call()?;
        }
        let mut done = Ok(());
        let counted = allocation_counter::measure(|| {
            done = (0..COUNTED).try_for_each(|_| call());
        });
        done?;
        let each = |count: u64| count as f64 / (COUNTED * work.operations) as f64;
        figures.add(work.name, "allocations", each(counted.count_total));
        figures.add(work.name, "allocated bytes", each(counted.bytes_total));
        if has_strace {
            for (name, count) in system_calls_per_operation(work)? {
                figures.add(work.name, &format!("system call {name}"), count);
            }
        }
    }
    Ok(figures)
}

/// The counts of one operation: the difference of two runs with different numbers of calls.
fn system_calls_per_operation(work: &Work) -> Result<BTreeMap<String, f64>, Error> {
    let dir = tempfile::tempdir()?;
    let (few, many) = (system_calls(work, 0, dir.path())?, system_calls(work, COUNTED, dir.path())?);
    let each = |(name, many): (String, u64)| {
        let more = many.saturating_sub(few.get(&name).copied().unwrap_or_default());
        (name, more as f64 / (COUNTED * work.operations) as f64)
    };
    // Fewer than one call in twenty is noise, such as a contended lock.
    Ok(many.into_iter().map(each).filter(|(_, count)| *count * work.operations as f64 > 0.05).collect())
}

/// System calls of the thread that does the work, by name. Those of memory do not count: allocations cause them.
fn system_calls(work: &Work, times: u64, dir: &Path) -> Result<BTreeMap<String, u64>, Error> {
    const OF_MEMORY: [&str; 6] = ["brk", "mmap", "munmap", "mremap", "madvise", "mprotect"];
    let summary = dir.join("strace");
    let mut strace = Command::new("strace");
    strace.args(["-c", "-U", "calls,name", "-o"]).arg(&summary).arg(std::env::current_exe()?);
    let output = strace.args(["do", work.name, &times.to_string()]).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let printed = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{} under strace: {}: {}", work.name, output.status, printed.trim()).into());
    }
    let text = std::fs::read_to_string(&summary)?;
    let line = |line: &str| {
        let mut words = line.split_whitespace();
        let count = words.next()?.parse().ok()?;
        Some((words.next()?.to_owned(), count))
    };
    let counts: BTreeMap<String, u64> = text.lines().filter_map(line).collect();
    if counts.is_empty() {
        return Err(format!("strace counted nothing:\n{text}").into());
    }
    Ok(counts.into_iter().filter(|(name, _)| name != "total" && !OF_MEMORY.contains(&name.as_str())).collect())
}
