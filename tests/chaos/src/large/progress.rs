//! Detection of hangs that a busy machine does not trigger: requests count as progress, and waiting for a CPU does not count as time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::rc::Rc;
use std::time::Duration;

use d_engine_harness::processes::Usage;
use d_engine_net::{Client, ClientError, ClientOptions};
use tokio::time::sleep;

use crate::faults::POLL_INTERVAL;

/// The interval between two checks of the nodes.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// Long enough for a session to learn the outcome of every write before the run reports a hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// A client that retries until it succeeds, and counts its successes.
#[derive(Clone)]
pub(super) struct Requests {
    pub(super) client: Client,
    pub(super) machine: Machine,
    pub(super) progress: Rc<Progress>,
}

/// The state machine that the nodes run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Machine {
    KeyValue,
    /// The document store of `examples/rocksdb-cluster`.
    Documents,
    /// The inventory of `examples/sqlite-cluster`.
    Inventory,
}

#[derive(Default)]
pub(super) struct Progress {
    pub(super) requests: Cell<u64>,
    /// The latest error since the latest success.
    pub(super) error: RefCell<Option<ClientError>>,
}

impl Requests {
    pub(super) fn new(addresses: &[String], machine: Machine, progress: Rc<Progress>) -> Result<Self, String> {
        let client = Client::with_options(addresses, ClientOptions::default().timeout(REQUEST_TIMEOUT));
        Ok(Self { client: client.map_err(|error| error.to_string())?, machine, progress })
    }

    /// Retries a request for as long as that is safe.
    pub(super) async fn send<T, F>(&self, request: impl Fn() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            match request().await {
                Ok(response) => {
                    self.progress.requests.set(self.progress.requests.get() + 1);
                    self.progress.error.take();
                    return Ok(response);
                }
                Err(error @ ClientError::Rejected { .. }) => return Err(error.to_string()),
                // The examples recognise a retry themselves.
                Err(error @ ClientError::Unknown) if self.machine == Machine::KeyValue => return Err(error.to_string()),
                Err(error) => self.progress.error.replace(Some(error)),
            };
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries an idempotent request after any error. It does not count as progress, so it can be used to poll.
    pub(super) async fn insist<T, F>(&self, request: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            match request().await {
                Ok(response) => return response,
                Err(error) => self.progress.error.replace(Some(error)),
            };
            sleep(TICK).await;
        }
    }
}

/// Measures the time that processes spend running or sleeping, but not waiting for a CPU. A deadlock and an endless loop both advance it.
#[derive(Default)]
pub(super) struct WorkClock {
    cpu_by_pid: BTreeMap<u32, Duration>,
    /// The CPU time of all processes since this was last reset.
    pub(super) cpu: Duration,
}

impl WorkClock {
    /// Returns how much of the last [`TICK`] counts.
    pub(super) fn tick(&mut self, pids: &[u32]) -> Duration {
        let mut cpu = Duration::ZERO;
        for (pid, usage) in pids.iter().filter_map(|pid| Some((*pid, Usage::of(*pid)?))) {
            cpu += usage.cpu.saturating_sub(self.cpu_by_pid.insert(pid, usage.cpu).unwrap_or_default());
        }
        self.cpu += cpu;
        if pids.iter().copied().any(is_runnable) { cpu.min(TICK) } else { TICK }
    }
}

fn is_runnable(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('R')))
}
