//! Derives the restorable ranges, the gaps and the expired objects from the listing of one cluster's backup.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use crate::name::{Kind, Object};
use crate::record::Records;
use crate::time::from_ms;

/// A range of the log in which every entry can be restored. Between two stretches of a cluster, there is a gap.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stretch {
    /// The cluster id.
    pub cluster: u128,
    /// The index of the oldest base.
    pub first_index: u64,
    /// The earliest time that can be restored.
    pub first_time: SystemTime,
    /// The index of the last entry.
    pub last_index: u64,
    /// The latest time that can be restored.
    pub last_time: SystemTime,
    /// The number of bases.
    pub bases: u64,
    /// The number of objects, including the bases.
    pub objects: u64,
    /// The stored size of these objects, in bytes.
    pub bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Chain {
    /// Oldest first.
    pub(crate) bases: Vec<Object>,
    /// By first entry. They can overlap, after a change of leader or a lost response.
    pub(crate) logs: Vec<Object>,
    /// Empty unless the whole backup was listed.
    pub(crate) records: Records,
}

impl Chain {
    pub(crate) fn new(mut objects: Vec<Object>) -> Self {
        objects.sort_by_key(|object| (object.first, object.last, object.time_ms));
        let (bases, logs) = objects.into_iter().partition(|object| object.kind == Kind::Base);
        Self { bases, logs, records: Records::default() }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.bases.iter().chain(&self.logs)
    }

    pub(crate) fn without(&self, damaged: &HashSet<Object>) -> Self {
        Self::new(self.objects().filter(|object| !damaged.contains(object)).copied().collect())
    }

    /// Returns the last entry that can be restored from the newest base. The log up to entry `known` need not have been listed.
    pub(crate) fn end(&self, known: u64) -> Option<u64> {
        let base = self.bases.last()?.last;
        let has_known = self.logs.iter().any(|log| log.last >= known);
        Some(self.reach(if has_known { base.max(known) } else { base }))
    }

    /// Returns the earliest time in the name of an object that ends with this entry.
    pub(crate) fn time_of(&self, index: u64) -> Option<u64> {
        self.objects().filter(|object| object.last == index).map(|object| object.time_ms).min()
    }

    /// Returns the last entry that the log reaches from entry `from` without a gap.
    pub(crate) fn reach(&self, from: u64) -> u64 {
        self.logs.iter().fold(from, |end, log| if log.first - 1 <= end { end.max(log.last) } else { end })
    }

    /// Returns the log objects that hold entries after `after`, up to `to`.
    pub(crate) fn logs_between(&self, after: u64, to: u64) -> Vec<Object> {
        self.logs.iter().filter(|log| after < to && log.last > after && log.first <= to).copied().collect()
    }

    pub(crate) fn bases_in(&self, stretch: &Stretch) -> Vec<Object> {
        let indexes = stretch.first_index..=stretch.last_index;
        self.bases.iter().filter(|base| indexes.contains(&base.last)).copied().collect()
    }

    pub(crate) fn stretches(&self) -> Vec<Stretch> {
        let mut stretches: Vec<Stretch> = Vec::new();
        for base in &self.bases {
            if stretches.last().is_some_and(|stretch| base.last <= stretch.last_index) {
                continue;
            }
            let (first_index, last_index) = (base.last, self.reach(base.last));
            let mut objects = self.logs_between(first_index, last_index);
            let logs = objects.len();
            objects.extend(self.bases.iter().filter(|base| (first_index..=last_index).contains(&base.last)));
            stretches.push(Stretch {
                cluster: base.cluster,
                first_index,
                first_time: from_ms(self.time_of(first_index).unwrap_or(base.time_ms)),
                last_index,
                last_time: from_ms(self.time_of(last_index).unwrap_or(base.time_ms)),
                bases: (objects.len() - logs) as u64,
                objects: objects.len() as u64,
                bytes: objects.iter().map(|object| object.size).sum(),
            });
        }
        stretches
    }

    /// Returns the entries that must once have followed `stretch`.
    ///
    /// After an outage, the upload resumes with a base. So if the log resumes without one, an object has been lost.
    pub(crate) fn missing_after(&self, stretch: &Stretch) -> Option<RangeInclusive<u64>> {
        let end = stretch.last_index;
        if self.objects().all(|object| object.last <= end) {
            return Some(end + 1..=self.records.reached()).filter(|lost| !lost.is_empty());
        }
        let log = self.logs.iter().find(|log| log.first > end)?;
        let has_base = self.bases.iter().any(|base| base.last > end && base.last <= log.first);
        (!has_base).then(|| end + 1..=log.first - 1)
    }

    /// Returns the entries that the backup should cover, but that cannot be restored without the `damaged` objects.
    pub(crate) fn unrestorable(&self, damaged: &HashSet<Object>) -> Vec<RangeInclusive<u64>> {
        let base = self.bases.first().map_or(0, |base| base.last);
        let expired = self.records.expired_before();
        let orphan = self.logs.iter().find(|log| (expired..base).contains(&log.last));
        let mut next = orphan.map_or(base, |log| log.first.max(expired));
        let mut lost = Vec::new();
        for stretch in self.without(damaged).stretches() {
            lost.extend((next < stretch.first_index).then(|| next..=stretch.first_index - 1));
            next = stretch.last_index + 1;
        }
        let end = self.objects().map(|object| object.last).fold(self.records.reached(), u64::max);
        lost.extend((next <= end).then_some(next..=end));
        lost
    }

    /// Returns the newest base that is older than the retention period, or an earlier one so that two remain.
    pub(crate) fn oldest_needed(&self, is_old: impl Fn(&Object) -> bool) -> Option<Object> {
        let old = self.bases.iter().rposition(is_old).unwrap_or(0);
        self.bases.get(old.min(self.bases.len().saturating_sub(2))).copied()
    }

    /// Returns the bases and the log objects that precede a base and its last entry.
    pub(crate) fn before(&self, kept: &Object) -> [Vec<Object>; 2] {
        let bases = self.bases.iter().take_while(|base| *base != kept);
        [bases.copied().collect(), self.logs.iter().filter(|log| log.last < kept.last).copied().collect()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each object has its last index as its time.
    fn chain(bases: &[u64], logs: &[(u64, u64)]) -> Chain {
        let object = |kind, first, last| Object::new(kind, 1, first..=last, last);
        let bases = bases.iter().map(|index| object(Kind::Base, *index, *index));
        Chain::new(bases.chain(logs.iter().map(|(first, last)| object(Kind::Log, *first, *last))).collect())
    }

    impl Chain {
        fn expired(&self, since_ms: u64) -> [Vec<Object>; 2] {
            self.before(&self.oldest_needed(|base| base.time_ms <= since_ms).unwrap())
        }
    }

    fn ranges(chain: &Chain) -> Vec<(u64, u64, Option<RangeInclusive<u64>>)> {
        let range = |stretch: &Stretch| (stretch.first_index, stretch.last_index, chain.missing_after(stretch));
        chain.stretches().iter().map(range).collect()
    }

    #[test]
    fn overlaps_join_and_an_outage_is_told_from_a_lost_object() {
        assert_eq!(ranges(&chain(&[2, 8], &[(1, 1), (3, 6), (3, 4), (5, 9), (10, 10)])), [(2, 10, None)]);
        assert_eq!(ranges(&chain(&[2, 20], &[(3, 6), (20, 20), (21, 22)])), [(2, 6, None), (20, 22, None)]);
        assert_eq!(ranges(&chain(&[2, 20], &[(3, 6), (10, 22)])), [(2, 6, Some(7..=9)), (20, 22, None)]);
        assert_eq!(ranges(&chain(&[2], &[(5, 6)])), [(2, 2, Some(3..=4))]);
    }

    #[test]
    fn a_crash_at_any_step_of_retention_leaves_the_whole_window_and_two_bases() {
        let whole = chain(&[0, 10, 20, 30, 40], &(0..15).map(|n| (n * 3 + 1, n * 3 + 3)).collect::<Vec<_>>());
        for since in 0..60 {
            let expired = whole.expired(since).concat();
            for done in 0..=expired.len() {
                let left = whole.bases.iter().chain(&whole.logs).filter(|object| !expired[..done].contains(object));
                let left = Chain::new(left.copied().collect());
                let [(first, 45, None)] = ranges(&left)[..] else { panic!("since {since}, step {done}: {left:?}") };
                assert!(first <= since && left.bases.len() >= 2, "since {since}, step {done}");
                assert_eq!(left.expired(since).concat(), expired[done..], "the next run finishes the work");
            }
            assert_eq!(whole.expired(since)[0].len() as u64, (since / 10).min(3));
        }
    }
}
