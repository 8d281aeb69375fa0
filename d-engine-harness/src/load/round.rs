//! The latencies and errors of one round, and their JSON form, in which they pass from one process to another.

use std::fmt::Display;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::{Cost, Result, nanoseconds};

/// Longer latencies count as this.
const LATENCY_MAX: Duration = Duration::from_secs(60);

/// The latencies, errors and cost of one round.
#[derive(Debug)]
pub struct Round {
    pub(crate) outcomes: Outcomes,
    pub(crate) took: Duration,
    pub(crate) cost: Cost,
}

/// Latencies and errors of callers.
#[derive(Debug)]
pub(crate) struct Outcomes {
    pub(crate) latencies: Histogram<u64>,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
}

impl Outcomes {
    pub(crate) fn new() -> Result<Self> {
        // Nanoseconds, with three significant digits.
        let latencies = Histogram::new_with_bounds(1, nanoseconds(LATENCY_MAX), 3)?;
        Ok(Self { latencies, errors: 0, first_error: None })
    }

    pub(crate) fn fail(&mut self, error: impl Display) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| error.to_string());
    }

    pub(crate) fn add(&mut self, other: &Self) -> Result<()> {
        self.latencies.add(&other.latencies)?;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or_else(|| other.first_error.clone());
        Ok(())
    }
}

impl Round {
    /// Calls answered per second.
    #[must_use]
    pub fn per_second(&self) -> f64 {
        self.outcomes.latencies.len() as f64 / self.took.as_secs_f64()
    }

    /// Calls answered.
    #[must_use]
    pub fn answered(&self) -> u64 {
        self.outcomes.latencies.len()
    }

    /// Calls that failed.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.outcomes.errors
    }

    /// The first error, if calls failed.
    #[must_use]
    pub fn first_error(&self) -> Option<&str> {
        self.outcomes.first_error.as_deref()
    }

    /// Median latency in nanoseconds.
    #[must_use]
    pub fn median_ns(&self) -> u64 {
        self.outcomes.latencies.value_at_quantile(0.5)
    }

    /// Adds the cost of other processes that took part.
    pub fn add_cost(&mut self, used: Cost) {
        self.cost += used;
    }

    /// Counts only the cost of other processes.
    pub fn set_cost(&mut self, used: Cost) {
        self.cost = used;
    }

    /// The whole round as JSON, for [`Round::from_json`].
    #[must_use]
    pub fn json(&self) -> Value {
        let latencies: Vec<_> = self
            .outcomes
            .latencies
            .iter_recorded()
            .map(|counted| [counted.value_iterated_to(), counted.count_at_value()])
            .collect();
        json!({
            "latencies": latencies, "errors": self.outcomes.errors, "first_error": self.outcomes.first_error,
            "took_ns": nanoseconds(self.took), "processor_ns": nanoseconds(self.cost.processor),
            "switches": self.cost.switches,
        })
    }

    /// Reads a round that another process has measured.
    ///
    /// # Errors
    /// A field is missing or is no number.
    pub fn from_json(value: &Value) -> Result<Self> {
        let number = |name: &str| {
            value[name]
                .as_u64()
                .ok_or_else(|| format!("invalid round: {name} is missing or is not an unsigned integer: {value}"))
        };
        let mut outcomes = Outcomes::new()?;
        for counted in value["latencies"].as_array().into_iter().flatten() {
            let (Some(latency), Some(count)) = (counted[0].as_u64(), counted[1].as_u64()) else {
                return Err(format!("invalid latency record: expected two numbers, found {counted}").into());
            };
            outcomes.latencies.saturating_record_n(latency, count);
        }
        outcomes.errors = number("errors")?;
        outcomes.first_error = value["first_error"].as_str().map(str::to_owned);
        let cost = Cost { processor: Duration::from_nanos(number("processor_ns")?), switches: number("switches")? };
        Ok(Self { outcomes, took: Duration::from_nanos(number("took_ns")?), cost })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_the_same_after_json() {
        let mut outcomes = Outcomes::new().unwrap();
        for latency in (1..100_000).chain([LATENCY_MAX.as_nanos() as u64]) {
            outcomes.latencies.saturating_record(latency);
        }
        outcomes.fail("refused");
        let cost = Cost { processor: Duration::from_micros(7), switches: 9 };
        let round = Round { outcomes, took: Duration::from_millis(3), cost };
        let text = round.json().to_string();
        let other = Round::from_json(&serde_json::from_str(&text).unwrap()).unwrap();
        assert_eq!(other.outcomes.latencies, round.outcomes.latencies);
        assert_eq!((other.errors(), other.first_error()), (1, Some("refused")));
        assert_eq!((other.took, other.cost), (round.took, cost));
        assert!(Round::from_json(&json!({ "took_ns": 1 })).is_err());
    }
}
