//! A closed loop of numbered requests, which gives several systems the same work.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use three_nodes::Result;
use tokio::task::JoinSet;

/// When the clients stop sending requests.
#[derive(Clone, Copy)]
pub(crate) enum Until {
    Count(u64),
    /// At least one request is sent.
    Elapsed(Duration),
}

/// The requests of a loop, all of which have succeeded.
pub(crate) struct Completed {
    pub(crate) count: u64,
    took: Duration,
}

impl Completed {
    /// Times `run`, which returns the number of its requests.
    pub(crate) async fn timed(run: impl Future<Output = Result<u64>>) -> Result<Self> {
        let started = Instant::now();
        let count = run.await?;
        Ok(Self { count, took: started.elapsed() })
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.count as f64 / self.took.as_secs_f64()
    }

    /// Divides a CPU time among the requests.
    pub(crate) fn micros_each(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() * 1e6 / self.count as f64
    }
}

/// Calls `request` with 0, 1, 2 and so on, with `clients` requests in flight. Stops at the first error.
pub(crate) async fn repeat<F, E>(
    clients: usize,
    until: Until,
    request: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Result<Completed>
where
    F: Future<Output = std::result::Result<(), E>> + Send,
    E: Display,
{
    let (started, next, mut tasks) = (Instant::now(), Arc::new(AtomicU64::new(0)), JoinSet::new());
    let is_due = move |number| match until {
        Until::Count(count) => number < count,
        Until::Elapsed(time) => number == 0 || started.elapsed() < time,
    };
    for _ in 0..clients {
        let (request, next) = (request.clone(), Arc::clone(&next));
        tasks.spawn(async move {
            let mut count = 0;
            while let number = next.fetch_add(1, Ordering::Relaxed)
                && is_due(number)
            {
                request(number).await.map_err(|error| error.to_string())?;
                count += 1;
            }
            Ok::<u64, String>(count)
        });
    }
    let mut count = 0;
    while let Some(done) = tasks.join_next().await {
        count += done??;
    }
    Ok(Completed { count, took: started.elapsed() })
}

/// A random number below `limit` that depends only on the number of the request.
pub(crate) fn pick(request: u64, limit: u64) -> u64 {
    fastrand::Rng::with_seed(request).u64(..limit)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn every_number_is_requested_once() {
        let (sender, numbers) = std::sync::mpsc::channel();
        let completed = repeat(7, Until::Count(100), move |number| ready(sender.send(number))).await.unwrap();
        let mut numbers = Vec::from_iter(numbers.try_iter());
        numbers.sort_unstable();
        assert_eq!((completed.count, numbers), (100, Vec::from_iter(0..100)));
    }

    #[tokio::test]
    async fn the_shortest_loop_sends_a_request_and_reports_its_error() {
        let result = repeat(3, Until::Elapsed(Duration::ZERO), |_| ready(Err("refused"))).await;
        assert_eq!(result.err().unwrap().to_string(), "refused");
    }
}
