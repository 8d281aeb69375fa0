//! The work that the node's clock drives: upkeep on every replica, and timed commands on the leader.

use std::mem::{Discriminant, discriminant};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Error, KvStore};
use d_engine_types::KvCommand;

use crate::apply::writer::Writer;
use crate::format::layout::advertised_key;
use crate::history::clock::{AGES_NODE, HistoryClock};
use crate::leases::size::is_small;
use crate::sessions::idle::IdleClock;
use crate::shared::Shared;
use crate::watch::progress::ProgressClock;

/// Writes wait for a tick, so its background work stops after this time, except for the splits that the count index is owed. That
/// work does not change the replicated state.
const TICK_BUDGET: Duration = Duration::from_millis(8);
/// While deleted records stay in place, a lease counts as at least this many keys, so that one expiry adds only a few hundred removals.
const SHORT_LEASE_KEYS_MIN: u64 = 64;

/// The state that is kept from one tick to the next. It is local to a replica.
pub(crate) struct Ticker {
    /// Locked after the writer, and before the lease clock.
    clocks: Mutex<Clocks>,
    budget: Duration,
    /// The size above which the leader compacts the history.
    history_bytes_max: AtomicU64,
    has_background_work: AtomicBool,
    /// The kind of error with which the last tick has failed to remove deleted data. It is logged only once in a row.
    removal_failure: Mutex<Option<Discriminant<Error>>>,
}

#[derive(Default)]
struct Clocks {
    history: HistoryClock,
    sessions: IdleClock,
    progress: ProgressClock,
}

impl Ticker {
    pub(crate) fn new() -> Self {
        Self {
            clocks: Mutex::default(),
            budget: TICK_BUDGET,
            history_bytes_max: AtomicU64::new(u64::MAX),
            has_background_work: AtomicBool::new(false),
            removal_failure: Mutex::default(),
        }
    }

    pub(crate) fn set_budget(&mut self, budget: Duration) {
        self.budget = budget;
    }

    pub(crate) fn limit_history(&self, bytes: u64) {
        self.history_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Whether the last tick has left work that can continue at once.
    pub(crate) fn has_background_work(&self) -> bool {
        self.has_background_work.load(Ordering::Relaxed)
    }

    /// Does some background work, and advances the clocks to `now`.
    pub(crate) fn tick(&self, shared: &Shared, writer: &Writer, leads: bool, now: Duration) {
        shared.reads.held_views.expire(now);
        self.work_in_background(shared, writer);
        let live = writer.live();
        let mut clocks = lock(&self.clocks);
        let mut lease_clock = lock(&shared.lease_clock);
        match (leads, lease_clock.leads()) {
            // Stale tables could give a lease the wrong expiry time, so wait until the next chunk reloads them.
            (true, _) if !live.stale => lease_clock.lead(now, &live.tables.leases),
            (false, true) => {
                lease_clock.end();
                clocks.sessions = IdleClock::default();
            }
            _ => {}
        }
        let kept = live.retention.kept();
        let holds = &shared.reads.paging.holds;
        holds.expire(now, kept.map_or(0, |kept| kept.compacted));
        let excess = live.retention.enforce(self.history_bytes_max.load(Ordering::Relaxed), holds);
        // Without the recorded ages, history is only kept for longer.
        let ages = || shared.store.get(&advertised_key(AGES_NODE)).ok().flatten();
        clocks.history.tick(now, kept, shared.reads.book.now().revision, excess, ages);
        clocks.progress.tick(now, &shared.watches);
    }

    /// Returns the encoded commands that expire leases, compact the history and close idle sessions.
    pub(crate) fn due(&self, shared: &Shared, writer: &Writer, now: Duration) -> Vec<Bytes> {
        let live = writer.live();
        let shortage = &shared.store.shortage;
        let keys_min = if shortage.is_active() && live.retention.kept().is_some() { SHORT_LEASE_KEYS_MIN } else { 0 };
        let keys_of = |id: u64| live.tables.leases.get(id).map_or(0, |lease| lease.keys.max(keys_min));
        let mut clocks = lock(&self.clocks);
        let mut lease_clock = lock(&shared.lease_clock);
        let history = clocks.history.due(now);
        let kept = shared.handler.as_ref().map(|handler| handler.retention());
        // Like the history, results get only the room that the quota leaves.
        let room = self.history_bytes_max.load(Ordering::Relaxed);
        let at = (now, shared.reads.book.now().last_applied.index);
        let closed = kept.map_or_else(Vec::new, |it| {
            clocks.sessions.due(at, &live.tables.sessions, it.results, it.result_bytes.min(room))
        });
        // A late expiry is safe, whereas one that fills the disk would block the compaction that follows it in the log.
        // Locks must still be released. Keys with their own TTL wait however small they are, because a cache has millions.
        let has_room = !shortage.needs_compaction();
        if has_room {
            lease_clock.resume_postponed();
        }
        if shared.store.is_congested() {
            lease_clock.note_congestion();
        }
        let is_granted = |id: u64| live.tables.leases.get(id).is_some_and(|lease| !lease.owned);
        let may_expire = |id: u64| has_room || is_granted(id) && is_small(&*shared.store, id).unwrap_or(false);
        let leases = lease_clock.due(now, &keys_of, &may_expire);
        leases.iter().chain(&history).chain(&closed).map(KvCommand::encode).collect()
    }

    /// Does one tick's share of the work that does not change the replicated state.
    fn work_in_background(&self, shared: &Shared, writer: &Writer) {
        let started = Instant::now();
        let has_time = || started.elapsed() < self.budget && !shared.store.is_congested();
        // After an error, the next regular tick retries. If the store has failed, the next chunk reports that.
        let outcomes = [writer.sweep(shared, &has_time), writer.maintain_history(shared, &has_time)];
        let has_more = matches!(outcomes, [Ok(true), Ok(_)] | [Ok(_), Ok(true)]);
        self.report_removal(outcomes.into_iter().find_map(Result::err));
        let is_measuring = writer.measure_data(shared).unwrap_or(false);
        let is_splitting = writer.split_segments(shared, &has_time).unwrap_or(false);
        let has_work = has_more || is_measuring || is_splitting;
        self.has_background_work.store(has_work && !shared.store.is_congested(), Ordering::Relaxed);
    }

    fn report_removal(&self, error: Option<Error>) {
        let kind = error.as_ref().map(discriminant);
        let previous = std::mem::replace(&mut *lock(&self.removal_failure), kind);
        match error.filter(|_| kind != previous) {
            Some(error @ Error::NoSpace { .. }) => {
                tracing::warn!(%error, "the removal of deleted data is paused until there is room");
            }
            Some(error) => tracing::warn!(%error, "failed to remove deleted data; will retry"),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests;
