//! A duration histogram with fixed buckets and constant memory.
//!
//! Recording takes two additions, on any thread. Each bucket keeps a sum as well as a count, so that averages are exact.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ::metrics::Histogram as Recorded;

use crate::util::sync::lock;

/// Bounds within a factor of ten, in nanoseconds; every bound of a bucket of the recorder for Prometheus is among them and their tenfolds.
const STEPS: [u64; 10] = [1000, 1250, 1600, 2000, 2500, 3150, 4000, 5000, 6300, 8000];
/// From a microsecond to ten seconds; what takes longer shares the last range.
const POWERS: usize = 7;
const BOUNDS: [u64; STEPS.len() * POWERS + 1] = bounds();
const RANGES: usize = BOUNDS.len() + 1;
/// Percentiles are those of at least this time.
const RECENT: Duration = Duration::from_secs(5);

const fn bounds() -> [u64; STEPS.len() * POWERS + 1] {
    let mut bounds = [0; STEPS.len() * POWERS + 1];
    let (mut place, mut factor) = (0, 1);
    while place < bounds.len() {
        bounds[place] = STEPS[place % STEPS.len()] * factor;
        place += 1;
        if place % STEPS.len() == 0 {
            factor *= 10;
        }
    }
    bounds
}

/// The times of one kind of work.
#[derive(Debug)]
pub(crate) struct Histogram {
    ranges: [Range; RANGES],
    reported: Mutex<Counts>,
    recent: Mutex<Recent>,
}

/// Times up to a bound, and above the one before.
#[derive(Debug, Default)]
struct Range {
    count: AtomicU64,
    nanoseconds: AtomicU64,
}

/// Count and sum of each range at one moment.
type Counts = [(u64, u64); RANGES];

/// What percentiles are taken since.
#[derive(Debug)]
struct Recent {
    since: Counts,
    /// Takes the place of `since` when it is old enough.
    next: (Instant, Counts),
    /// The last ones; they stand until something new is recorded.
    percentiles: Option<(Duration, Duration)>,
}

impl Default for Histogram {
    fn default() -> Self {
        let none = [(0, 0); RANGES];
        let recent = Recent { since: none, next: (Instant::now(), none), percentiles: None };
        Self {
            ranges: std::array::from_fn(|_| Range::default()),
            reported: Mutex::new(none),
            recent: Mutex::new(recent),
        }
    }
}

impl Histogram {
    pub(crate) fn record(&self, time: Duration) {
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let range = &self.ranges[BOUNDS.partition_point(|bound| *bound < nanoseconds)];
        range.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
        range.count.fetch_add(1, Ordering::Release);
    }

    fn counts(&self) -> Counts {
        std::array::from_fn(|place| {
            let Range { count, nanoseconds } = &self.ranges[place];
            (count.load(Ordering::Acquire), nanoseconds.load(Ordering::Relaxed))
        })
    }

    /// Gives a recorder what it has not got yet: the average of each range, as often as there were times.
    pub(crate) fn report(&self, to: &Recorded) {
        let mut reported = lock(&self.reported);
        let now = self.counts();
        for (count, average) in added(&now, &reported) {
            to.record_many(average / 1e9, usize::try_from(count).unwrap_or(usize::MAX));
        }
        *reported = now;
    }

    /// Median and 99th percentile of the last five seconds, or a little more; `None` before the first time is recorded.
    pub(crate) fn percentiles(&self) -> Option<(Duration, Duration)> {
        let mut recent = lock(&self.recent);
        let now = self.counts();
        let new: Vec<_> = added(&now, &recent.since).collect();
        if !new.is_empty() {
            recent.percentiles = Some((percentile(&new, 50), percentile(&new, 99)));
        }
        if recent.next.0.elapsed() >= RECENT {
            recent.since = std::mem::replace(&mut recent.next, (Instant::now(), now)).1;
        }
        recent.percentiles
    }
}

/// For each range with new times, in order: how many, and their average in nanoseconds.
fn added(now: &Counts, before: &Counts) -> impl Iterator<Item = (u64, f64)> {
    now.iter().zip(before).enumerate().filter_map(|(place, (now, before))| {
        let (count, sum) = (now.0 - before.0, now.1.wrapping_sub(before.1));
        // The sum may have one more: a time is added at this moment.
        let upper = BOUNDS.get(place).map_or(f64::INFINITY, |bound| *bound as f64);
        (count > 0).then(|| (count, (sum as f64 / count as f64).min(upper)))
    })
}

fn percentile(times: &[(u64, f64)], percent: u64) -> Duration {
    let all: u64 = times.iter().map(|(count, _)| count).sum();
    let mut left = all.saturating_sub(1) * percent / 100;
    for (count, average) in times {
        match left.checked_sub(*count) {
            Some(behind) => left = behind,
            None => return Duration::from_nanos(*average as u64),
        }
    }
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// A recorder that keeps all it gets.
    #[derive(Default)]
    struct Kept(Mutex<Vec<f64>>);

    impl ::metrics::HistogramFn for Kept {
        fn record(&self, value: f64) {
            lock(&self.0).push(value);
        }
    }

    #[test]
    fn bounds_rise_and_a_time_at_a_bound_is_below_it() {
        assert!(BOUNDS.is_sorted_by(|one, next| one < next));
        assert_eq!((BOUNDS[0], BOUNDS[BOUNDS.len() - 1]), (1000, 10_000_000_000));
        let histogram = Histogram::default();
        histogram.record(micros(250));
        histogram.record(micros(251));
        assert_eq!(added(&histogram.counts(), &[(0, 0); RANGES]).count(), 2);
    }

    #[test]
    fn a_recorder_gets_each_time_once_in_its_range_and_the_sum_is_exact() {
        let (histogram, kept) = (Histogram::default(), Arc::new(Kept::default()));
        let recorded = Recorded::from_arc(kept.clone());
        [255, 300, 305, 90_000_000].iter().for_each(|time| histogram.record(micros(*time)));
        histogram.report(&recorded);
        histogram.report(&recorded);
        histogram.record(micros(250));
        histogram.report(&recorded);
        let kept = lock(&kept.0);
        assert_eq!(kept.len(), 5);
        assert_eq!(kept[4], 0.000_25, "not above the bucket's bound");
        assert!((kept.iter().sum::<f64>() - 90.001_11).abs() < 1e-9, "{kept:?}");
    }

    #[test]
    fn percentiles_are_of_what_was_recorded_and_stay_until_there_is_more() {
        let histogram = Histogram::default();
        assert_eq!(histogram.percentiles(), None);
        (0..98).for_each(|_| histogram.record(micros(100)));
        (0..2).for_each(|_| histogram.record(micros(5000)));
        let both = Some((micros(100), micros(5000)));
        assert_eq!([histogram.percentiles(), histogram.percentiles()], [both; 2]);
    }
}
