//! Metric definitions, and their periodic export to the process's recorder.
//!
//! Hot paths add to a per-node [`Total`] and never touch the recorder. A process without a recorder therefore pays for
//! one addition, and a recorder that is installed late misses only the earlier counts.

use std::sync::atomic::{AtomicU64, Ordering};

use ::metrics::{Counter, Gauge, Histogram, Key, Label, LabelSet, Unit};

/// What a metric is called and means.
#[derive(Debug)]
pub struct Metric {
    /// Its name, which ends with its unit, and with `_total` if it only grows.
    pub name: &'static str,
    /// Its unit.
    pub unit: Unit,
    /// One sentence.
    pub help: &'static str,
}

impl Metric {
    /// A number of things, or of none: an index, yes or no.
    pub const fn count(name: &'static str, help: &'static str) -> Self {
        Self { name, unit: Unit::Count, help }
    }

    /// A time.
    pub const fn seconds(name: &'static str, help: &'static str) -> Self {
        Self { name, unit: Unit::Seconds, help }
    }

    /// An amount of data.
    pub const fn bytes(name: &'static str, help: &'static str) -> Self {
        Self { name, unit: Unit::Bytes, help }
    }
}

/// A label that tells one part of a metric from the others: its name and value.
pub type Part<'a> = (&'static str, &'a str);

/// Gives metrics that have their first labels in common to the recorder, in rounds. A gauge that one round has and the next one has
/// not is that of something gone: it becomes NaN.
#[derive(Debug)]
pub struct Reporter {
    labels: LabelSet,
    /// The gauges of this round, and those of the one before.
    gauges: Vec<(Key, Gauge)>,
    before: Vec<(Key, Gauge)>,
}

impl Reporter {
    /// For what belongs to the process as a whole.
    pub fn of_process() -> Self {
        Self { labels: LabelSet::default(), gauges: Vec::new(), before: Vec::new() }
    }

    /// For what belongs to one node; its label tells several nodes of one process apart.
    pub fn of_node(node: u64) -> Self {
        Self { labels: LabelSet::from_shared([Label::new("node", node.to_string())].into()), ..Self::of_process() }
    }

    fn labels(&self, parts: &[Part<'_>]) -> LabelSet {
        let parts = parts.iter().map(|(name, value)| Label::new(*name, (*value).to_owned()));
        self.labels.with_extra_labels(parts.collect::<Vec<_>>())
    }

    /// Sets a gauge.
    pub fn gauge(&mut self, metric: &Metric, parts: &[Part<'_>], value: f64) {
        let labels = self.labels(parts);
        let gauge = ::metrics::gauge!(description: metric.help, unit: metric.unit, metric.name, &labels);
        gauge.set(value);
        self.gauges.push((Key::from_parts(metric.name, labels), gauge));
    }

    /// Adds to a counter what was counted since the last time.
    pub fn total(&self, metric: &Metric, parts: &[Part<'_>], total: &Total) {
        self.counter(metric, parts).increment(total.take_new());
    }

    /// A counter.
    pub fn counter(&self, metric: &Metric, parts: &[Part<'_>]) -> Counter {
        ::metrics::counter!(description: metric.help, unit: metric.unit, metric.name, &self.labels(parts))
    }

    /// A histogram.
    pub fn histogram(&self, metric: &Metric, parts: &[Part<'_>]) -> Histogram {
        ::metrics::histogram!(description: metric.help, unit: metric.unit, metric.name, &self.labels(parts))
    }

    /// Ends a round.
    pub fn end_round(&mut self) {
        let is_gone = |key: &Key| !self.gauges.iter().any(|(other, _)| other == key);
        self.before.iter().filter(|(key, _)| is_gone(key)).for_each(|(_, gauge)| gauge.set(f64::NAN));
        self.before.clear();
        std::mem::swap(&mut self.gauges, &mut self.before);
    }
}

/// Counts something, and remembers how much of it was reported. One thread at a time reports.
#[derive(Debug, Default)]
pub struct Total {
    now: AtomicU64,
    reported: AtomicU64,
}

impl Total {
    /// Counts more.
    pub fn add(&self, more: u64) {
        self.now.fetch_add(more, Ordering::Relaxed);
    }

    /// Takes over what was counted elsewhere, which only grows.
    pub fn set(&self, now: u64) {
        self.now.store(now, Ordering::Relaxed);
    }

    /// All that was counted.
    pub fn get(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    fn take_new(&self) -> u64 {
        let now = self.get();
        now.saturating_sub(self.reported.swap(now, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_is_reported_once() {
        let total = Total::default();
        total.add(3);
        assert_eq!((total.take_new(), total.take_new()), (3, 0));
        total.add(2);
        assert_eq!((total.take_new(), total.get()), (2, 5));
    }
}
