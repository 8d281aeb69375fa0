//! The samples of a steady run, and the rule that tells growth from fluctuation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::network::Id;

/// A backlog that grows steadily from the start is 1.67 times as large in the last third as in the second.
const GROWTH_MAX: f64 = 1.3;
/// The limit on the median lateness of the oldest key, and on that of any lock. A debug build on a busy machine stays well below it.
const LATE_MAX_MS: u64 = 10_000;

/// The parts of a run. The first one contains all faults.
pub(super) struct Thirds {
    first: Range<Duration>,
    second: Range<Duration>,
    pub(super) last: Range<Duration>,
}

impl Thirds {
    pub(super) fn new(duration: Duration, faults_ended_at: Duration) -> Self {
        let third = duration / 3;
        let start = faults_ended_at.max(third);
        Self { first: Duration::ZERO..start, second: start..start + third, last: start + third..start + 2 * third }
    }

    /// The last two.
    pub(super) fn steady(&self) -> Range<Duration> {
        self.second.start..self.last.end
    }
}

/// Work that a node has yet to do, or what it keeps until then. Each is that of the worst node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Backlog {
    OverdueKeys,
    History,
    /// Includes the compacted history and the deleted records that the store has yet to remove.
    Data,
    Log,
    Unapplied,
    Watch,
    Backup,
    Snapshots,
    Files,
}

impl Backlog {
    const ALL: [Self; 9] = [
        Self::OverdueKeys,
        Self::History,
        Self::Data,
        Self::Log,
        Self::Unapplied,
        Self::Watch,
        Self::Backup,
        Self::Snapshots,
        Self::Files,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::OverdueKeys => "oldest overdue key, ms",
            Self::History => "oldest revision, ms",
            Self::Data => "stored data, KiB",
            Self::Log => "log, KiB",
            Self::Unapplied => "oldest unapplied entry, ms",
            Self::Watch => "lag of a watch, ms",
            Self::Backup => "lag of the backup, ms",
            Self::Snapshots => "snapshots, KiB",
            Self::Files => "files",
        }
    }

    /// The fluctuation of a backlog that is small: a few ticks, uploads, segments or files.
    fn slack(self) -> f64 {
        match self {
            Self::OverdueKeys | Self::History | Self::Unapplied | Self::Watch | Self::Backup => 3_000.0,
            Self::Data | Self::Log | Self::Snapshots => 4_096.0,
            Self::Files => 8.0,
        }
    }

    /// Whether it is a size, which rises with the rate of writes when other programs leave more CPU time.
    fn is_size(self) -> bool {
        matches!(self, Self::Data | Self::Log | Self::Snapshots | Self::Files)
    }
}

#[derive(Default)]
pub(super) struct Sample {
    pub(super) at: Duration,
    pub(super) commit: u64,
    /// The keys with a TTL that have been written so far.
    pub(super) ttl_keys: u64,
    pub(super) lock_late_ms: u64,
    /// These three count from the start of the run.
    pub(super) released_locks: u64,
    pub(super) deletions: u64,
    pub(super) compacted_watches: u64,
    /// The bytes that each node has received from its peers so far.
    pub(super) received: BTreeMap<Id, u64>,
    pub(super) backlogs: BTreeMap<Backlog, u64>,
}

impl Sample {
    /// Keeps the highest value.
    pub(super) fn note(&mut self, backlog: Backlog, value: u64) {
        let highest = self.backlogs.entry(backlog).or_default();
        *highest = value.max(*highest);
    }
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Samples(Vec<Sample>);

impl Samples {
    pub(super) fn push(&mut self, sample: Sample) {
        self.0.push(sample);
    }

    /// Describes each backlog that has grown from the second third of the run to the last.
    pub(super) fn growing(&self, thirds: &Thirds, has_backup: bool) -> Vec<String> {
        let Thirds { second, last, .. } = thirds;
        let speedup = self.ttl_keys_per_s(last) / self.ttl_keys_per_s(second);
        if !speedup.is_normal() {
            return vec!["the cluster accepted no write for a third of the run".to_owned()];
        }
        let judge = |backlog: Backlog| {
            let (Some(before), Some(after)) = (self.median(backlog, second), self.median(backlog, last)) else {
                return Some(format!("{}: no sample for a third of the run", backlog.name()));
            };
            let excused = if backlog.is_size() { speedup.max(1.0) } else { 1.0 };
            (after as f64 > before as f64 * GROWTH_MAX * excused + backlog.slack())
                .then(|| format!("{}: grew from {before} in the second third to {after} in the last", backlog.name()))
        };
        Backlog::ALL.into_iter().filter(|backlog| has_backup || *backlog != Backlog::Backup).filter_map(judge).collect()
    }

    /// Describes the failures that do not show as growth.
    pub(super) fn late_or_missing(&self, thirds: &Thirds) -> Vec<String> {
        let steady = thirds.steady();
        let Some((first, last)) = self.during(&steady).next().zip(self.during(&steady).last()) else {
            return vec!["no sample after the faults".to_owned()];
        };
        let medians = [&thirds.second, &thirds.last].map(|third| self.median(Backlog::OverdueKeys, third));
        let key_ms = medians.into_iter().flatten().max().unwrap_or(0);
        let lock_ms = self.lock_late_ms(&steady);
        let checks = [
            (key_ms > LATE_MAX_MS, format!("the oldest key was {key_ms} ms overdue, as the median of a third")),
            (lock_ms > LATE_MAX_MS, format!("a dead holder's lock was {lock_ms} ms overdue")),
            (last.released_locks == first.released_locks, "no lock was released after the faults".to_owned()),
            (last.deletions == 0, "no large deletion succeeded".to_owned()),
            // The watcher then skips ahead, which hides its lag.
            (last.compacted_watches > first.compacted_watches, "a watch fell behind the history".to_owned()),
        ];
        checks.into_iter().filter_map(|(has_failed, why)| has_failed.then_some(why)).collect()
    }

    pub(super) fn lock_late_ms(&self, time: &Range<Duration>) -> u64 {
        self.during(time).map(|sample| sample.lock_late_ms).max().unwrap_or(0)
    }

    /// The median of each backlog in each third.
    pub(super) fn table(&self, thirds: &Thirds) -> String {
        let row =
            |name: &str, [first, second, last]: [String; 3]| format!("{name:<28}{first:>9}{second:>9}{last:>9}\n");
        let thirds = [&thirds.first, &thirds.second, &thirds.last];
        let mut table = row("median in each third", ["first", "second", "last"].map(str::to_owned));
        table += &row("TTL keys per second", thirds.map(|third| format!("{:.0}", self.ttl_keys_per_s(third))));
        for backlog in Backlog::ALL {
            let cell = |third| self.median(backlog, third).map_or("-".to_owned(), |median| median.to_string());
            table += &row(backlog.name(), thirds.map(cell));
        }
        table
    }

    pub(super) fn ttl_keys_per_s(&self, time: &Range<Duration>) -> f64 {
        let ends = self.during(time).next().zip(self.during(time).last()).filter(|(first, last)| first.at < last.at);
        ends.map_or(0.0, |(first, last)| (last.ttl_keys - first.ttl_keys) as f64 / (last.at - first.at).as_secs_f64())
    }

    pub(super) fn max(&self, backlog: Backlog, time: &Range<Duration>) -> u64 {
        self.values(backlog, time).max().unwrap_or(0)
    }

    /// The time of the first sample in which an entry was committed.
    pub(super) fn committed_at(&self, index: u64) -> Option<Duration> {
        self.0.iter().find(|sample| sample.commit >= index).map(|sample| sample.at)
    }

    /// The size of the log after `index` until `end`, as the bytes that a follower other than `node` has received.
    pub(super) fn log_bytes(&self, index: u64, end: Duration, node: Id) -> u64 {
        let received = |pair: &[Sample]| {
            let [before, after] = pair else { return 0.0 };
            let others = after.received.iter().filter(|(id, _)| **id != node);
            // One of the others is the leader, which receives next to nothing.
            let bytes = others.map(|(id, bytes)| bytes - before.received[id]).max().unwrap_or(0);
            let later =
                after.commit.saturating_sub(index) as f64 / after.commit.saturating_sub(before.commit).max(1) as f64;
            let earlier = end.saturating_sub(before.at).div_duration_f64(after.at - before.at);
            bytes as f64 * later.min(1.0) * earlier.min(1.0)
        };
        self.0.windows(2).map(received).sum::<f64>() as u64
    }

    pub(super) fn during(&self, time: &Range<Duration>) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(move |sample| time.contains(&sample.at))
    }

    fn median(&self, backlog: Backlog, time: &Range<Duration>) -> Option<u64> {
        let mut values: Vec<u64> = self.values(backlog, time).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied()
    }

    fn values(&self, backlog: Backlog, time: &Range<Duration>) -> impl Iterator<Item = u64> {
        self.during(time).filter_map(move |sample| sample.backlogs.get(&backlog).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: Duration = Duration::from_secs(90);

    fn thirds() -> Thirds {
        Thirds::new(RUN, Duration::ZERO)
    }

    /// One sample per second. Ten entries of 100 bytes are committed in each, and node 1 leads.
    fn samples(value: impl Fn(Backlog, u64) -> u64) -> Samples {
        let sample = |second| Sample {
            at: Duration::from_secs(second),
            commit: 10 * second,
            ttl_keys: 1_000 * second,
            lock_late_ms: 0,
            released_locks: second / 4,
            deletions: second / 10,
            compacted_watches: second.min(20),
            received: [(1, second), (2, 1_000 * second), (3, 5_000 * second)].into(),
            backlogs: Backlog::ALL.into_iter().map(|backlog| (backlog, value(backlog, second))).collect(),
        };
        Samples((0..RUN.as_secs()).map(sample).collect())
    }

    #[test]
    fn steady_growth_of_any_backlog_is_found_but_a_sawtooth_is_not() {
        let sawtooth = |second| second % 11 * 5_000;
        assert_eq!(samples(|_, second| sawtooth(second)).growing(&thirds(), true), [""; 0]);
        for growing in Backlog::ALL {
            let samples = samples(|backlog, second| if backlog == growing { 500 * second } else { sawtooth(second) });
            let expected = format!("{}: grew from 22500 in the second third to 37500 in the last", growing.name());
            assert_eq!(samples.growing(&thirds(), true), [expected]);
        }
    }

    #[test]
    fn a_cluster_that_stops_writing_or_responding_does_not_pass() {
        let mut samples = samples(|_, _| 0);
        samples.0.iter_mut().for_each(|sample| sample.ttl_keys = sample.ttl_keys.min(60_000));
        assert_eq!(samples.growing(&thirds(), true).len(), 1);
        samples.0.truncate(60);
        assert_eq!(samples.growing(&thirds(), true).len(), 1);
    }

    #[test]
    fn failures_without_growth_are_found() {
        let found = |change: fn(&mut Sample)| {
            let mut samples = samples(|_, _| 1_000);
            samples.0.iter_mut().for_each(change);
            samples.late_or_missing(&thirds()).join("; ")
        };
        assert_eq!(found(|_| {}), "");
        assert!(found(|it| it.note(Backlog::OverdueKeys, 11_000)).starts_with("the oldest key was 11000 ms"));
        assert_eq!(found(|it| it.lock_late_ms = 11_000), "a dead holder's lock was 11000 ms overdue");
        assert_eq!(found(|it| it.released_locks = 2), "no lock was released after the faults");
        assert_eq!(found(|it| it.deletions = 0), "no large deletion succeeded");
        assert_eq!(found(|it| it.compacted_watches = it.at.as_secs() / 80), "a watch fell behind the history");
    }

    #[test]
    fn the_compared_thirds_follow_the_faults_and_keep_their_length() {
        let seconds = Duration::from_secs;
        assert_eq!(Thirds::new(RUN, seconds(20)).steady(), seconds(30)..seconds(90));
        assert_eq!(Thirds::new(RUN, seconds(50)).steady(), seconds(50)..seconds(110));
    }

    #[test]
    fn the_log_after_a_snapshot_is_what_the_other_follower_has_received() {
        assert_eq!(samples(|_, _| 0).log_bytes(105, Duration::from_millis(20_250), 3), 9_750);
    }
}
