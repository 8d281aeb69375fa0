//! The file `PROGRESS`, which records the vote and the last durable entry of a node whose storage has failed.
//!
//! A store can be readable again and yet lack what it has acknowledged, as after a failover to a lagging standby. Only the run that
//! saw the failure knows, so it leaves this file. The first start whose stores have at least that much removes it.

use std::path::Path;
use std::sync::Mutex;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{HardState, LogId, LogSummary, Result};

use crate::file_names::PROGRESS;
use crate::util::fs::{read_optional, remove_file, replace};
use crate::util::sync::lock;

const VERSION: &str = "d-engine progress 1";

/// Follows the durable writes of a running node. It does nothing until it is [opened](ProgressFile::open).
#[derive(Debug, Default)]
pub(crate) struct ProgressFile(Option<Mutex<Tracked>>);

#[derive(Debug)]
struct Tracked {
    dir: OpenDirectory,
    current: Progress,
    /// A failure has been seen in this run.
    is_wanted: bool,
    written: Option<Progress>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    incarnation: u128,
    term: u64,
    /// 0 if the node has not voted in `term`.
    voted_for: u64,
    /// Its term is 0 after a truncation, when only the index is known.
    last: LogId,
}

impl ProgressFile {
    /// Begins a run whose stores have no [shortfall], and removes the file of the previous one. Blocks.
    pub(crate) fn open(dir: &OpenDirectory, hard_state: Option<HardState>, last: LogId) -> Result<Self> {
        if dir.path().join(PROGRESS).exists() {
            dir.within(|dir| remove_file(&dir.join(PROGRESS)))?;
        }
        let current = Progress::of(&hard_state.unwrap_or_default(), last);
        Ok(Self(Some(Mutex::new(Tracked { dir: dir.clone(), current, is_wanted: false, written: None }))))
    }

    pub(crate) fn note_saved(&self, hard_state: &HardState) {
        self.change(|tracked| tracked.current = Progress::of(hard_state, tracked.current.last));
    }

    pub(crate) fn note_durable(&self, last: LogId) {
        self.change(|tracked| tracked.current.last = last);
    }

    /// Gives up the entries from `from` on, before a leader's replace them. Blocks.
    pub(crate) fn note_truncation(&self, from: u64) {
        self.change(|tracked| {
            if from <= tracked.current.last.index {
                tracked.current.last = LogId::new(0, from.saturating_sub(1));
            }
        });
        self.refresh();
    }

    /// Writes the file durably. Blocks.
    pub(crate) fn record(&self) -> Result<()> {
        self.change(|tracked| tracked.is_wanted = true);
        self.write()
    }

    /// Like [`record`](Self::record), but only logs a failure. The next [`refresh`](Self::refresh) retries.
    pub(crate) fn try_to_record(&self) {
        self.change(|tracked| tracked.is_wanted = true);
        self.refresh();
    }

    /// Brings the file up to date, if this run has recorded one. Blocks.
    pub(crate) fn refresh(&self) {
        if let Err(error) = self.write() {
            tracing::warn!(%error, "cannot record the vote and the end of the log for the next start");
        }
    }

    fn write(&self) -> Result<()> {
        let Some(mut tracked) = self.0.as_ref().map(lock) else { return Ok(()) };
        let current = tracked.current;
        if tracked.is_wanted && tracked.written != Some(current) && current.incarnation != 0 {
            tracked.dir.within(|dir| replace(&dir.join(PROGRESS), &current.encode()))?;
            tracked.written = Some(current);
        }
        Ok(())
    }

    fn change(&self, change: impl FnOnce(&mut Tracked)) {
        if let Some(tracked) = &self.0 {
            change(&mut lock(tracked));
        }
    }
}

/// Returns what the stores lack, compared with the file in `dir`. Writes nothing.
///
/// A log that `is_in_doubt` knows that it has lost entries, and consensus keeps it out of elections until it has them again.
pub(crate) fn shortfall(
    dir: &Path,
    hard_state: Option<HardState>,
    log: &LogSummary,
    is_in_doubt: bool,
) -> Result<Option<String>> {
    let path = dir.join(PROGRESS);
    let Some(bytes) = read_optional(&path)? else { return Ok(None) };
    let path = path.display();
    let Some(had) = Progress::decode(&String::from_utf8_lossy(&bytes)) else {
        return Ok(Some(format!("{path} cannot be parsed, so the log may lack acknowledged writes")));
    };
    let has = Progress::of(&hard_state.unwrap_or_default(), log.last);
    // A rejoin creates a new incarnation, which has promised nothing.
    Ok(if has.incarnation != had.incarnation {
        None
    } else if !is_in_doubt && !includes(log, had.last) {
        Some(format!("the log ends at entry {} and lacks entry {}, which {path} records as stored", log.last, had.last))
    } else if has.term < had.term || has.term == had.term && ![0, has.voted_for].contains(&had.voted_for) {
        Some(format!("the hard state is older than the one of term {}, which {path} records as stored", had.term))
    } else {
        None
    })
}

/// Whether `dir` has a file that cannot be parsed.
pub(crate) fn is_garbled(dir: &Path) -> bool {
    std::fs::read(dir.join(PROGRESS)).is_ok_and(|bytes| Progress::decode(&String::from_utf8_lossy(&bytes)).is_none())
}

/// Whether `log` has `entry`, or a snapshot has replaced it. A snapshot of a later term includes the entry if it was ever committed.
fn includes(log: &LogSummary, entry: LogId) -> bool {
    let term = log.runs.iter().rfind(|run| run.index <= entry.index).map_or(0, |run| run.term);
    let is_replaced = entry.index <= log.purged.index || (1..log.purged.term).contains(&entry.term);
    is_replaced || entry.index <= log.last.index && [0, term].contains(&entry.term)
}

impl Progress {
    fn of(hard_state: &HardState, last: LogId) -> Self {
        let incarnation = hard_state.identity.map_or(0, |identity| identity.incarnation);
        Self { incarnation, term: hard_state.term, voted_for: hard_state.voted_for.unwrap_or(0), last }
    }

    /// The line is written twice, so that damage cannot lower a number unnoticed.
    fn encode(self) -> String {
        let Self { incarnation, term, voted_for, last } = self;
        let line = format!("{incarnation:032x} {term} {voted_for} {} {}", last.term, last.index);
        format!("{VERSION}\n{line}\n{line}\n")
    }

    fn decode(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix(VERSION)?.split_whitespace();
        let incarnation = u128::from_str_radix(fields.next()?, 16).ok()?;
        let mut number = || fields.next()?.parse::<u64>().ok();
        let decoded =
            Self { incarnation, term: number()?, voted_for: number()?, last: LogId::new(number()?, number()?) };
        (decoded.encode() == text).then_some(decoded)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use d_engine_core::{Entry, EntryKind, Identity};

    use super::*;

    fn vote(term: u64, voted_for: Option<u64>) -> Option<HardState> {
        Some(HardState::new(term, voted_for, Some(Identity::unformed(1, 0xab).form(7))))
    }

    fn log(terms: &[u64]) -> LogSummary {
        let mut log = LogSummary::new(LogId::default());
        terms
            .iter()
            .zip(1..)
            .for_each(|(term, index)| log.push(&Entry::new(index, *term, EntryKind::Noop, "")).unwrap());
        log
    }

    #[test]
    fn version_1_demands_the_vote_and_every_entry_that_no_leader_has_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let file = ProgressFile::open(&OpenDirectory::at(dir), vote(5, Some(2)), LogId::new(4, 3)).unwrap();
        file.refresh();
        assert!(!dir.join(PROGRESS).exists());
        file.record().unwrap();
        let golden = format!("d-engine progress 1\n{}", "000000000000000000000000000000ab 5 2 4 3\n".repeat(2));
        assert_eq!(fs::read_to_string(dir.join(PROGRESS)).unwrap(), golden);

        let suffices = |hard_state, log: &LogSummary| shortfall(dir, hard_state, log, false).unwrap().is_none();
        let votes = [vote(5, Some(2)), vote(6, None), vote(5, None), vote(4, Some(2))];
        assert_eq!(votes.map(|vote| suffices(vote, &log(&[1, 4, 4]))), [true, true, false, false]);
        let logs = [log(&[1, 4, 4, 5]), LogSummary::new(LogId::new(4, 3)), log(&[1, 4]), log(&[1, 3, 3, 3])];
        assert_eq!(logs.map(|log| suffices(votes[0], &log)), [true, true, false, false]);

        file.note_truncation(3);
        assert!(suffices(votes[0], &log(&[1, 4])) && !suffices(votes[0], &log(&[1])));
        fs::write(dir.join(PROGRESS), golden.replacen("4 3", "4 2", 1)).unwrap();
        assert!(!suffices(votes[0], &log(&[1, 4, 4])));
    }
}
