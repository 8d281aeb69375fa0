//! Checks that requests, leases and watches make progress while a fault lasts and a healthy majority exists.
//!
//! The fault is reverted only after every probe has succeeded. A client that waits for the faulty node therefore fails the check
//! however generous the time limit is, and a generous limit costs a passing run no time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use d_engine_net::{Client, ClientError, ClientOptions, KvChange, Watch, Watched, Watcher};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::faults::{POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::report::Report;
use crate::security::Caller;

/// Below the prefix of the load, whose watches expect to see every revision.
const WATCHED_KEY: &str = "chaos/probe/watched";
const OTHER_KEY: &str = "chaos/probe/other";
/// The TTL of the lease that is left to expire.
const SHORT_TTL: Duration = Duration::from_millis(500);

/// Something that must make progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Probe {
    /// A write by a client that was connected before the fault.
    Write,
    /// A write and a read by a new client, as in one run of the CLI.
    NewClient,
    Read,
    KeepAlive,
    /// A lease that is not renewed expires.
    Expiry,
    /// A watch that was opened before the fault delivers the write.
    Watch,
}

impl Probe {
    pub(crate) const ALL: [Self; 6] =
        [Self::Write, Self::NewClient, Self::Read, Self::KeepAlive, Self::Expiry, Self::Watch];

    /// How a violation begins.
    pub(crate) fn violation(self) -> String {
        format!("the probe {self:?} made no progress")
    }

    /// The name of its longest wait in the report.
    fn row(self) -> &'static str {
        match self {
            Self::Write => "slowest write in ms",
            Self::NewClient => "slowest new client in ms",
            Self::Read => "slowest read in ms",
            Self::KeepAlive => "slowest lease renewal in ms",
            Self::Expiry => "slowest lease expiry in ms",
            Self::Watch => "slowest watch event in ms",
        }
    }
}

pub(crate) struct Availability {
    caller: Caller,
    /// For each node, the addresses of all nodes, beginning with that one.
    endpoints: Vec<Vec<String>>,
    stopwatch: Stopwatch,
    clients: Option<Clients>,
}

/// The clients that are connected when a fault begins.
struct Clients {
    writer: Client,
    lease: u64,
    /// One on each node.
    readers: Vec<Client>,
    /// One on each node.
    watchers: Vec<Watcher>,
}

impl Availability {
    /// Each probe must succeed within `limit`.
    pub(crate) fn new(caller: Caller, addresses: &[String], limit: Duration) -> Self {
        let endpoints = (0..addresses.len()).map(|first| [&addresses[first..], &addresses[..first]].concat()).collect();
        Self { caller, endpoints, stopwatch: Stopwatch::new(limit), clients: None }
    }

    /// Connects new clients to every node of a healthy cluster; the earlier ones have left the nodes that had faults.
    pub(crate) async fn connect(&mut self) -> Result<(), String> {
        let patient = Stopwatch::new(RECOVERY_TIMEOUT);
        let writer = self.caller.client(&self.endpoints[0], ClientOptions::default())?;
        let (mut readers, mut watchers) = (Vec::new(), Vec::new());
        for endpoints in &self.endpoints {
            let reader = self.caller.client(endpoints, ClientOptions::default())?;
            patient.time(Probe::Read, async || reader.get(OTHER_KEY).await).await?;
            readers.push(reader);
            // A client spreads its watches over its endpoints in turn.
            watchers.push(patient.time(Probe::Watch, async || writer.watch(Watch::key(WATCHED_KEY)).await).await?);
        }
        // It can expire only if it is not renewed in time.
        let ttl = self.stopwatch.limit * 2;
        let lease = patient.time(Probe::Write, async || writer.lease_grant(ttl).await).await?.id;
        self.clients = Some(Clients { writer, lease, readers, watchers });
        Ok(())
    }

    /// Stops probing the watches until the next fault.
    pub(crate) fn close_watches(&mut self) {
        self.clients.iter_mut().for_each(|clients| clients.watchers.clear());
    }

    /// Runs all probes once, concurrently. The error names every probe that failed.
    pub(crate) async fn check(&mut self) -> Result<(), String> {
        let Clients { writer, lease, readers, watchers } = self.clients.as_mut().ok_or("no probe is connected")?;
        let (stopwatch, caller, writer, lease) = (&self.stopwatch, &self.caller, &*writer, *lease);
        let value = &fastrand::u64(..).to_string();
        let new_clients = self.endpoints.iter().map(|endpoints| {
            stopwatch.time(Probe::NewClient, async move || {
                let client = caller.client(endpoints, ClientOptions::default().without_session());
                let client = client.map_err(ClientError::malformed)?;
                client.put(OTHER_KEY, "").await?;
                client.get(OTHER_KEY).await.map(drop)
            })
        });
        let reads = readers
            .iter()
            .map(|reader| stopwatch.time(Probe::Read, async move || reader.get(OTHER_KEY).await.map(drop)));
        let events = watchers
            .iter_mut()
            .map(|watcher| stopwatch.time(Probe::Watch, async move || delivery(watcher, value).await));
        let (write, renewal, expiry, new_clients, reads, events) = tokio::join!(
            stopwatch.time(Probe::Write, async || writer.put(WATCHED_KEY, value.clone()).await.map(drop)),
            stopwatch.time(Probe::KeepAlive, async || writer.lease_keep_alive(lease).await.map(drop)),
            stopwatch.time(Probe::Expiry, async || expiry(writer).await),
            join_all(new_clients),
            join_all(reads),
            join_all(events),
        );
        let results = [vec![write, renewal, expiry], new_clients, reads, events];
        let failures: Vec<String> = results.into_iter().flatten().filter_map(Result::err).collect();
        if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
    }

    pub(crate) fn report(&self, report: &mut Report) {
        for (probe, time) in self.stopwatch.slowest.borrow().iter() {
            report.counts.insert(probe.row().to_owned(), u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        }
    }
}

/// Waits until the watch delivers a put of `value`.
async fn delivery(watcher: &mut Watcher, value: &str) -> Result<(), ClientError> {
    let is_awaited = |change: &KvChange| matches!(change, KvChange::Put { record, .. } if record.value == value);
    while !matches!(watcher.next().await?, Watched::Changes { changes, .. } if changes.iter().any(is_awaited)) {}
    Ok(())
}

/// Grants a lease and waits until it has expired.
async fn expiry(client: &Client) -> Result<(), ClientError> {
    let id = client.lease_grant(SHORT_TTL).await?.id;
    while client.lease_time_to_live(id, false).await?.lease.is_some() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Enforces the time limit, and records the longest time that each probe has taken.
struct Stopwatch {
    limit: Duration,
    slowest: RefCell<BTreeMap<Probe, Duration>>,
}

impl Stopwatch {
    fn new(limit: Duration) -> Self {
        Self { limit, slowest: RefCell::default() }
    }

    /// Retries `attempt` until it succeeds. No fault explains a rejection, such as that of a lease that has been lost.
    async fn time<T>(
        &self,
        probe: Probe,
        mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
    ) -> Result<T, String> {
        let (started, mut last) = (Instant::now(), "no response".to_owned());
        let attempts = async {
            loop {
                match attempt().await {
                    Ok(response) => return Ok(response),
                    Err(error @ ClientError::Rejected { .. }) => return Err(format!("{}: {error}", probe.violation())),
                    Err(error) => last = error.to_string(),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let result = timeout(self.limit, attempts).await;
        if result.is_ok() && started.elapsed() > self.limit / 5 {
            eprintln!("  the probe {probe:?} took {} ms; before that: {last}", started.elapsed().as_millis());
        }
        let mut slowest = self.slowest.borrow_mut();
        let slowest = slowest.entry(probe).or_default();
        *slowest = started.elapsed().max(*slowest);
        result.unwrap_or_else(|_| Err(format!("{} within {} s: {last}", probe.violation(), self.limit.as_secs())))
    }
}

#[cfg(test)]
mod tests {
    use d_engine_net::Reason;

    use super::*;

    #[tokio::test]
    async fn a_probe_may_fail_for_a_while_but_not_hang_or_keep_failing_or_be_rejected() {
        let (patient, hasty) = (Stopwatch::new(RECOVERY_TIMEOUT), Stopwatch::new(POLL_INTERVAL * 2));
        let mut results = vec![Ok(7), Err(ClientError::Unknown), Err(ClientError::unavailable("no leader"))];
        assert_eq!(patient.time(Probe::Write, async || results.pop().unwrap()).await, Ok(7));
        assert!(patient.slowest.borrow()[&Probe::Write] >= POLL_INTERVAL * 2);

        let silent = hasty.time::<()>(Probe::Watch, async || std::future::pending().await).await.unwrap_err();
        assert_eq!(silent, "the probe Watch made no progress within 0 s: no response");
        let refused = hasty.time::<()>(Probe::Read, async || Err(ClientError::unavailable("no leader"))).await;
        assert!(refused.unwrap_err().contains("no leader"));
        let lost = patient.time::<()>(Probe::KeepAlive, async || Err(Reason::LeaseNotFound { id: 1 }.into())).await;
        assert!(lost.unwrap_err().starts_with(&Probe::KeepAlive.violation()));
    }
}
