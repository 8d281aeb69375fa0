//! Checks the offset and drift of the nodes' clocks against this machine's.
//!
//! A node reads its clock between the request and the response, so a comparison is accurate to half the round-trip time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use d_engine_net::{Client, ClientError, Inspection};

use super::finding::{Finding, named};
use super::text::milliseconds;

const CHECK: &str = "clocks";
/// Clocks that differ by more spoil the order of log lines, and in the end the validity of certificates. The leases of reads and
/// keys do not depend on it.
const OFFSET_MAX_MICROS: f64 = 1e6;
/// Between the two looks at a clock that give its rate, at least; longer where answers take long.
const PAUSE_MIN: Duration = Duration::from_millis(300);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause in round trips: then the rate is known to a few per cent.
const PAUSE_ROUND_TRIPS: u32 = 50;
const MILLION: f64 = 1e6;

/// A node's clock beside this machine's.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Clock {
    /// Microseconds that it is ahead.
    pub(super) ahead: f64,
    /// How far off that may be, in microseconds.
    pub(super) error: f64,
    /// How much faster the clock of elections and leases runs, in parts per million.
    pub(super) faster_ppm: f64,
    /// How far off that may be.
    pub(super) faster_error_ppm: f64,
}

/// One look at both clocks.
#[derive(Debug, Clone, Copy)]
struct Look {
    /// Half a round trip after the question, which is when the node has most likely answered, in microseconds.
    here: f64,
    error: f64,
    ahead: f64,
    ticks: f64,
}

/// Compares the clocks of the node at `address` with this machine's.
pub(super) async fn compare(client: &Client, address: &str) -> Result<Clock, ClientError> {
    let origin = Instant::now();
    let first = look(client, address, origin).await?;
    let round_trips = Duration::from_secs_f64(first.error * 2.0 / MILLION).saturating_mul(PAUSE_ROUND_TRIPS);
    tokio::time::sleep(round_trips.clamp(PAUSE_MIN, PAUSE_MAX)).await;
    Ok(Clock::between(first, look(client, address, origin).await?))
}

async fn look(client: &Client, address: &str, origin: Instant) -> Result<Look, ClientError> {
    let (asked, now) = (origin.elapsed(), SystemTime::now());
    let Inspection { time_micros, ticks_micros, .. } = client.inspect(address, true).await?;
    let half = (origin.elapsed() - asked) / 2;
    let now = (now + half).duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(Look {
        here: micros(asked + half),
        error: micros(half),
        ahead: time_micros as f64 - micros(now),
        ticks: ticks_micros as f64,
    })
}

impl Clock {
    fn between(first: Look, second: Look) -> Self {
        let best = if first.error <= second.error { first } else { second };
        let passed = second.here - first.here;
        Self {
            ahead: best.ahead,
            error: best.error,
            faster_ppm: ((second.ticks - first.ticks) / passed - 1.0) * MILLION,
            faster_error_ppm: (first.error + second.error) / passed * MILLION,
        }
    }
}

/// Judges the clocks of nodes; `drift_ppm` is what their leases allow, and `by_lease` whether reads rely on it.
pub(super) fn judge(clocks: &[(u64, Clock)], drift_ppm: u32, by_lease: bool) -> Vec<Finding> {
    if clocks.is_empty() {
        return Vec::new();
    }
    let mut findings = apart(clocks);
    let too_different = |clock: &Clock| clock.faster_ppm.abs() - clock.faster_error_ppm > f64::from(drift_ppm);
    let allowed = f64::from(drift_ppm) / 1e4;
    for (node, clock) in clocks.iter().filter(|(_, clock)| too_different(clock)) {
        let (percent, how) = (clock.faster_ppm.abs() / 1e4, if clock.faster_ppm > 0.0 { "faster" } else { "slower" });
        let found = format!("the clock on node {node} runs {percent:.0}% {how} than the local clock");
        let finding = Finding::problem_if(by_lease, CHECK, found).of([*node]);
        findings.push(
            finding
                .expected(format!("clock drift below {allowed}%, as required for lease reads"))
                .advice("disable lease reads on every node until the clock is fixed:")
                .next("d-engine serve --set raft.lease_reads=false …"),
        );
    }
    if findings.is_empty() {
        let widest = |value: fn(&Clock) -> f64| clocks.iter().map(|(_, clock)| value(clock)).fold(0.0, f64::max);
        let offset = milliseconds(widest(|clock| clock.ahead.abs() + clock.error));
        let rate = widest(|clock| clock.faster_ppm.abs() + clock.faster_error_ppm) / 1e4;
        let found = format!("all clocks are within {offset} of the local clock, and drift is at most {rate:.1}%");
        findings.push(Finding::ok(
            CHECK,
            match rate <= allowed {
                true => format!("{found}; leases tolerate {allowed}%"),
                false => format!("{found}; network latency prevents a more precise measurement"),
            },
        ));
    }
    findings
}

/// Clocks that show another time than most.
fn apart(clocks: &[(u64, Clock)]) -> Vec<Finding> {
    // This machine's clock is one of them. In the middle is one that most agree with.
    let mut all: Vec<(Option<u64>, f64, f64)> = vec![(None, 0.0, 0.0)];
    all.extend(clocks.iter().map(|(node, clock)| (Some(*node), clock.ahead, clock.error)));
    all.sort_by(|one, other| one.1.total_cmp(&other.1));
    let (middle, usual, _) = all[(all.len() - 1) / 2];
    let whose = |node: Option<u64>| node.map_or_else(|| "this machine".to_owned(), |node| named(&[node]));
    let is_apart = |(_, ahead, error): &(Option<u64>, f64, f64)| (ahead - usual).abs() - error > OFFSET_MAX_MICROS;
    let finding = |(node, ahead, _): &(Option<u64>, f64, f64)| {
        let (seconds, how) = ((ahead - usual).abs() / MILLION, if *ahead > usual { "ahead of" } else { "behind" });
        Finding::warning(
            CHECK,
            format!("the clock on {} is {seconds:.1} s {how} the clock on {}", whose(*node), whose(middle)),
        )
        .of(*node)
        .expected("an offset below 1 s; log timestamps and certificate validity depend on the clock")
        .advice("enable time synchronization on the affected machine:")
        .next("sudo timedatectl set-ntp true")
    };
    all.iter().filter(|clock| is_apart(clock)).map(finding).collect()
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * MILLION
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(ahead_s: f64) -> Clock {
        Clock { ahead: ahead_s * MILLION, error: 200.0, faster_ppm: 40.0, faster_error_ppm: 900.0 }
    }

    #[test]
    fn the_clock_that_differs_from_most_is_named() {
        let found = |ahead: [f64; 3]| {
            let clocks: Vec<_> = (1..).zip(ahead.map(clock)).collect();
            judge(&clocks, 100_000, false).into_iter().map(|finding| finding.found).collect::<Vec<_>>()
        };
        assert_eq!(
            found([0.0, 0.01, -0.02]),
            ["all clocks are within 20 ms of the local clock, and drift is at most 0.1%; leases tolerate 10%"]
        );
        assert_eq!(found([0.0, 0.0, 35.0]), ["the clock on node 3 is 35.0 s ahead of the clock on node 1"]);
        assert_eq!(found([60.0, 60.0, 60.0]), ["the clock on this machine is 60.0 s behind the clock on node 1"]);
    }

    #[test]
    fn only_a_rate_that_is_certainly_off_counts() {
        let with = |faster_ppm, faster_error_ppm| Clock { faster_ppm, faster_error_ppm, ..clock(0.0) };
        let found = |clock, by_lease| judge(&[(1, clock)], 100_000, by_lease).remove(0);
        assert!(
            found(with(200_000.0, 150_000.0), true)
                .found
                .ends_with("network latency prevents a more precise measurement")
        );
        let off = found(with(-200_000.0, 5_000.0), true);
        assert_eq!(off.found, "the clock on node 1 runs 20% slower than the local clock");
        assert!(off.verdict > found(with(-200_000.0, 5_000.0), false).verdict);
    }

    #[test]
    fn two_looks_give_the_offset_and_the_rate() {
        let first = Look { here: 1_000.0, error: 500.0, ahead: 70.0, ticks: 5_000.0 };
        let second = Look { here: 1_001_000.0, error: 100.0, ahead: 80.0, ticks: 1_015_000.0 };
        let clock = Clock::between(first, second);
        assert_eq!((clock.ahead, clock.error), (80.0, 100.0));
        assert!((clock.faster_ppm - 10_000.0).abs() < 1e-3 && (clock.faster_error_ppm - 600.0).abs() < 1e-3);
    }
}
