//! A closed-loop or open-loop load generator for any asynchronous call, which measures throughput, latency and CPU time.
//!
//! [`Load::run`] measures one system. To compare several, alternate [`Load::round`] between them, so that noise on the
//! machine affects them all, and build [`Figures`] from each system's rounds.

mod cost;
mod recorder;
mod round;
mod spread;

pub use cost::Cost;
pub use round::Round;
pub use spread::Spread;

use std::error::Error;
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until, timeout_at};

use recorder::{Histograms, Recorder};
use round::Outcomes;

/// The result of a measurement.
pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A call that takes longer than this after the end of its round is aborted and counts as an error.
const GRACE: Duration = Duration::from_secs(10);

/// The load: how many callers, how often, how long.
#[derive(Debug, Clone)]
pub struct Load {
    /// Callers, each with one call in flight; in an open loop the most calls that can be in flight.
    pub clients: usize,
    /// Calls per second of an open loop; `None` is a closed loop, in which callers call again once answered.
    pub rate: Option<u64>,
    /// Duration of a round.
    pub round: Duration,
    /// Rounds of [`Load::run`], without the warm-up round.
    pub rounds: usize,
}

impl Load {
    /// Runs a warm-up round and then the rounds that count. `call` gets a random number.
    ///
    /// # Errors
    /// A caller panicked.
    pub async fn run<F, E>(&self, call: impl Fn(u64) -> F + Clone + Send + 'static) -> Result<Figures>
    where
        F: Future<Output = std::result::Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        self.round(call.clone()).await?;
        let mut rounds = Vec::new();
        for _ in 0..self.rounds {
            rounds.push(self.round(call.clone()).await?);
        }
        Figures::new(self, rounds)
    }

    /// Runs one round.
    ///
    /// # Errors
    /// A caller panicked. Calls that fail are counted instead.
    pub async fn round<F, E>(&self, call: impl Fn(u64) -> F + Clone + Send + 'static) -> Result<Round>
    where
        F: Future<Output = std::result::Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let (begun, before) = (Instant::now(), Cost::of_this_process());
        let until = begun + self.round;
        let next = Arc::new(AtomicU64::new(0));
        let histograms = Histograms::new()?;
        let mut callers = Vec::new();
        for caller in 0..self.clients {
            let arrivals = self.rate.map(|rate| Arrivals { rate, begun, next: Arc::clone(&next) });
            let (mut recorder, call) = (Recorder::new(&histograms, caller), call.clone());
            callers.push(tokio::spawn(async move {
                if timeout_at(until + GRACE, calls(arrivals, until, call, &mut recorder)).await.is_err() {
                    recorder
                        .record_error(format_args!("no response within {} s of the end of the round", GRACE.as_secs()));
                }
            }));
        }
        for caller in callers {
            caller.await?;
        }
        let (took, cost) = (begun.elapsed(), Cost::of_this_process().since(before));
        Ok(Round { outcomes: histograms.sum()?, took, cost })
    }
}

/// When the calls of an open loop are due: in bursts on whole milliseconds, the resolution of timers.
struct Arrivals {
    rate: u64,
    begun: Instant,
    next: Arc<AtomicU64>,
}

impl Arrivals {
    fn next_due(&self) -> Instant {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.begun + Duration::from_millis((number * 1000).div_ceil(self.rate.max(1)))
    }
}

async fn calls<F, E>(arrivals: Option<Arrivals>, until: Instant, call: impl Fn(u64) -> F, recorder: &mut Recorder)
where
    F: Future<Output = std::result::Result<(), E>>,
    E: Display,
{
    let mut answered = Instant::now();
    loop {
        // Latency counts from when the call was due, so that waiting for a free caller is part of it.
        let due = arrivals.as_ref().map_or(answered, Arrivals::next_due);
        if due >= until {
            return;
        }
        if arrivals.is_some() {
            sleep_until(due).await;
        }
        let outcome = call(fastrand::u64(..)).await;
        answered = Instant::now();
        match outcome {
            Ok(()) => recorder.record(nanoseconds(answered.saturating_duration_since(due))),
            Err(error) => recorder.record_error(error),
        }
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// The figures of one measurement.
#[derive(Debug, Default)]
pub struct Figures {
    api: String,
    work: String,
    clients: usize,
    offered: Option<u64>,
    /// Calls per second, of the rounds or of the runs.
    rate: Spread,
    errors: u64,
    first_error: Option<String>,
    /// Nanoseconds at 0.5, 0.99, 0.999 and 1.
    quantiles: [u64; 4],
    /// Of this process and of those added with [`Round::add_cost`].
    processor_us_per_call: f64,
    /// Context switches of the same processes.
    switches_per_call: f64,
    /// Runs of which these are the medians.
    runs: usize,
}

impl Figures {
    /// Names the columns of [`Figures::line`].
    pub const HEADINGS: &str = "api       workload   clients   requests/s (min–max)             p50       p99     \
                                p99.9       max    CPU/req  errors";

    /// Summarizes the rounds of one run.
    ///
    /// # Errors
    /// None: all histograms have the same bounds.
    pub fn new(load: &Load, rounds: Vec<Round>) -> Result<Self> {
        let rate = Spread::of(rounds.iter().map(Round::per_second)).unwrap_or_default();
        let (mut all, mut cost) = (Outcomes::new()?, Cost::default());
        for round in rounds {
            cost += round.cost;
            all.add(&round.outcomes)?;
        }
        let answered = all.latencies.len().max(1) as f64;
        Ok(Self {
            clients: load.clients,
            offered: load.rate,
            rate,
            errors: all.errors,
            first_error: all.first_error,
            quantiles: [0.5, 0.99, 0.999, 1.0].map(|quantile| all.latencies.value_at_quantile(quantile)),
            processor_us_per_call: cost.processor.as_secs_f64() * 1e6 / answered,
            switches_per_call: cost.switches as f64 / answered,
            runs: 1,
            ..Self::default()
        })
    }

    /// Summarizes several runs of the same measurement by the medians of their figures; a single run stays as it is.
    #[must_use]
    pub fn of_runs(mut runs: Vec<Self>) -> Option<Self> {
        if runs.len() < 2 {
            return runs.pop();
        }
        let median = |of: &dyn Fn(&Self) -> f64| Spread::of(runs.iter().map(of)).unwrap_or_default().median;
        let latency = |place: usize| {
            let mut latencies: Vec<u64> = runs.iter().map(|run| run.quantiles[place]).collect();
            latencies.sort_unstable();
            latencies[latencies.len() / 2]
        };
        Some(Self {
            api: runs[0].api.clone(),
            work: runs[0].work.clone(),
            clients: runs[0].clients,
            offered: runs[0].offered,
            rate: Spread::of(runs.iter().map(Self::median))?,
            errors: runs.iter().map(|run| run.errors).sum(),
            first_error: runs.iter().find_map(|run| run.first_error.clone()),
            quantiles: [0, 1, 2, 3].map(latency),
            processor_us_per_call: median(&|run| run.processor_us_per_call),
            switches_per_call: median(&|run| run.switches_per_call),
            runs: runs.len(),
        })
    }

    /// Names the system that was called, and the kind of call.
    #[must_use]
    pub fn named(self, api: impl Into<String>, work: impl Into<String>) -> Self {
        Self { api: api.into(), work: work.into(), ..self }
    }

    /// Calls per second, median.
    #[must_use]
    pub fn median(&self) -> f64 {
        self.rate.median
    }

    /// Calls per second, lowest and highest.
    #[must_use]
    pub fn extremes(&self) -> (f64, f64) {
        (self.rate.lowest, self.rate.highest)
    }

    /// The system that was called, as it was [named](Figures::named).
    #[must_use]
    pub fn api(&self) -> &str {
        &self.api
    }

    /// The kind of call, as it was [named](Figures::named).
    #[must_use]
    pub fn work(&self) -> &str {
        &self.work
    }

    /// Callers.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients
    }

    /// The first error, if calls failed.
    #[must_use]
    pub fn first_error(&self) -> Option<&str> {
        self.first_error.as_deref()
    }

    /// Median and 99th percentile of the latency, in nanoseconds.
    #[must_use]
    pub fn latencies_ns(&self) -> (u64, u64) {
        (self.quantiles[0], self.quantiles[1])
    }

    /// CPU time per call in microseconds, of this process and of those added with [`Round::add_cost`].
    #[must_use]
    pub fn cpu_us_per_call(&self) -> f64 {
        self.processor_us_per_call
    }

    /// One line of a table, in the columns of [`Figures::HEADINGS`].
    #[must_use]
    pub fn line(&self) -> String {
        let (min, max) = self.extremes();
        let [p50, p99, p999, longest] = self.quantiles.map(latency_text);
        let rate = format!("{:.0} ({min:.0}–{max:.0})", self.median());
        format!(
            "{:<9} {:<10} {:>7}  {rate:>26}  {p50:>8}  {p99:>8}  {p999:>8}  {longest:>8}  {:>6.1} µs  {:>6}",
            self.api, self.work, self.clients, self.processor_us_per_call, self.errors,
        )
    }

    /// All figures as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        let (min, max) = self.extremes();
        let [p50, p99, p999, longest] = self.quantiles;
        let mut found = json!({
            "api": self.api, "work": self.work, "clients": self.clients, "offered_per_second": self.offered,
            "per_second": { "median": self.median(), "min": min, "max": max },
            "latency_ns": { "p50": p50, "p99": p99, "p999": p999, "max": longest },
            "cpu_us_per_call": self.processor_us_per_call, "switches_per_call": self.switches_per_call,
            "errors": self.errors, "first_error": self.first_error,
        });
        if self.runs > 1 {
            found["runs"] = self.runs.into();
        }
        found
    }
}

/// A latency rounded to a whole number of the largest unit that fits, such as `843µs`.
fn latency_text(ns: u64) -> String {
    let (unit, name) = match ns {
        0..1_000 => (1, "ns"),
        1_000..1_000_000 => (1_000, "µs"),
        1_000_000..1_000_000_000 => (1_000_000, "ms"),
        _ => (1_000_000_000, "s"),
    };
    format!("{}{name}", ns.saturating_add(unit / 2) / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(rate: Option<u64>) -> Load {
        Load { clients: 2, rate, round: Duration::from_secs(1), rounds: 2 }
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_loop_keeps_its_rate_and_latency_counts_from_when_a_call_was_due() {
        let slow = |_| async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            Ok::<(), String>(())
        };
        // Two callers of 100 ms manage 20 calls per second.
        let found = load(Some(10)).run(slow).await.unwrap();
        assert!((9.0..=11.0).contains(&found.median()) && found.latencies_ns().1 < 120_000_000, "{}", found.line());
        let late = load(Some(40)).run(slow).await.unwrap();
        assert!(late.latencies_ns().1 > 300_000_000, "{}", late.line());
    }

    #[tokio::test(start_paused = true)]
    async fn failed_calls_are_counted_and_the_first_error_is_kept() {
        let fails = |_| async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            Err::<(), _>("refused")
        };
        let found = load(None).run(fails).await.unwrap();
        assert_eq!((found.errors, found.first_error(), found.median()), (40, Some("refused"), 0.0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_without_an_answer_is_aborted_and_counts_as_an_error() {
        let round = load(None).round(|_| std::future::pending::<std::result::Result<(), String>>()).await.unwrap();
        assert_eq!(round.errors(), 2);
    }

    #[test]
    fn figures_of_several_runs_are_the_medians_of_the_runs() {
        let run = |rate: f64, p50: u64, error: Option<&str>| Figures {
            rate: Spread { lowest: 0.0, median: rate, highest: 1e9 },
            quantiles: [p50; 4],
            errors: error.iter().len() as u64,
            first_error: error.map(str::to_owned),
            runs: 1,
            ..Figures::default()
        };
        let found =
            Figures::of_runs(vec![run(3.0, 30, None), run(1.0, 10, Some("refused")), run(2.0, 20, None)]).unwrap();
        assert_eq!((found.median(), found.extremes(), found.latencies_ns()), (2.0, (1.0, 3.0), (20, 20)));
        assert_eq!((found.errors, found.first_error(), &found.json()["runs"]), (1, Some("refused"), &json!(3)));
        let single = Figures::of_runs(vec![run(3.0, 30, None)]).unwrap();
        assert_eq!(single.extremes(), (0.0, 1e9), "one run keeps the spread of its rounds");
        assert!(single.json().get("runs").is_none());
    }
}
