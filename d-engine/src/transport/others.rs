//! Finds and calls the other nodes on behalf of a replica that cannot rely on its own membership.

use std::collections::BTreeSet;
use std::sync::Arc;
#[cfg(feature = "server")]
use std::time::Duration;

use d_engine_api::{
    CheckVerdict, MemberStatus, NodeReport, NodeService, NodeStatus, Operated, Operation, Result, SnapshotSource,
};
#[cfg(feature = "server")]
use d_engine_net::Connection;
use futures_util::future::join_all;
#[cfg(feature = "server")]
use tokio::time::Instant;

#[cfg(feature = "server")]
use super::connector::Connector;
use super::in_process::LocalRouter;
use crate::{NodeConfig, StartupError};

/// The nodes that a replica can ask for help.
pub(crate) struct Others {
    config: NodeConfig,
    router: Option<LocalRouter>,
    #[cfg(feature = "server")]
    connector: Connector,
    /// Grows with every member that a node reports.
    addresses: BTreeSet<String>,
}

/// A node that has responded.
pub(crate) struct Other {
    pub(crate) report: NodeReport,
    pub(crate) address: String,
    link: Link,
}

enum Link {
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
        let founders = config.cluster.peers.iter().filter(|(node, _)| *node != config.node.id);
        Ok(Self {
            #[cfg(feature = "server")]
            connector: Connector::of(config)?,
            addresses: founders
                .map(|(_, address)| address)
                .chain(&config.cluster.join)
                .cloned()
                .chain(config.other_seeds())
                .collect(),
            config: config.clone(),
            router,
        })
    }

    pub(crate) fn add(&mut self, addresses: impl IntoIterator<Item = String>) {
        self.addresses.extend(addresses.into_iter().filter(|address| !address.is_empty()));
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.addresses.iter().cloned().collect()
    }

    pub(crate) fn is_in_process(&self) -> bool {
        self.router.is_some()
    }

    /// Asks every known node for its report, and then the members that those reports add. Returns the other members.
    pub(crate) async fn survey(&mut self) -> Vec<Other> {
        let id = self.id();
        self.survey_where(|status| status.cluster != 0 && Some(status.node) != id).await
    }

    /// Like [`survey`](Self::survey), but includes empty nodes and those with this node's ID.
    pub(crate) async fn responses(&mut self) -> Vec<Other> {
        self.survey_where(|_| true).await
    }

    /// A node with seeds may not know its ID before its stores are open, as during a repair.
    fn id(&self) -> Option<u64> {
        self.config.given_id().or(self.config.id_reason().map(|_| self.config.node.id))
    }

    fn is_this_node(&self, member: &MemberStatus) -> bool {
        self.id().map_or_else(|| self.config.advertises(&member.address), |id| id == member.node)
    }

    async fn survey_where(&mut self, counts: impl Fn(&NodeStatus) -> bool) -> Vec<Other> {
        let (mut asked, mut found) = (BTreeSet::new(), Vec::<Other>::new());
        if let Some(router) = &self.router {
            let local = |node: Arc<dyn NodeService>| {
                let report = node.report();
                Other { address: format!("node {}", report.status.node), report, link: Link::Local(node) }
            };
            found.extend(router.reach_all(self.config.presumed_id()).into_iter().map(local));
        }
        loop {
            found.retain(|other| counts(other.status()));
            found.retain(|other| self.config.cluster_id().is_none_or(|cluster| cluster == other.status().cluster));
            let members = found.iter().flat_map(|other| &other.status().members).filter(|it| !self.is_this_node(it));
            self.add(members.map(|member| member.address.clone()).collect::<Vec<_>>());
            let new: Vec<String> = self.addresses.difference(&asked).cloned().collect();
            if new.is_empty() || self.router.is_some() {
                return found;
            }
            for other in join_all(new.iter().map(|address| self.ask(address))).await.into_iter().flatten() {
                let process = |status: &NodeStatus| (status.node, status.incarnation, status.pid);
                if !found.iter().any(|known| process(known.status()) == process(other.status())) {
                    found.push(other);
                }
            }
            asked.extend(new);
        }
    }

    /// Asks every address that `address` resolves to.
    #[cfg(feature = "server")]
    async fn ask(&self, address: &str) -> Vec<Other> {
        let connection = self.connector.connection(address);
        let ask = |connection: Connection| async move {
            let report = connection.report(self.connector.status_deadline()).await;
            let report = report.inspect_err(|error| tracing::debug!(address, %error, "a node did not respond")).ok()?;
            let link = Link::Remote { connection, timeout: self.config.request_timeout() };
            Some(Other { report, address: address.to_owned(), link })
        };
        join_all(connection.per_address().await.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    #[cfg(not(feature = "server"))]
    async fn ask(&self, _address: &str) -> Vec<Other> {
        Vec::new()
    }

    /// Requests a consistency check before this node copies the state of one of `found`, unless there is nothing to compare or a check
    /// has just finished. Returns the index after which the check starts.
    pub(crate) async fn request_check(&self, found: &[Other]) -> Option<u64> {
        const RECENT_MS: u64 = 60_000;
        let leader = found.iter().find(|other| other.status().is_leader())?;
        let now_ms = d_engine_core::command::unix_time_ms();
        // A difference may have been that of this node's former state.
        let own = leader.status().members.iter().find(|member| self.is_this_node(member));
        let id = own.map_or(self.config.node.id, |own| own.node);
        let check = leader.report.check.as_ref().filter(|check| !check.differing.contains(&id));
        let is_recent = check.is_some_and(|check| check.at_ms.abs_diff(now_ms) < RECENT_MS);
        let working = found.iter().filter(|other| !other.status().has_failed()).count();
        if self.config.repair.check_interval_ms == 0 || is_recent || working < 2 {
            return None;
        }
        leader.operate(Operation::Check).await.ok().map(|done| done.index)
    }

    /// Explains why no state may be copied if the latest check among `found` could not tell which one is correct.
    pub(crate) fn check_agreement(found: &[Other]) -> Result<(), String> {
        let checks = found.iter().filter_map(|other| other.report.check.as_ref());
        match checks.max_by_key(|check| check.index) {
            Some(check) if check.verdict == CheckVerdict::NoMajority => Err(format!(
                "no member is known to have the correct state: {check}. Start the members that are down, and run \
                 `d-engine verify`. If it fails, save the state of the member that you trust with `d-engine snapshot \
                 save --local`, which needs no quorum, and restore it as a new cluster"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the leader among `found` and its entry for this node's id, or explains why this node cannot rejoin now.
    pub(crate) fn leader<'a>(&self, found: &'a [Other]) -> Result<(&'a Other, &'a MemberStatus), String> {
        let id = self.config.presumed_id();
        let leaders = found.iter().filter(|other| other.status().is_leader());
        let Some(leader) = leaders.max_by_key(|other| other.status().term) else {
            return Err(format!(
                "the other members ({}) have no leader, which requires a majority of the voters without this node. \
                 Start the members that are down. If a majority has lost its data, run `d-engine recover` on the \
                 member with the most recent data",
                self.addresses().join(", ")
            ));
        };
        let (node, cluster) = (leader.status().node, leader.status().cluster);
        match leader.status().members.iter().find(|member| self.is_this_node(member)) {
            None if self.id().is_none() => Err(format!(
                "cluster {cluster:032x}, which node {node} leads, has no member at {}; check node.advertise and cluster.seeds",
                self.config.advertised()
            )),
            None => Err(format!(
                "node {id} is not a member of cluster {cluster:032x}, which node {node} leads; check node.id and \
                 cluster.peers, or add this node with `d-engine member add`"
            )),
            Some(member) if !is_own_address(&self.config, &member.address) => Err(format!(
                "the cluster has node {id} at {}, but this node is at {own}; check node.id and node.advertise. If the \
                 member has moved, start it with an empty data directory and run `d-engine member replace {id} {id} \
                 {own}`",
                member.address,
                own = self.config.advertised()
            )),
            Some(member) => Ok((leader, member)),
        }
    }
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

    /// Succeeds if a quorum confirms that the node is the leader.
    pub(crate) async fn confirm(&self) -> Result<()> {
        match &self.link {
            Link::Local(node) => node.confirmed_status().await.map(drop),
            #[cfg(feature = "server")]
            Link::Remote { connection, timeout } => {
                connection.confirmed_status(Instant::now() + *timeout).await.map(drop)
            }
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
