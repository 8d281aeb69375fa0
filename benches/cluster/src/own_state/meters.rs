//! Measures a node from outside: its data directory, and the bytes in its system calls.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use three_nodes::Result;

/// Allocated bytes. A file with several links counts once, for the first of these parts.
pub(super) struct Disk {
    pub(super) database: u64,
    pub(super) log: u64,
    pub(super) rest: u64,
}

impl Disk {
    pub(super) fn of(data: &Path) -> Self {
        let seen = &mut HashSet::new();
        let database = allocated(&data.join("state"), seen);
        let log = allocated(&data.join("log"), seen);
        Self { database, log, rest: allocated(data, seen) }
    }

    pub(super) fn total(&self) -> u64 {
        self.database + self.log + self.rest
    }
}

/// Skips the inodes in `seen`, and the files that are removed meanwhile.
fn allocated(path: &Path, seen: &mut HashSet<u64>) -> u64 {
    let Some(found) = fs::metadata(path).ok().filter(|found| seen.insert(found.ino())) else { return 0 };
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    found.blocks() * 512 + entries.map(|entry| allocated(&entry.path(), seen)).sum::<u64>()
}

/// The number of the example's database, which rises whenever it installs a snapshot.
pub(super) fn generation(data: &Path) -> Result<u64> {
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.trim_start_matches("d-engine.gen-").parse().ok();
    fs::read_dir(data.join("state"))?
        .flatten()
        .filter_map(number)
        .max()
        .ok_or_else(|| "the node has no database".into())
}

/// The bytes of a process's `read` and `write` calls, cached or not. Linux does not count `recv` and `send`.
pub(super) struct Traffic {
    /// Without RocksDB's flushes and compactions, like `written`.
    pub(super) read: u64,
    pub(super) written: u64,
    pub(super) written_by_rocksdb: u64,
}

impl Traffic {
    pub(super) fn of(pid: u32) -> Result<Self> {
        let process = Path::new("/proc").join(pid.to_string());
        let [read, written] = counters(&process)?;
        let mut traffic = Self { read, written, written_by_rocksdb: 0 };
        for thread in fs::read_dir(process.join("task"))? {
            let thread = thread?.path();
            if fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with("rocksdb:")) {
                let [read, written] = counters(&thread)?;
                traffic.read = traffic.read.saturating_sub(read);
                traffic.written = traffic.written.saturating_sub(written);
                traffic.written_by_rocksdb += written;
            }
        }
        Ok(traffic)
    }
}

fn counters(task: &Path) -> Result<[u64; 2]> {
    let text = fs::read_to_string(task.join("io"))?;
    let counter = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).ok_or("no I/O counter");
    Ok([counter("rchar: ")?, counter("wchar: ")?])
}
