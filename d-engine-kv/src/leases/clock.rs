//! Tracks the remaining time of leases on the leader, using its monotonic clock.
//!
//! It changes no state itself: an expiry goes through the log as a command, which has no effect if the lease has been
//! renewed since. A new or renewed lease counts from the first tick after its entry was applied, and a new leader
//! starts from the last remaining time in the log. So no lease expires early, and each leader change delays expiry by
//! at most the time since the remaining time was last logged.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use d_engine_core::KvCommand;
use d_engine_core::command::{LeaseMark, LeaseTime};

use crate::leases::table::Lease;

/// How often the time left of a lease that lasts longer than this is written to the log.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);
/// After this time a proposal that has not been applied is taken for lost, and made again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// After a longer gap between two ticks than this, the clock ends nothing at first: keep-alives may have waited meanwhile. They
/// have been applied by the next tick, however long that took.
const GAP_MAX: Duration = Duration::from_millis(500);

/// How many leases one expiry names, at first and at least: it is halved while proposals are lost, because one may be larger
/// than the node takes.
const EXPIRY_LEN: (usize, usize) = (16_384, 1_024);
/// An expiry names no further leases once they have this many keys, because other writes wait while those are deleted.
const EXPIRY_KEYS_MAX: u64 = 16_384;
/// How many leases one note names.
const NOTE_LEN: usize = 2_048;

/// One lease on the leader.
#[derive(Debug)]
struct Count {
    began: u64,
    /// What was left when the count began.
    remaining: Duration,
    /// When it ends; `None`: the count begins with the next tick.
    end: Option<Duration>,
    /// Where it stands in `ends`.
    due: Duration,
    /// Its expiry was proposed.
    proposed: bool,
    /// Where it stands in `notes`.
    note: Option<Duration>,
}

/// Empty unless this node leads.
#[derive(Debug)]
pub(crate) struct LeaseClock {
    leads: bool,
    now: Duration,
    /// Nothing was ended at the last tick.
    has_listened: bool,
    counts: HashMap<u64, Count>,
    /// Leases whose count has not begun.
    fresh: Vec<u64>,
    /// The others by the time at which to look at them.
    ends: BTreeSet<(Duration, u64)>,
    /// Those that last long by the time at which to tell the log what is left.
    notes: BTreeSet<(Duration, u64)>,
    /// The leases that are due but may not expire yet. They are not in `ends`, so that they do not delay the others.
    postponed: BTreeSet<u64>,
    expiry_len: usize,
}

impl Default for LeaseClock {
    fn default() -> Self {
        Self {
            leads: false,
            now: Duration::ZERO,
            has_listened: false,
            counts: HashMap::new(),
            fresh: Vec::new(),
            ends: BTreeSet::new(),
            notes: BTreeSet::new(),
            postponed: BTreeSet::new(),
            expiry_len: EXPIRY_LEN.0,
        }
    }
}

impl LeaseClock {
    pub(crate) const fn leads(&self) -> bool {
        self.leads
    }

    /// This node begins to lead: every lease has what the log said last.
    pub(crate) fn begin<'a>(&mut self, now: Duration, leases: impl Iterator<Item = (u64, &'a Lease)>) {
        self.end();
        self.leads = true;
        self.now = now;
        for (id, lease) in leases {
            self.restart(id, Some(lease));
        }
        self.begin_counts();
    }

    /// This node is no longer the leader.
    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }

    /// A lease has begun, was renewed, or (`None`) has ended.
    pub(crate) fn restart(&mut self, id: u64, lease: Option<&Lease>) {
        if !self.leads {
            return;
        }
        if let Some(count) = self.counts.remove(&id) {
            self.ends.remove(&(count.due, id));
            self.postponed.remove(&id);
            if let Some(note) = count.note {
                self.notes.remove(&(note, id));
            }
        }
        if let Some(lease) = lease {
            let remaining = Duration::from_millis(lease.remaining_ms);
            let count =
                Count { began: lease.began, remaining, end: None, due: Duration::ZERO, proposed: false, note: None };
            self.counts.insert(id, count);
            self.fresh.push(id);
        }
    }

    /// What is left of a lease, in milliseconds, if this node leads.
    pub(crate) fn remaining_ms(&self, id: u64) -> Option<u64> {
        let count = self.counts.get(&id)?;
        let remaining = count.end.map_or(count.remaining, |end| end.saturating_sub(self.now));
        Some(u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX))
    }

    /// Makes the postponed leases due again.
    pub(crate) fn resume_postponed(&mut self) {
        for id in std::mem::take(&mut self.postponed) {
            self.ends.extend(self.counts.get(&id).map(|count| (count.due, id)));
        }
    }

    /// The commands to propose at `now`. `keys_of` returns the number of keys that a lease has. A lease that `may_expire` rejects
    /// is postponed.
    pub(crate) fn due(
        &mut self,
        now: Duration,
        keys_of: &dyn Fn(u64) -> u64,
        may_expire: &dyn Fn(u64) -> bool,
    ) -> Vec<KvCommand> {
        if !self.leads {
            return Vec::new();
        }
        let gap = now.saturating_sub(self.now);
        self.now = self.now.max(now);
        self.begin_counts();
        let mut commands = Vec::new();
        self.has_listened = gap > GAP_MAX && !self.has_listened;
        if !self.has_listened
            && let Some(expire) = self.expire(keys_of, may_expire)
        {
            commands.push(expire);
        }
        while let Some(note) = self.note() {
            commands.push(note);
        }
        commands
    }

    /// Begins the counts that wait for a time behind the entry that restarted them.
    fn begin_counts(&mut self) {
        for id in std::mem::take(&mut self.fresh) {
            // Not there: ended meanwhile. Counting already: named twice.
            let Some(count) = self.counts.get_mut(&id).filter(|count| count.end.is_none()) else { continue };
            let end = self.now.saturating_add(count.remaining);
            (count.end, count.due) = (Some(end), end);
            self.ends.insert((end, id));
            if count.remaining > NOTE_INTERVAL {
                let note = self.now + NOTE_INTERVAL;
                count.note = Some(note);
                self.notes.insert((note, id));
            }
        }
    }

    fn expire(&mut self, keys_of: &dyn Fn(u64) -> u64, may_expire: &dyn Fn(u64) -> bool) -> Option<KvCommand> {
        let mut leases = Vec::new();
        let (mut lost, mut keys) = (false, 0);
        while let Some((due, id)) = self.ends.first().copied()
            && due <= self.now
            && leases.len() < self.expiry_len
            && keys < EXPIRY_KEYS_MAX
        {
            self.ends.pop_first();
            let Some(count) = self.counts.get_mut(&id) else { continue };
            keys += keys_of(id);
            if !may_expire(id) {
                self.postponed.insert(id);
                continue;
            }
            leases.push(LeaseMark { id, began: count.began });
            lost |= std::mem::replace(&mut count.proposed, true);
            count.due = self.now + RETRY_AFTER;
            self.ends.insert((count.due, id));
        }
        if lost {
            self.expiry_len = (self.expiry_len / 2).max(EXPIRY_LEN.1);
        }
        leases.sort_unstable_by_key(|mark| mark.id);
        (!leases.is_empty()).then_some(KvCommand::LeaseExpire { leases })
    }

    fn note(&mut self) -> Option<KvCommand> {
        let mut leases = Vec::new();
        while let Some((due, id)) = self.notes.first().copied()
            && due <= self.now
            && leases.len() < NOTE_LEN
        {
            self.notes.pop_first();
            let Some(count) = self.counts.get_mut(&id) else { continue };
            count.note = None;
            let left = count.end.map_or(count.remaining, |end| end.saturating_sub(self.now));
            if left.is_zero() {
                continue;
            }
            // Rounded up: a lease never ends early.
            let remaining_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).saturating_add(1);
            leases.push(LeaseTime { mark: LeaseMark { id, began: count.began }, remaining_ms });
            let next = self.now + NOTE_INTERVAL;
            count.note = Some(next);
            self.notes.insert((next, id));
        }
        leases.sort_unstable_by_key(|time| time.mark.id);
        (!leases.is_empty()).then_some(KvCommand::LeaseCheckpoint { leases })
    }
}
