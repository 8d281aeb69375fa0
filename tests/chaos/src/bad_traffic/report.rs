//! The figures of each load, and what they must not exceed.

use std::time::Duration;

use serde_json::json;

/// p99 of the honest client under load, in multiples of its quiet value.
const SLOWDOWN_MAX: u32 = 3;
/// A p99 below this is accepted whatever the quiet value: the load itself takes processor time from the nodes, and on two cores a
/// thread then waits for a few time slices.
const SCHEDULING_NOISE: Duration = Duration::from_millis(100);
/// Resident memory of a node, at most.
const RESIDENT_MIB_MAX: u64 = 256;

/// What one load did to the honest client and to the nodes.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) name: String,
    pub(crate) calls: usize,
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
    pub(crate) errors: Vec<String>,
    /// Highest resident memory of a node, in bytes.
    pub(crate) resident: u64,
    /// Most file descriptors of a node.
    pub(crate) descriptors: usize,
    /// All nodes are in the same term with the same leader as before.
    pub(crate) led_on: bool,
}

impl Measured {
    /// Combines one or more rounds of a load: the median of each latency, and the sum or the worst of everything else.
    pub(crate) fn of_rounds(rounds: &[Self]) -> Self {
        let median = |latency: fn(&Self) -> Duration| {
            let mut all: Vec<Duration> = rounds.iter().map(latency).collect();
            all.sort_unstable();
            all[all.len() / 2]
        };
        Self {
            name: rounds[0].name.clone(),
            calls: rounds.iter().map(|round| round.calls).sum(),
            p50: median(|round| round.p50),
            p99: median(|round| round.p99),
            errors: rounds.iter().flat_map(|round| round.errors.clone()).collect(),
            resident: rounds.iter().map(|round| round.resident).fold(0, u64::max),
            descriptors: rounds.iter().map(|round| round.descriptors).fold(0, usize::max),
            led_on: rounds.iter().all(|round| round.led_on),
        }
    }

    pub(crate) fn line(&self) -> String {
        let millis = |time: Duration| time.as_secs_f64() * 1000.0;
        format!(
            "{:<10} {:>6} {:>6} {:>10.1} {:>10.1} {:>9} {:>12}",
            self.name,
            self.calls,
            self.errors.len(),
            millis(self.p50),
            millis(self.p99),
            self.resident >> 20,
            self.descriptors
        )
    }

    /// That the honest client was slower than allowed.
    fn slowness(&self, quiet: Duration) -> Option<String> {
        let allowed = (quiet * SLOWDOWN_MAX).max(SCHEDULING_NOISE);
        let found = format!("an honest call took {:?} (p99); at most {allowed:?} are accepted", self.p99);
        (self.p99 > allowed).then_some(found)
    }

    fn violations(&self, quiet: Duration) -> Vec<String> {
        let mut found = Vec::from_iter(self.slowness(quiet));
        if let Some(error) = self.errors.first() {
            found.push(format!("{} honest calls failed, the first: {error}", self.errors.len()));
        }
        if self.resident >> 20 >= RESIDENT_MIB_MAX {
            found.push(format!("a node had {} MiB of memory, not below {RESIDENT_MIB_MAX}", self.resident >> 20));
        }
        if !self.led_on {
            found.push("the term or the leader changed".to_owned());
        }
        found.into_iter().map(|why| format!("{}: {why}", self.name)).collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The quiet first.
    measured: Vec<Measured>,
    pub(crate) violations: Vec<String>,
}

impl Report {
    /// p99 of the quiet.
    fn quiet(&self, measured: &Measured) -> Duration {
        self.measured.first().map_or(measured.p99, |quiet| quiet.p99)
    }

    pub(crate) fn add(&mut self, measured: Measured) {
        self.violations.extend(measured.violations(self.quiet(&measured)));
        self.measured.push(measured);
    }

    pub(crate) fn table(&self) -> String {
        let head = "traffic     calls errors   p50 (ms)   p99 (ms)  MiB/node  descriptors\n".to_owned();
        self.measured.iter().fold(head, |table, measured| table + &measured.line() + "\n")
    }

    pub(crate) fn json(&self) -> String {
        let rows = self.measured.iter().map(|measured| {
            json!({
                "traffic": measured.name,
                "calls": measured.calls,
                "errors": measured.errors.len(),
                "p50_us": measured.p50.as_micros() as u64,
                "p99_us": measured.p99.as_micros() as u64,
                "resident_mib_max": measured.resident >> 20,
                "descriptors_max": measured.descriptors,
            })
        });
        json!({ "ok": self.violations.is_empty(), "loads": rows.collect::<Vec<_>>(), "violations": self.violations })
            .to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(name: &str, p99_ms: u64) -> Measured {
        Measured {
            name: name.to_owned(),
            calls: 100,
            p50: Duration::from_millis(2),
            p99: Duration::from_millis(p99_ms),
            errors: Vec::new(),
            resident: 30 << 20,
            descriptors: 40,
            led_on: true,
        }
    }

    #[test]
    fn latency_is_the_median_of_the_rounds_and_any_round_can_break_another_limit() {
        let deposed = Measured { led_on: false, ..measured("idle", 1) };
        let all = Measured::of_rounds(&[measured("idle", 900), deposed, measured("idle", 20)]);
        assert_eq!((all.p99, all.calls, all.led_on), (Duration::from_millis(20), 300, false));
    }

    #[test]
    fn a_load_may_triple_the_quiet_latency_and_breaches_are_named_with_it() {
        let mut report = Report::default();
        report.add(measured("quiet", 50));
        report.add(measured("idle", 150));
        assert!(report.violations.is_empty());
        report.add(measured("slow", 151));
        report.add(Measured { resident: 256 << 20, led_on: false, ..measured("large", 1) });
        let found: Vec<_> = report.violations.iter().map(|violation| &violation[..5]).collect();
        assert_eq!(found, ["slow:", "large", "large"], "{:?}", report.violations);
    }
}
