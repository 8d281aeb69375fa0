//! The honest client: writes and reads at a steady rate, whatever the others do.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use d_engine_net::{Client, ClientError};
use tokio::runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// Time from one call to the next: half are writes, half are linearizable reads.
const INTERVAL: Duration = Duration::from_millis(10);
const KEYS: u64 = 100;

/// What the client has seen since this was last taken.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// From the moment at which each call was due, so that a call that had to wait for the one before counts in full.
    latencies: Vec<Duration>,
    /// The last errors.
    pub(crate) errors: Vec<String>,
}

impl Seen {
    pub(crate) fn calls(&self) -> usize {
        self.latencies.len()
    }

    pub(crate) fn quantile(&mut self, share: f64) -> Duration {
        self.latencies.sort_unstable();
        let at = (self.latencies.len() as f64 * share) as usize;
        self.latencies.get(at.min(self.latencies.len().saturating_sub(1))).copied().unwrap_or_default()
    }
}

/// The client, on a thread that does nothing else.
pub(crate) struct Honest {
    seen: Arc<Mutex<Seen>>,
    stop: watch::Sender<()>,
    thread: JoinHandle<()>,
}

impl Honest {
    pub(crate) fn start(addresses: &[String]) -> Result<Self, String> {
        let client = Client::new(addresses).map_err(|error| error.to_string())?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
        let seen = Arc::default();
        let (stop, stopped) = watch::channel(());
        let calls = call_until(stopped, client, Arc::clone(&seen));
        let thread = std::thread::spawn(move || runtime.block_on(calls));
        Ok(Self { seen, stop, thread })
    }

    pub(crate) fn take(&self) -> Seen {
        std::mem::take(&mut self.seen.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn stop(self) {
        drop(self.stop);
        // A panic has been printed.
        let _ = self.thread.join();
    }
}

async fn call_until(mut stopped: watch::Receiver<()>, client: Client, seen: Arc<Mutex<Seen>>) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut calls = JoinSet::new();
    for number in 0_u64.. {
        let due = tokio::select! {
            due = ticks.tick() => due,
            _ = stopped.changed() => break,
        };
        while calls.try_join_next().is_some() {}
        let (client, seen) = (client.clone(), Arc::clone(&seen));
        calls.spawn(async move {
            let done = call(&client, number).await;
            let took = Instant::now() - due;
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.latencies.push(took);
            seen.errors.extend(done.err().map(|error| error.to_string()));
        });
    }
}

async fn call(client: &Client, number: u64) -> Result<(), ClientError> {
    let key = format!("honest/{}", number / 2 % KEYS);
    if number.is_multiple_of(2) {
        client.put(key, vec![b'v'; 100]).await.map(drop)
    } else {
        client.get(key).await.map(drop)
    }
}
