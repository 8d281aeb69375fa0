//! The workload on a typed application: a bank, which is upgraded under load.
//!
//! The cluster starts on version 1. In the first round one node runs version 2, and the upgrade must be refused. The second round
//! restarts the other nodes and upgrades, so its faults make the new build recover the state of the old version.

mod bank;
mod clients;
mod ledger;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use d_engine::app::Handle;
use d_engine_net::{ClientError, ClientOptions};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::faults::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::report::Report;
use crate::security::Caller;
use crate::workload::Workload;
use bank::{ACCOUNTS, Audit, Bank};
use clients::Shared;
pub(crate) use ledger::BALANCES_DIFFER;
use ledger::Ledger;

const TELLERS_PER_NODE: usize = 4;
/// Longer than most faults, so that the session retries a command whose first outcome is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Application {
    /// One for each node, which is its first endpoint.
    banks: Vec<Handle<Bank>>,
    shared: Arc<Shared>,
    ledger: Ledger,
    rounds: u64,
    clients: JoinSet<()>,
    _subscribers: JoinSet<()>,
}

impl Application {
    /// Starts the subscribers, which last for all rounds.
    pub(crate) fn new(mut addresses: Vec<String>, caller: &Caller) -> Result<Self, String> {
        let shared = Arc::new(Shared::new(addresses.len()));
        let (mut banks, mut subscribers) = (Vec::new(), JoinSet::new());
        for number in 0..addresses.len() {
            let client = caller.client(&addresses, ClientOptions::default().timeout(CALL_TIMEOUT))?;
            banks.push(Handle::new(&client));
            subscribers.spawn(clients::subscribe(Handle::new(&client), Arc::clone(&shared), number));
            addresses.rotate_left(1);
        }
        let ledger = Ledger::new(addresses.len());
        Ok(Self { banks, shared, ledger, rounds: 0, clients: JoinSet::new(), _subscribers: subscribers })
    }

    async fn until_more_commands(&self, cluster: &mut Cluster) -> Result<(), String> {
        let goal = self.shared.newest.load(SeqCst) + 200;
        let started = Instant::now();
        while self.shared.newest.load(SeqCst) < goal {
            cluster.nodes.check()?;
            if started.elapsed() > RECOVERY_TIMEOUT {
                let violations = &self.shared.observed().violations;
                return Err(format!("the bank is stuck without a fault: {:?}", violations.first()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Requests the upgrade until the cluster accepts or rejects it.
    async fn upgrade(&self) -> Result<u32, ClientError> {
        let started = Instant::now();
        loop {
            match self.banks[0].upgrade().await {
                Err(error) if !is_rejection(&error) && started.elapsed() < RECOVERY_TIMEOUT => {
                    sleep(POLL_INTERVAL).await;
                }
                decided => return decided,
            }
        }
    }

    /// Waits until every hold has expired and every subscriber has caught up. After the time limit, the ledger reports what is missing.
    async fn final_audit(&self) -> Result<Audit, String> {
        let started = Instant::now();
        loop {
            let audit = self.banks[0].query(()).await;
            let is_settled = |audit: &Audit| {
                audit.balances.len() as u64 == ACCOUNTS && self.shared.slowest_subscriber() >= audit.entries
            };
            if audit.as_ref().is_ok_and(is_settled) || started.elapsed() > RECOVERY_TIMEOUT {
                return audit.map_err(|error| format!("the final audit: {error}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Workload for Application {
    const ROUNDS_MIN: u64 = 2;

    fn start(&mut self) -> Result<(), String> {
        self.shared.stop.store(false, SeqCst);
        for bank in &self.banks {
            for _ in 0..TELLERS_PER_NODE {
                self.clients.spawn(clients::keep_calling(bank.clone(), Arc::clone(&self.shared)));
            }
            self.clients.spawn(clients::keep_auditing(bank.clone(), Arc::clone(&self.shared)));
        }
        Ok(())
    }

    async fn warm_up(&self, cluster: &mut Cluster) -> Result<(), String> {
        let ids = cluster.nodes.ids();
        let (nodes, is_last) = match self.rounds {
            0 => (&ids[..1], false),
            1 => (&ids[1..], true),
            _ => return Ok(()),
        };
        for &id in nodes {
            self.until_more_commands(cluster).await?;
            cluster.nodes.bank_versions.insert(id, 2);
            cluster.restart(id).await.map_err(|why| format!("upgrade of node {id}: {why}"))?;
        }
        // Only a leader with the new version can attempt the upgrade.
        cluster.lead(ids[0]).await?;
        match self.upgrade().await {
            Ok(2) if is_last => self.shared.is_upgraded.store(true, SeqCst),
            Err(error) if !is_last && is_rejection(&error) => {}
            other => {
                return Err(format!("with the versions {:?}, upgrade returned {other:?}", cluster.nodes.bank_versions));
            }
        }
        self.until_more_commands(cluster).await
    }

    fn operations(&self) -> usize {
        self.shared.observed().calls.len()
    }

    async fn stop(&mut self) -> Result<(), String> {
        self.shared.stop.store(true, SeqCst);
        while let Some(ended) = self.clients.join_next().await {
            ended.map_err(|error| format!("a client ended: {error}"))?;
        }
        Ok(())
    }

    async fn check(&mut self, cluster: &Cluster, directory: &Path, report: &mut Report) -> Result<(), String> {
        let audit = self.final_audit().await?;
        until_on_leader(cluster).await?;
        let observed = std::mem::take(&mut *self.shared.observed());
        observed.count_in(report);
        report.violations.extend(self.ledger.check(&observed, &audit));
        report.keys = ACCOUNTS;
        if !report.violations.is_empty() {
            let _ = fs::write(directory.join("history.txt"), format!("{observed:#?}\n{audit:#?}\n"));
        }
        self.rounds += 1;
        Ok(())
    }
}

async fn until_on_leader(cluster: &Cluster) -> Result<(), String> {
    let (started, mut observer) = (Instant::now(), cluster.client.observe());
    while !observer.look(CALL_TIMEOUT).await.app().is_some_and(|app| app.is_on_leader) {
        if started.elapsed() > RECOVERY_TIMEOUT {
            return Err("the bank does not run on the leader".to_owned());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn is_rejection(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected { .. })
}
