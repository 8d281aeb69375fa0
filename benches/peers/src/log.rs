//! Compares logs: the same entries, appended and synced batch by batch.
//!
//! Rounds alternate between the logs, so that noise on the machine affects them all, and the starting log rotates. Each
//! ratio is the median of the per-round ratios.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use d_engine_core::{Entry, EntryKind};
use d_engine_harness::load::Spread;

mod device;
mod file;
#[cfg(feature = "raft-engine")]
mod raft_engine;

pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

const VALUE_BYTES: usize = 256;
/// Length of each log file in bytes; whole files are recycled.
const SEGMENT_BYTES: u64 = 64 << 20;
/// Entries per batch, and batches per round.
const SIZES: [(u64, u32); 4] = [(1, 400), (10, 400), (100, 300), (1000, 150)];
const ROUNDS: usize = 21;
/// The time limit does not apply before this many rounds.
const ROUNDS_MIN: usize = 5;

/// One log. Only [`Subject::append`] is timed.
trait Subject {
    fn name(&self) -> &'static str;

    /// The index of the next entry.
    fn next_index(&self) -> u64;

    /// Called before each batch: converts the entries, and may recycle old files.
    fn prepare(&mut self, entries: Vec<Entry>) -> Result<()>;

    /// Appends and syncs the prepared entries.
    fn append(&mut self) -> Result<()>;
}

/// Compares all logs, with their files below `dir`.
pub fn measure(dir: &Path, limit: Duration) -> Result<()> {
    let scratch = tempfile::tempdir_in(dir)?;
    let mut subjects: Vec<Box<dyn Subject>> =
        vec![Box::new(file::FileLog::open(scratch.path())?), Box::new(device::Device::create(scratch.path())?)];
    #[cfg(feature = "raft-engine")]
    subjects.push(Box::new(raft_engine::RaftEngineLog::open(scratch.path())?));

    if let Some(version) = crate::peers::locked_version("raft-engine") {
        println!("raft-engine {version}");
    }
    println!(
        "{:<16} {:>7} {:>12}  throughput of {} ÷ this log (min–max)",
        "log",
        "batch",
        "entries/s",
        subjects[0].name()
    );
    for (batch, batches) in SIZES {
        let rounds = rounds(&mut subjects, batch, batches, limit)?;
        let spread = |of: &dyn Fn(&Vec<f64>) -> f64| Spread::of(rounds.iter().map(of)).ok_or("no round was measured");
        for (at, subject) in subjects.iter().enumerate() {
            let rate = batch as f64 / spread(&|round| round[at])?.median;
            let Spread { lowest, median, highest } = spread(&|round| round[at] / round[0])?;
            println!("{:<16} {batch:>7} {rate:>12.0}  {median:.2} ({lowest:.2}–{highest:.2})", subject.name());
        }
    }
    Ok(())
}

/// For each round the seconds per batch of each log.
fn rounds(subjects: &mut [Box<dyn Subject>], batch: u64, batches: u32, limit: Duration) -> Result<Vec<Vec<f64>>> {
    for subject in subjects.iter_mut() {
        round(subject.as_mut(), batch, batches / 4)?;
    }
    let started = Instant::now();
    let mut rounds = Vec::new();
    while rounds.len() < ROUNDS && (rounds.len() < ROUNDS_MIN || started.elapsed() < limit) {
        let mut seconds = vec![0.0; subjects.len()];
        for turn in 0..subjects.len() {
            let at = (turn + rounds.len()) % subjects.len();
            seconds[at] = round(subjects[at].as_mut(), batch, batches)?.as_secs_f64() / f64::from(batches);
        }
        rounds.push(seconds);
    }
    Ok(rounds)
}

fn round(subject: &mut dyn Subject, batch: u64, batches: u32) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for _ in 0..batches {
        let first = subject.next_index();
        let entry = |index| Entry::new(index, 1, EntryKind::Command, [index as u8; VALUE_BYTES]);
        subject.prepare((first..first + batch).map(entry).collect())?;
        let start = Instant::now();
        subject.append()?;
        total += start.elapsed();
    }
    Ok(total)
}
