//! Finds and calls the other nodes on behalf of a replica that cannot rely on its own membership.

use std::collections::BTreeSet;
use std::sync::Arc;
#[cfg(feature = "server")]
use std::time::Duration;

use d_engine_api::{
    CheckVerdict, Hello, MemberStatus, NodeReport, NodeService, NodeStatus, Operated, Operation, Result, SnapshotSource,
};
#[cfg(feature = "server")]
use d_engine_net::Connection;
use futures_util::future::join_all;
#[cfg(feature = "server")]
use tokio::time::Instant;

use super::Layout;
#[cfg(feature = "server")]
use crate::transport::connector::Connector;
use crate::transport::in_process::LocalRouter;
use crate::transport::{Alone, Transport};
use crate::{NodeConfig, StartupError};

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
    /// Why the other addresses have not responded.
    pub(crate) failures: Vec<String>,
    pub(crate) addresses: Vec<String>,
    /// The recent callers that name another cluster, or ask for another ID.
    pub(crate) callers: Vec<Hello>,
    /// The leader's status, once a quorum has confirmed it.
    pub(crate) confirmed: Option<NodeStatus>,
    pub(crate) is_in_process: bool,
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
                && Some(status.node) != known_id(&self.config)
                && processes.insert((status.node, status.incarnation, status.pid))
        });
        seen
    }

    /// Asks every known node and caller for its report, and then the members that those reports add.
    pub(crate) async fn survey(&mut self, callers: Vec<Hello>, asks_itself: bool) -> Survey {
        self.add(callers.iter().map(|caller| caller.address.clone()));
        let mut seen = Survey { callers, is_in_process: self.router.is_some(), ..Survey::default() };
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
            if asked == seen.addresses || seen.is_in_process {
                return seen;
            }
            let new = self.addresses.iter().filter(|address| !asked.contains(address));
            for response in join_all(new.map(|address| self.ask(address))).await.into_iter().flatten() {
                match response {
                    Ok(other) => seen.responses.push(other),
                    Err(error) => seen.failures.push(error.to_string()),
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
    async fn ask(&self, _address: &str) -> Vec<Result<Other>> {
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
        let is_own = |member: &MemberStatus| is_this_node(config, member) && is_own_address(config, &member.address);
        let rank = |status: &&NodeStatus| (status.is_leader(), status.members.iter().any(is_own), status.term);
        self.responses.iter().map(Other::status).max_by_key(rank).map_or(0, |status| status.cluster)
    }

    /// Describes each seed that belongs to another cluster than `own`. That never stops a member, because lists go stale.
    pub(crate) fn foreign_seeds(&self, config: &NodeConfig, own: u128) -> impl Iterator<Item = (u128, String)> {
        let seeds = self.responses.iter().filter(|other| config.other_seeds().contains(&other.address));
        seeds.filter_map(move |seed| {
            let (address, theirs) = (&seed.address, seed.status().cluster);
            let why = format!(
                "the seed {address} belongs to another cluster ({theirs:032x}) than this node ({own:032x}). Clusters never \
                 merge: correct cluster.seeds, or restart the nodes that should join with empty data directories"
            );
            (own != 0 && theirs != 0 && theirs != own).then_some((theirs, why))
        })
    }

    pub(crate) fn no_leader(&self) -> String {
        format!(
            "the other members ({}) have no leader, which requires a majority of the voters without this node. Start the \
             members that are down. If a majority has lost its data, run `d-engine recover` on the member with the most \
             recent data",
            self.addresses.join(", ")
        )
    }

    /// Requests a consistency check before this node copies a member's state, unless there is nothing to compare or a check
    /// has just finished. Returns the index after which the check starts.
    pub(crate) async fn request_check(&self, config: &NodeConfig, cluster: u128) -> Option<u64> {
        const RECENT_MS: u64 = 60_000;
        let leader = self.leader_of(cluster)?;
        let now_ms = d_engine_core::command::unix_time_ms();
        // A difference may have been that of this node's former state.
        let own = leader.status().members.iter().find(|member| is_this_node(config, member));
        let id = own.map_or(config.node.id, |own| own.node);
        let check = leader.report.check.as_ref().filter(|check| !check.differing.contains(&id));
        let is_recent = check.is_some_and(|check| check.at_ms.abs_diff(now_ms) < RECENT_MS);
        let working = self.of(cluster).map(Other::status).filter(|status| !status.has_failed());
        if config.repair.check_interval_ms == 0 || is_recent || BTreeSet::from_iter(working.map(|it| it.node)).len() < 2
        {
            return None;
        }
        leader.operate(Operation::Check).await.ok().map(|done| done.index)
    }

    /// Explains why no state may be copied if the latest check could not tell which one is correct.
    pub(crate) fn check_agreement(&self, cluster: u128) -> Result<(), String> {
        let checks = self.of(cluster).filter_map(|other| other.report.check.as_ref());
        match checks.max_by_key(|check| check.index) {
            Some(check) if check.verdict == CheckVerdict::NoMajority => Err(format!(
                "no member is known to have the correct state: {check}. Start the members that are down, and run \
                 `d-engine verify`. If it fails, save the state of the member that you trust with `d-engine snapshot \
                 save --local`, which needs no quorum, and restore it as a new cluster"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the leader and its entry for this node's id, or explains why this node cannot rejoin now.
    pub(crate) fn leader_and_entry(
        &self,
        config: &NodeConfig,
        cluster: u128,
    ) -> Result<(&Other, &MemberStatus), String> {
        let leader = self.leader_of(cluster).ok_or_else(|| self.no_leader())?;
        let (id, node) = (config.presumed_id(), leader.status().node);
        match leader.status().members.iter().find(|member| is_this_node(config, member)) {
            None if known_id(config).is_none() => Err(format!(
                "cluster {cluster:032x}, which node {node} leads, has no member at {}; check node.advertise and cluster.seeds",
                config.advertised()
            )),
            None => Err(format!(
                "node {id} is not a member of cluster {cluster:032x}, which node {node} leads; check node.id and \
                 the configured addresses, or add this node with `d-engine member add {id} {}`",
                config.advertised()
            )),
            Some(member) if !is_own_address(config, &member.address) => Err(format!(
                "the cluster has node {id} at {}, but this node is at {own}; check node.id and node.advertise. If the \
                 member has moved, start it with an empty data directory and run `d-engine member replace {id} {id} \
                 {own}`",
                member.address,
                own = config.advertised()
            )),
            Some(member) => Ok((leader, member)),
        }
    }
}

/// A node with seeds may not know its ID before its stores are open, as during a repair.
fn known_id(config: &NodeConfig) -> Option<u64> {
    config.given_id().or(config.id_reason().map(|_| config.node.id))
}

fn is_this_node(config: &NodeConfig, member: &MemberStatus) -> bool {
    known_id(config).map_or_else(|| config.advertises(&member.address), |id| id == member.node)
}

/// Whether the membership may mean this node by `address`. Host names are not resolved.
pub(crate) fn is_own_address(config: &NodeConfig, address: &str) -> bool {
    let is_listed = config.cluster.peers.iter().any(|(node, listed)| *node == config.node.id && listed == address);
    let listen = config.node.listen.as_ref().and_then(|listen| listen.parse::<std::net::SocketAddr>().ok());
    let may_lead_here = listen.filter(|_| config.node.advertise.is_none()).is_some_and(|listen| {
        let is_name = address.parse::<std::net::SocketAddr>().is_err();
        address.ends_with(&format!(":{}", listen.port())) && (is_name || listen.ip().is_unspecified())
    });
    config.advertises(address) || is_listed || may_lead_here
}

impl Other {
    pub(crate) fn status(&self) -> &NodeStatus {
        &self.report.status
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_recognises_only_addresses_that_can_lead_to_it() {
        let at = |listen: &str| NodeConfig::new(1, "n1").listen(listen);
        for (config, address, is_own) in [
            (at("10.0.0.1:1"), "10.0.0.1:1", true),
            (at("10.0.0.1:1"), "10.0.0.2:1", false),
            (at("10.0.0.1:1"), "10.0.0.1:11", false),
            (at("10.0.0.1:1"), "n1:1", true),
            (at("0.0.0.0:1"), "10.0.0.2:1", true),
            (at("0.0.0.0:1").advertise("n1:1"), "n2:1", false),
            (at("10.0.0.1:1").peers([(1, "proxy:2"), (2, "n2:1")]), "proxy:2", true),
        ] {
            assert_eq!(is_own_address(&config, address), is_own, "{address} for {:?}", config.node);
        }
    }
}
