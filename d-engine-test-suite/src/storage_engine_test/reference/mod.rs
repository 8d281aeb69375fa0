//! The reference model of a storage engine: every read, and the answer that the contract requires.

pub(super) mod histories;
pub(super) mod races;
pub(super) mod sizes;

use std::sync::Arc;

use d_engine_core::{Entry, Error, HardState, LogId, LogStore, LogSummary, MetaStore, Result, StorageEngine};
use fastrand::Rng;

use super::subject::{LogCall, LogState};
use crate::model::data::one_of;
use crate::model::{Checked, Place};
use crate::suite::law::Why;
use crate::suite::show::Show;

#[derive(Clone)]
pub(crate) struct Engine {
    log: Arc<dyn LogStore>,
    meta: Arc<dyn MetaStore>,
    is_volatile: bool,
    _engine: Arc<dyn Send + Sync>,
}

#[derive(Clone)]
struct State {
    log: LogState,
    vote: Option<HardState>,
}

impl Engine {
    pub(super) fn of(engine: Arc<impl StorageEngine>) -> Self {
        Self { log: engine.log_store(), meta: engine.meta_store(), is_volatile: engine.is_volatile(), _engine: engine }
    }

    async fn empty(place: &dyn Place<Self>, why: Why) -> Checked<(Self, State)> {
        let engine = place.open_empty(why).await?;
        // A builder whose `cleanup` deletes nothing keeps its hard state.
        let vote = why.ok("load_hard_state()", engine.meta.load_hard_state())?;
        Ok((engine, State { log: LogState::default(), vote }))
    }

    async fn reopened(self, place: &dyn Place<Self>, why: Why) -> Checked<Self> {
        if self.is_volatile {
            return Ok(self);
        }
        drop(self);
        place.reopen(why).await
    }

    /// Makes a call on the store and on the model.
    async fn call(&self, why: Why, state: &mut State, call: LogCall) -> Checked {
        state.log = call.effects(&state.log).pop().unwrap_or_default();
        why.ok(&call.show(), call.run(&*self.log).await)
    }

    /// Compares the whole log, its summary, and `rounds` reads of each kind.
    async fn observe(&self, why: Why, state: &State, random: &mut Rng, rounds: usize) -> Checked {
        let mut reads: Vec<_> = (0..rounds * Read::KINDS).map(|kind| Read::choose(kind, &state.log, random)).collect();
        reads.insert(random.usize(..=reads.len()), Read::Range(state.log.purged.index + 1, u64::MAX));
        for read in reads {
            why.equal(&read.show(), why.ok(&read.show(), read.run(self).await)?, read.expected(state))?;
        }
        let mut summary = LogSummary::new(state.log.purged);
        why.ok("building the expected summary", state.log.entries.iter().try_for_each(|entry| summary.push(entry)))?;
        why.equal("summary()", why.ok("summary()", self.log.summary().await)?, summary)?;
        crate::model::metrics::check(&self.log.store_metrics())?;
        let (has_entries, bytes) = (!state.log.entries.is_empty(), self.log.disk_bytes(0..=u64::MAX));
        let is_plausible = bytes.is_none_or(|bytes| (bytes > 0) == has_entries);
        why.holds("disk_bytes() is 0 exactly if the log is empty", is_plausible, bytes.show())?;
        why.equal("in an intact log, is_in_doubt()", self.log.is_in_doubt(), false)
    }
}

#[derive(Clone, Copy)]
enum Read {
    Purged,
    LastIndex,
    Entry(u64),
    Range(u64, u64),
    Limited(u64, u64, usize),
    Vote,
}

#[derive(PartialEq)]
enum Answer {
    Id(LogId),
    Index(u64),
    Entries(Vec<Entry>),
    Compacted(u64),
    Vote(Option<HardState>),
}

impl Read {
    const KINDS: usize = 6;

    fn choose(kind: usize, log: &LogState, random: &mut Rng) -> Self {
        let (from, other) = (some_index(log, random), some_index(log, random));
        // A range may be empty, unless it starts at a purged index: then two answers would be correct.
        let other = if from > log.purged.index { other } else { other.max(from) };
        let to = one_of(random, &[from, other, other, u64::MAX]);
        match kind % Self::KINDS {
            0 => Self::Purged,
            1 => Self::LastIndex,
            2 => Self::Entry(from),
            3 => Self::Range(from, to),
            4 => {
                let exact: usize = slice(log, from, to).iter().take(random.usize(1..9)).map(Entry::encoded_len).sum();
                Self::Limited(from, to, one_of(random, &[0, exact.saturating_sub(1), exact, exact + 40, usize::MAX]))
            }
            _ => Self::Vote,
        }
    }

    async fn run(self, Engine { log, meta, .. }: &Engine) -> Result<Answer> {
        let entries = match self {
            Self::Purged => return Ok(Answer::Id(log.purged())),
            Self::LastIndex => return Ok(Answer::Index(log.last_index())),
            Self::Vote => return meta.load_hard_state().map(Answer::Vote),
            Self::Entry(index) => log.entry(index).await.map(Vec::from_iter),
            Self::Range(from, to) => log.get_entries(from..=to).await,
            Self::Limited(from, to, bytes) => log.read_limited(from..=to, bytes).await,
        };
        match entries {
            Err(Error::Compacted { first }) => Ok(Answer::Compacted(first)),
            entries => entries.map(Answer::Entries),
        }
    }

    fn expected(self, State { log, vote }: &State) -> Answer {
        let (from, to, bytes_max) = match self {
            Self::Purged => return Answer::Id(log.purged),
            Self::LastIndex => return Answer::Index(log.last().index),
            Self::Vote => return Answer::Vote(*vote),
            Self::Entry(index) => (index, index, usize::MAX),
            Self::Range(from, to) => (from, to, usize::MAX),
            Self::Limited(from, to, bytes) => (from, to, bytes),
        };
        if from <= log.purged.index {
            return Answer::Compacted(log.purged.index + 1);
        }
        let mut bytes = 0;
        let fitting = slice(log, from, to).iter().take_while(|entry| {
            bytes += entry.encoded_len();
            entry.index == from || bytes <= bytes_max
        });
        Answer::Entries(fitting.cloned().collect())
    }
}

/// An index in the log, or next to one of its ends.
fn some_index(log: &LogState, random: &mut Rng) -> u64 {
    let (purged, last) = (log.purged.index, log.last().index);
    let ends = [purged.saturating_sub(1), purged, purged + 1, purged + 1, last, last, last + 1, last + 2];
    if random.bool() { one_of(random, &ends).max(1) } else { random.u64(purged + 1..=last + 1) }
}

fn slice(log: &LogState, from: u64, to: u64) -> &[Entry] {
    let rest = &log.entries[log.entries.partition_point(|entry| entry.index < from)..];
    &rest[..rest.partition_point(|entry| entry.index <= to)]
}

impl Show for Read {
    fn show(&self) -> String {
        match self {
            Self::Purged => "purged()".into(),
            Self::LastIndex => "last_index()".into(),
            Self::Entry(index) => format!("entry({index})"),
            Self::Range(from, to) => format!("get_entries({from}..={})", to.show()),
            Self::Limited(from, to, bytes) => format!("read_limited({from}..={}, {})", to.show(), bytes.show()),
            Self::Vote => "load_hard_state()".into(),
        }
    }
}

impl Show for Answer {
    fn show(&self) -> String {
        match self {
            Self::Id(id) => id.show(),
            Self::Index(index) => index.show(),
            Self::Entries(entries) => format!("{} entries", entries.len()),
            Self::Compacted(first) => format!("Compacted {{ first: {first} }}"),
            Self::Vote(vote) => vote.show(),
        }
    }

    fn show_difference(&self, other: &Self) -> (String, String) {
        match (self, other) {
            (Self::Entries(one), Self::Entries(other)) => one.show_difference(other),
            _ => (self.show(), other.show()),
        }
    }
}
