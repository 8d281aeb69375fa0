//! Finds and calls the other nodes on behalf of a replica that cannot rely on its own membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use d_engine_api::{
    ClientError, Hello, MemberStatus, NodeReport, NodeService, NodeStatus, Operated, Operation, Result, SnapshotSource,
};
#[cfg(feature = "server")]
use d_engine_net::Connection;
use futures_util::future::join_all;
#[cfg(feature = "server")]
use tokio::time::Instant;

use super::Layout;
use super::entry::{Entry, knows_id};
use super::reason::{Asked, ClusterAt, Reason};
#[cfg(feature = "server")]
use crate::transport::connector::Connector;
use crate::transport::in_process::LocalRouter;
use crate::transport::{Alone, Transport};
use crate::{NodeConfig, StartupError};

/// Members keep dialling a member that is down. This is longer than the longest pause between two of their attempts.
const LISTEN_FOR: Duration = Duration::from_millis(2500);
/// An application's stream may not close when this node dies. A peer then needs 6 s to notice the silence, and up to 5 s to dial.
const LISTEN_ON_NETWORK_FOR: Duration = Duration::from_secs(12);

/// How long an empty node listens for its former cluster before it founds or joins one.
pub(crate) fn listen_for(config: &NodeConfig) -> Duration {
    if config.has_network() { LISTEN_ON_NETWORK_FOR } else { LISTEN_FOR }
}

/// Whether an existing cluster can know this node's address. Nobody can know a port that the system has yet to choose.
pub(crate) fn can_be_called(config: &NodeConfig) -> bool {
    config.has_network() || config.node.listen.as_ref().is_some_and(|address| !address.ends_with(":0"))
}

/// The nodes that a replica can ask for help.
pub(crate) struct Others {
    pub(crate) config: NodeConfig,
    pub(crate) router: Option<LocalRouter>,
    #[cfg(feature = "server")]
    connector: Connector,
    /// Grows with every member that a node reports.
    addresses: BTreeSet<String>,
}

/// What the other nodes have reported in one round.
#[derive(Default)]
pub(crate) struct Survey {
    /// A node appears once for each address that leads to it.
    pub(crate) responses: Vec<Other>,
    /// The last error of each address that has failed.
    pub(crate) failures: BTreeMap<String, ClientError>,
    pub(crate) addresses: Vec<String>,
    /// The recent callers that name another cluster, or ask for another ID.
    pub(crate) callers: Vec<Hello>,
    /// The leader's status, once a quorum has confirmed it.
    pub(crate) confirmed: Option<NodeStatus>,
    /// Every running cluster that lists this node has had the time to be among the callers.
    pub(crate) has_listened: bool,
}

/// A node that has responded.
pub(crate) struct Other {
    pub(crate) report: NodeReport,
    pub(crate) address: String,
    pub(crate) link: Link,
}

pub(crate) enum Link {
    Local(Arc<dyn NodeService>),
    #[cfg(feature = "server")]
    Remote {
        connection: Connection,
        timeout: Duration,
    },
}

impl Others {
    /// Starts with the addresses in the configuration.
    pub(crate) fn new(config: &NodeConfig, router: Option<LocalRouter>) -> Result<Self, StartupError> {
        let others = Self::of_running(config, router, &Alone);
        #[cfg(feature = "server")]
        let others = Self { connector: Connector::of(config)?, ..others };
        Ok(others)
    }

    /// Shares the certificates of a running node, which reloads them.
    pub(crate) fn of_running(config: &NodeConfig, router: Option<LocalRouter>, _transport: &dyn Transport) -> Self {
        Self {
            #[cfg(feature = "server")]
            connector: Connector { tls: _transport.tls().cloned(), network: config.unlisted.network.clone() },
            addresses: Layout::of(config).addresses().iter().chain(&config.cluster.join).cloned().collect(),
            config: config.clone(),
            router,
        }
    }

    pub(crate) fn add(&mut self, addresses: impl IntoIterator<Item = String>) {
        self.addresses.extend(addresses.into_iter().filter(|address| !address.is_empty()));
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.addresses.iter().cloned().collect()
    }

    /// Keeps only the configured addresses, because those of former members would prolong every survey.
    pub(crate) fn forget(&mut self) {
        self.addresses = Layout::of(&self.config).addresses().iter().cloned().collect();
    }

    /// Like [`survey`](Self::survey), with one response from each other node that has a cluster.
    pub(crate) async fn members(&mut self, callers: Vec<Hello>) -> Survey {
        let (mut seen, mut processes) = (self.survey(callers, false).await, BTreeSet::new());
        seen.responses.retain(|Other { report: NodeReport { status, .. }, .. }| {
            let is_expected = self.config.cluster_id().map_or(status.cluster != 0, |id| id == status.cluster);
            is_expected
                && !(knows_id(&self.config) && status.node == self.config.presumed_id())
                && processes.insert((status.node, status.incarnation, status.pid))
        });
        seen
    }

    /// Asks every known node and caller for its report, and then the members that those reports add.
    pub(crate) async fn survey(&mut self, callers: Vec<Hello>, asks_itself: bool) -> Survey {
        // A node can wait here, before it has a port, until its secret or its certificate is corrected.
        #[cfg(feature = "server")]
        if let Some(tls) = &self.connector.tls {
            tls.reload_if_due().await;
        }
        self.add(callers.iter().map(|caller| caller.address.clone()));
        let mut seen = Survey { callers, ..Survey::default() };
        for node in self.router.iter().flat_map(|router| router.reach_all(self.config.presumed_id())) {
            let report = node.report();
            seen.responses.push(Other {
                address: format!("node {}", report.status.node),
                report,
                link: Link::Local(node),
            });
        }
        loop {
            let members = seen.responses.iter().flat_map(|other| &other.status().members);
            let members = members.filter(|member| asks_itself || !self.config.advertises(&member.address));
            self.add(members.map(|member| member.address.clone()).collect::<Vec<_>>());
            let asked = std::mem::replace(&mut seen.addresses, self.addresses());
            if asked == seen.addresses || self.router.is_some() {
                return seen;
            }
            let new = Vec::from_iter(self.addresses.iter().filter(|address| !asked.contains(address)).cloned());
            for (address, responses) in new.iter().zip(join_all(new.iter().map(|address| self.ask(address))).await) {
                for response in responses {
                    match response {
                        Ok(other) => seen.responses.push(other),
                        Err(error) => _ = seen.failures.insert(address.clone(), error),
                    }
                }
            }
        }
    }

    /// Asks every address that `address` resolves to.
    #[cfg(feature = "server")]
    pub(crate) async fn ask(&self, address: &str) -> Vec<Result<Other>> {
        let ask = |connection: Connection| async move {
            let report = connection.report(self.connector.status_deadline()).await?;
            let link = Link::Remote { connection, timeout: self.config.request_timeout() };
            Ok(Other { report, address: address.to_owned(), link })
        };
        join_all(self.connector.connection(address).per_address().await.into_iter().map(ask)).await
    }

    #[cfg(not(feature = "server"))]
    pub(crate) async fn ask(&self, _address: &str) -> Vec<Result<Other>> {
        Vec::new()
    }
}

impl Survey {
    pub(super) fn of(&self, cluster: u128) -> impl Iterator<Item = &Other> {
        self.responses.iter().filter(move |other| cluster != 0 && other.status().cluster == cluster)
    }

    /// The one search for a leader.
    pub(crate) fn leader_of(&self, cluster: u128) -> Option<&Other> {
        self.of(cluster).filter(|other| other.status().is_leader()).max_by_key(|other| other.status().term)
    }

    /// The leader, or else the member with the most recent membership. A leader of an earlier term than another member follows is deposed.
    pub(crate) fn best_of(&self, cluster: u128) -> Option<&Other> {
        let rank = |status: &NodeStatus| {
            (!status.members.is_empty(), status.leader.is_some(), status.term, status.is_leader(), status.last)
        };
        self.of(cluster).max_by_key(|other| rank(other.status()))
    }

    /// The cluster to turn to if the node may not know its own: preferably one that has a leader, and lists this node. 0 if there is none.
    pub(crate) fn likely_cluster(&self, config: &NodeConfig) -> u128 {
        let rank = |it: &&NodeStatus| (it.is_leader(), Entry::of(config, 0, it).member().is_some(), it.term);
        self.responses.iter().map(Other::status).max_by_key(rank).map_or(0, |status| status.cluster)
    }

    /// Returns the member by which `cluster` has a claim on this node, which then founds and joins no other cluster.
    pub(super) fn claim(&self, config: &NodeConfig, incarnation: u128, cluster: u128) -> Option<&MemberStatus> {
        let member = match Entry::of(config, incarnation, self.best_of(cluster)?.status()) {
            // A node with seeds is listed exactly as it advertises itself.
            Entry::Likely(_) if config.has_seeds() => return None,
            entry => entry.member()?,
        };
        // If the member responds, its address only looks like this node's own.
        self.of(cluster).all(|other| other.address != member.address).then_some(member)
    }

    /// Describes each seed that belongs to another cluster than `ours`. That never stops a member, because lists go stale.
    pub(crate) fn foreign_seeds(&self, config: &NodeConfig, ours: u128) -> impl Iterator<Item = (u128, Reason)> {
        let seeds = self.responses.iter().filter(|other| config.other_seeds().contains(&other.address));
        let foreign = seeds.map(Other::cluster_at).filter(move |seed| ours != 0 && ![0, ours].contains(&seed.cluster));
        foreign.map(move |seed| (seed.cluster, Reason::ForeignSeed { seed, ours }))
    }

    /// Describes the claim of `cluster` on a node that serves the cluster `ours`, if it has one.
    pub(crate) fn foreign_claim(&self, config: &NodeConfig, ours: u128, cluster: u128) -> Option<Reason> {
        let member = self.claim(config, 0, cluster).filter(|_| ![0, cluster].contains(&ours))?;
        Some(Reason::AlsoListed { by: self.best_of(cluster)?.cluster_at(), listed: member.node, ours })
    }

    pub(super) fn has_response_from(&self, address: &str) -> bool {
        self.responses.iter().any(|other| other.address == address)
    }

    /// Whether a caller, or another member of its cluster, has responded.
    pub(super) fn has_heard(&self, cluster: u128, address: &str) -> bool {
        self.best_of(cluster).is_some() || self.has_response_from(address)
    }

    /// Whether the leader of a caller's cluster has removed or replaced it. It then dials the members of an outdated list.
    pub(super) fn has_left(&self, caller: &Hello) -> bool {
        let is_caller = |it: &MemberStatus| it.node == caller.node && it.incarnation == caller.incarnation;
        let current = self.best_of(caller.cluster).map(Other::status).filter(|status| status.is_leader());
        current.is_some_and(|leader| !leader.members.is_empty() && !leader.members.iter().any(is_caller))
    }

    pub(super) fn asked(&self) -> Asked {
        Asked(self.addresses.iter().map(|address| (address.clone(), self.failures.get(address).cloned())).collect())
    }

    /// Adds the addresses that were asked, and their errors, to `cause`.
    pub(super) fn after_asking(&self, cause: Reason) -> Reason {
        if self.addresses.is_empty() { cause } else { Reason::AfterAsking { cause: cause.into(), asked: self.asked() } }
    }

    /// Requests a consistency check before this node copies a member's state, unless there is nothing to compare or a check
    /// has just finished without this node. Returns the index after which the check starts.
    pub(crate) async fn request_check(&self, config: &NodeConfig, cluster: u128) -> Option<u64> {
        const RECENT_MS: u64 = 60_000;
        let leader = self.leader_of(cluster)?;
        let now_ms = d_engine_types::command::unix_time_ms();
        // A check that compared this node's former state predates its loss, and whatever caused that may have hit another member too.
        let own = Entry::of(config, 0, leader.status()).member();
        let id = own.map_or(config.presumed_id(), |own| own.node);
        let check = leader.report.check.as_ref().filter(|check| check.unchecked.contains(&id));
        let is_recent = check.is_some_and(|check| check.at_ms.abs_diff(now_ms) < RECENT_MS);
        let working = self.of(cluster).map(Other::status).filter(|status| !status.has_failed());
        if config.repair.check_interval_ms == 0 || is_recent || BTreeSet::from_iter(working.map(|it| it.node)).len() < 2
        {
            return None;
        }
        leader.operate(Operation::Check).await.ok().map(|done| done.index)
    }

    /// Explains why no state may be copied if the latest check could not tell which one is correct.
    pub(crate) fn check_agreement(&self, cluster: u128) -> Result<(), Reason> {
        let checks = self.of(cluster).filter_map(|other| other.report.check.as_ref());
        match checks.max_by_key(|check| check.index) {
            Some(check) if check.verdict.is_dispute() => Err(Reason::NoAgreement { check: check.to_string() }),
            _ => Ok(()),
        }
    }

    /// Returns the leader and its entry for this node, or explains why this node cannot rejoin now.
    pub(crate) fn leader_and_entry(
        &self,
        config: &NodeConfig,
        cluster: u128,
    ) -> Result<(&Other, &MemberStatus), Reason> {
        let leader = self.leader_of(cluster).ok_or_else(|| self.after_asking(Reason::NoLeader))?;
        let id = config.presumed_id();
        let own = config.advertised();
        match (Entry::of(config, 0, leader.status()), knows_id(config)) {
            (Entry::Own(member) | Entry::Former(member) | Entry::Likely(member), _)
            | (Entry::OtherId(member), false) => Ok((leader, member)),
            (Entry::OtherId(member), true) => Err(leader.lists_as(member)),
            (Entry::Namesake(member), true) => Err(Reason::IdTaken { id, own, other: member.address.clone() }),
            (Entry::Absent, true) => Err(Reason::Unlisted { by: leader.cluster_at(), id, own }),
            (Entry::Namesake(_) | Entry::Absent, false) => {
                Err(Reason::AddressUnlisted { by: leader.cluster_at(), own })
            }
        }
    }
}

impl Other {
    pub(crate) fn status(&self) -> &NodeStatus {
        &self.report.status
    }

    pub(super) fn cluster_at(&self) -> ClusterAt {
        ClusterAt { cluster: self.status().cluster, address: self.address.clone() }
    }

    pub(super) fn lists_as(&self, member: &MemberStatus) -> Reason {
        Reason::ListedAs { by: self.cluster_at(), listed: member.node, own: member.address.clone() }
    }

    /// Asks the node for its current term.
    pub(crate) async fn term(&self) -> Result<u64> {
        match &self.link {
            Link::Local(node) => Ok(node.status().term),
            #[cfg(feature = "server")]
            Link::Remote { connection, timeout } => Ok(connection.status(Instant::now() + *timeout).await?.term),
        }
    }

    /// Returns the node's status if a quorum confirms that it is the leader.
    pub(crate) async fn confirm(&self) -> Result<NodeStatus> {
        match &self.link {
            Link::Local(node) => node.confirmed_status().await,
            #[cfg(feature = "server")]
            Link::Remote { connection, timeout } => connection.confirmed_status(Instant::now() + *timeout).await,
        }
    }

    pub(crate) async fn operate(&self, operation: Operation) -> Result<Operated> {
        match &self.link {
            Link::Local(node) => node.operate(operation, false).await,
            #[cfg(feature = "server")]
            Link::Remote { connection, timeout } => {
                connection.operate(operation, false, Instant::now() + *timeout).await
            }
        }
    }

    /// Makes the node take a snapshot of its own state, which needs no quorum.
    pub(crate) async fn snapshot(&self) -> Result<Box<dyn SnapshotSource>> {
        match &self.link {
            Link::Local(node) => node.fetch_snapshot(true).await,
            #[cfg(feature = "server")]
            Link::Remote { connection, .. } => Ok(Box::new(connection.download(true).await?)),
        }
    }
}
