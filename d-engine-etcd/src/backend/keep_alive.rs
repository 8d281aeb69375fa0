//! Batches the lease renewals of all clients into at most one log entry per 25 ms, however many keep-alives arrive.

use std::time::Duration;

use d_engine::command::{KvCommand, KvOutcome};
use d_engine_net::admission::{Forward, Write};
use d_engine_net::outcome_of;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::{Backend, Result, errors};

/// An eightieth of the shortest lease. Each entry costs every node a sync.
const PAUSE: Duration = Duration::from_millis(25);
/// Renewals in the queue, at most; further ones wait, and their streams are not read meanwhile.
const QUEUE_MAX: usize = 4_096;
/// An entry takes no further renewal once it has this many leases.
const ENTRY_LEASES: usize = 16_384;

/// The queue of renewals.
pub(crate) struct KeepAlives(mpsc::Sender<Renewal>);

/// Its other end.
pub(crate) struct Renewer(mpsc::Receiver<Renewal>);

/// The revision, and the milliseconds that each lease lasts from now on; 0: it has ended.
type Renewed = (u64, Vec<u64>);

struct Renewal {
    ids: Vec<u64>,
    done: oneshot::Sender<Result<Renewed>>,
}

impl KeepAlives {
    pub(crate) fn new() -> (Self, Renewer) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self(sender), Renewer(receiver))
    }

    /// Answers once a quorum holds the renewal. The caller has checked access.
    pub(crate) async fn renew(&self, ids: Vec<u64>) -> Result<Renewed> {
        let (done, renewed) = oneshot::channel();
        self.0.send(Renewal { ids, done }).await.map_err(|_| errors::STOPPED)?;
        renewed.await.map_err(|_| errors::STOPPED)?
    }
}

impl Renewer {
    pub(crate) async fn run(mut self, backend: &Backend) {
        while let Some(first) = self.0.recv().await {
            let (mut ids, mut renewals) = (first.ids.clone(), vec![first]);
            while ids.len() < ENTRY_LEASES
                && let Ok(next) = self.0.try_recv()
            {
                ids.extend(&next.ids);
                renewals.push(next);
            }
            let mut renewed = propose(backend, ids).await.map(|(revision, ttls_ms)| (revision, ttls_ms.into_iter()));
            for Renewal { ids, done } in renewals {
                let own = renewed.as_mut().map(|(revision, ttls_ms)| (*revision, ttls_ms.take(ids.len()).collect()));
                // An error: the client has gone.
                let _ = done.send(own.map_err(|status| status.clone()));
            }
            sleep(PAUSE).await;
        }
    }
}

/// A renewal may be applied twice, so one that a change of leader has cut off is repeated.
async fn propose(backend: &Backend, ids: Vec<u64>) -> Result<Renewed> {
    let write = Write::Request(KvCommand::LeaseKeepAlive { ids }.into());
    let write = backend.own.admit(write, usize::MAX).await.map_err(|error| backend.status_of(error))?;
    let deadline = Instant::now() + 2 * backend.election_timeout();
    loop {
        match backend.own.submit(write.clone(), Forward::ToLeader).await.and_then(outcome_of) {
            Ok((_, KvOutcome::LeasesKept { revision, ttls_ms })) => return Ok((revision, ttls_ms)),
            Ok(_) => return Err(errors::unexpected()),
            Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
            Err(error) => return Err(backend.status_of(error)),
        }
    }
}
