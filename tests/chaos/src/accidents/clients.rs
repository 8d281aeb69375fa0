//! The light load of a trial. For each node, one client writes and reads, and another one tries credentials that are not valid.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine_net::{AccessToken, Client, ClientOptions, Txn};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::findings::{Findings, Rule, SECOND_CLUSTER, WRITE_LOST};
use super::ledger::{ACCOUNT, KEPT, Ledger, value_of};
use crate::network::Id;

const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(300);
/// A client stays with the leader that it has found, so it is replaced after this many writes.
const WRITES_PER_CLIENT: u64 = 4;

pub(super) struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// What the clients know about the cluster.
pub(super) struct Knowledge {
    pub(super) cluster: u128,
    pub(super) admin: AccessToken,
    /// The token of a user whose removal every node has applied.
    pub(super) removed: AccessToken,
    pub(super) ledger: Arc<Ledger>,
    pub(super) findings: Findings,
    /// Whether the table of limits allows a second cluster while the accidents last.
    pub(super) allows_second_cluster: bool,
}

struct Shared {
    knowledge: Knowledge,
    addresses: Vec<String>,
    /// Acknowledged writes through each of the nodes 1 to 3.
    writes: [AtomicU64; 3],
    /// Each write holds it for reading.
    gate: Arc<RwLock<()>>,
}

impl Clients {
    /// `addresses` are those of the nodes 1 to 3.
    pub(super) fn start(knowledge: Knowledge, addresses: Vec<String>) -> io::Result<Self> {
        let shared = Arc::new(Shared { knowledge, addresses, writes: Default::default(), gate: Arc::default() });
        let mut tasks = JoinSet::new();
        for (node, address) in (1..).zip(&shared.addresses) {
            let anonymous = connect([address])?;
            tasks.spawn(Arc::clone(&shared).write(node, anonymous.clone()));
            tasks.spawn(Arc::clone(&shared).read_locally(node, anonymous));
        }
        Ok(Self { shared, tasks })
    }

    pub(super) fn writes_through(&self, node: Id) -> u64 {
        self.shared.writes[node as usize - 1].load(Ordering::Relaxed)
    }

    /// Stops the writes until the guard is dropped.
    pub(super) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.gate).write_owned().await
    }

    pub(super) async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

/// A client that does not retry a write whose outcome is unknown.
pub(super) fn connect<'a>(addresses: impl IntoIterator<Item = &'a String>) -> io::Result<Client> {
    Client::with_options(addresses, ClientOptions::default().timeout(TIMEOUT).without_session())
        .map_err(io::Error::other)
}

/// Writes a key of the ledger, but only into a cluster that has [`ACCOUNT`].
pub(super) fn write_of(key: &str) -> Txn {
    Txn::new().if_exists(ACCOUNT).then_put(key.to_owned(), value_of(key))
}

impl Shared {
    async fn write(self: Arc<Self>, node: Id, anonymous: Client) {
        let Knowledge { admin, ledger, .. } = &self.knowledge;
        for round in 0.. {
            let client = anonymous.with_token(admin.clone());
            for number in 0..WRITES_PER_CLIENT {
                sleep(PAUSE).await;
                let (key, _gate) = (format!("{KEPT}{node}/{round}/{number}"), self.gate.read().await);
                match client.txn(write_of(&key)).await {
                    Ok(response) if response.succeeded => ledger.acknowledge(&key),
                    Ok(_) => {
                        self.served_without_data(node, &client).await;
                        break;
                    }
                    Err(_) => break,
                }
                self.writes[node as usize - 1].fetch_add(1, Ordering::Relaxed);
            }
            let Some(latest) = ledger.latest() else { continue };
            // In one request, because two could reach different clusters.
            let txn = client.txn(Txn::new().if_exists(ACCOUNT).if_absent(latest.clone())).await;
            if txn.is_ok_and(|txn| txn.succeeded) {
                ledger.check_records(node, &[], &[latest]);
            }
        }
    }

    /// `node` may have redirected the write to another one.
    async fn served_without_data(&self, node: Id, client: &Client) {
        let Knowledge { cluster, findings, allows_second_cluster, .. } = &self.knowledge;
        if *allows_second_cluster {
            return;
        }
        let detail = format!("a write through node {node} reached a store without {ACCOUNT}");
        for address in &self.addresses {
            if !client.status_of(address).await.is_ok_and(|status| status.cluster == *cluster) {
                return findings.add(Rule::One, SECOND_CLUSTER, detail);
            }
        }
        findings.add(Rule::Keep, WRITE_LOST, detail);
    }

    /// Local reads are never redirected, so these clients stay with their node.
    async fn read_locally(self: Arc<Self>, node: Id, anonymous: Client) {
        let Knowledge { admin, removed, ledger, findings, .. } = &self.knowledge;
        let (admin, removed) = (anonymous.with_token(admin.clone()), anonymous.with_token(removed.clone()));
        let value = async |client: &Client| client.get_local(ACCOUNT).await.ok()?.value;
        loop {
            sleep(2 * PAUSE).await;
            let (of_admin, of_removed, of_anonymous) = tokio::join!(value(&admin), value(&removed), value(&anonymous));
            if let Some(value) = of_admin {
                ledger.check_value(node, ACCOUNT, &value);
            }
            for (caller, _) in [("no token", of_anonymous), ("the token of a removed user", of_removed)]
                .iter()
                .filter(|(_, value)| value.is_some())
            {
                findings.add(
                    Rule::Keep,
                    "a removed permission returned",
                    format!("node {node} served a caller with {caller}"),
                );
            }
        }
    }
}
