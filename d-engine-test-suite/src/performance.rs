//! Coarse timed checks. They run only on demand, and never decide whether a law holds.

use std::time::{Duration, Instant};

use d_engine_core::Error;

use crate::suite::law::say;

/// The published thresholds for `n` entries persisted or applied at once, of which `measure` returns the time.
pub(crate) async fn check<F>(suite: &str, mut measure: impl FnMut(u64) -> F) -> Result<(), Error>
where
    F: Future<Output = Result<Duration, Error>>,
{
    let smoke = median_of_3(100, &mut measure).await?;
    let scaled = median_of_3(1_000, &mut measure).await?;
    let many = median_of_3(10_000, &mut measure).await?;
    say(&format!("{suite}: 100 entries in {smoke:?}, 1,000 in {scaled:?}, 10,000 in {many:?}"));
    at_most("100 entries", smoke, Duration::from_secs(1))?;
    at_most("10,000 entries", many, Duration::from_secs(1))?;
    // Below this the clock and the scheduler are measured, not the store.
    let base = smoke.max(Duration::from_micros(100));
    at_most("1,000 entries (allowed to take 30 times as long as 100 entries)", scaled, base * 30)
}

async fn median_of_3<F>(n: u64, measure: &mut impl FnMut(u64) -> F) -> Result<Duration, Error>
where
    F: Future<Output = Result<Duration, Error>>,
{
    let mut times = [Duration::ZERO; 3];
    for time in &mut times {
        *time = measure(n).await?;
    }
    times.sort_unstable();
    Ok(times[1])
}

fn at_most(what: &str, found: Duration, limit: Duration) -> Result<(), Error> {
    if found <= limit {
        return Ok(());
    }
    Err(Error::backend(format!("processing {what} took {found:?}, which exceeds the limit of {limit:?}")))
}

/// The time that `work` takes.
pub(crate) async fn time(work: impl Future<Output = Result<(), Error>>) -> Result<Duration, Error> {
    let start = Instant::now();
    work.await?;
    Ok(start.elapsed())
}
