//! Warnings about flags and files that contradict the cluster's membership, or that bootstrap a cluster by mistake.

use std::net::IpAddr;
use std::time::Duration;

use d_engine::cluster::NodeStatus;
use d_engine::{Node, NodeConfig};

use super::log::warn;

/// How often the cluster in --join is asked.
const POLL: Duration = Duration::from_secs(1);

/// The term of the first leader of a cluster; the formation itself is term 1. A lone node that restarts is elected in a later
/// term.
const FIRST_TERM_LED: u64 = 2;

/// The node's settings, to compare with the membership.
#[derive(Debug)]
pub(super) struct Warnings {
    node: u64,
    peers: Vec<(u64, String)>,
    /// The other seeds, if there is a list.
    seeds: Option<Vec<String>>,
    listen: Option<String>,
    advertise: Option<String>,
    join: Option<String>,
    is_id_given: bool,
}

impl Warnings {
    pub(super) fn new(config: &NodeConfig, is_id_given: bool) -> Self {
        Self {
            node: config.node.id,
            peers: config.cluster.peers.clone(),
            seeds: (!config.cluster.seeds.is_empty()).then(|| config.other_seeds()),
            listen: config.node.listen.clone(),
            advertise: config.node.advertise.clone(),
            join: config.cluster.join.clone(),
            is_id_given,
        }
    }

    /// The address at which this node can be reached, by its own settings.
    fn address(&self) -> &str {
        self.advertise.as_ref().or(self.listen.as_ref()).map_or("HOST:PORT", |address| address)
    }

    /// A warning if other nodes will look for this one at the wrong address.
    pub(super) fn before_start(&self) -> Option<String> {
        let (_, listed) = self.peers.iter().find(|(node, _)| *node == self.node)?;
        let own = self.address();
        if own.ends_with(":0") {
            // The system chooses the port.
            return None;
        }
        let (is_there, flag) = match &self.advertise {
            Some(advertise) => (advertise == listed, "--advertise"),
            None => (may_be(listed, own), "--listen"),
        };
        (!is_there).then(|| {
            format!(
                "WARNING: --peers lists node {} at {listed}, but {flag} is {own}. Other nodes cannot reach this node \
                 unless traffic to {listed} is forwarded to it. On each node, use the same address for both flags",
                self.node
            )
        })
    }

    /// The remedy for a node that its cluster knows with another data directory.
    pub(super) fn way_back(&self) -> String {
        let others = self.peers.iter().filter(|(node, _)| *node != self.node).map(|(_, address)| address.as_str());
        let endpoints: Vec<&str> =
            self.join.iter().chain(self.seeds.iter().flatten()).map(String::as_str).chain(others).collect();
        let node = self.node;
        let own_id = match self.is_id_given {
            true => "",
            false => "; to add this node as a new member, start it with an unused ID: --id N",
        };
        format!(
            "{own_id}; if a majority of the voters have lost their data, see d-engine recover --help; otherwise, if \
             node {node} has lost its data directory, add it back with: d-engine member replace {node} {node} {} \
             --endpoints {}",
            self.address(),
            endpoints.join(",")
        )
    }

    /// Warns if the node already belongs to another cluster than the one in --join. Never completes.
    pub(super) async fn if_join_has_no_effect(&self, node: &Node) {
        if let Some(join) = &self.join {
            let theirs = cluster_at(join, node).await;
            let ours = node.status().cluster;
            if theirs != ours {
                warn(format_args!(
                    "WARNING: --join has no effect: this data directory already belongs to cluster {ours:032x}, but the \
                     node at {join} belongs to another cluster ({theirs:032x}). To join that cluster, start with \
                     an empty data directory: d-engine serve --data EMPTY_DIR --id {} --listen {} --join {join}",
                    self.node,
                    self.address()
                ));
            }
        }
        std::future::pending().await
    }

    /// A warning for each difference from the membership.
    pub(super) fn after_start(&self, status: &NodeStatus) -> Vec<String> {
        [self.peers_without_effect(status), self.moved(status)].into_iter().flatten().collect()
    }

    /// A warning if this start has founded a cluster, perhaps by mistake; a leader has been elected in `term`.
    pub(super) fn new_cluster(&self, status: &NodeStatus, term: u64) -> Option<String> {
        let alone = self.peers.is_empty() && self.seeds.is_none() && status.members.len() == 1;
        // The log of an adopted database can begin in the first term too, but after a snapshot.
        (alone && term <= FIRST_TERM_LED && status.purged == 0).then(|| {
            format!(
                "note: node {} is bootstrapping a NEW cluster ({:032x}) with itself as the only member, because its \
                 data directory is empty and --peers is not set. Do not start a member of an existing cluster this way",
                self.node, status.cluster
            )
        })
    }

    fn peers_without_effect(&self, status: &NodeStatus) -> Option<String> {
        if self.peers.is_empty() {
            return None;
        }
        let mut differences = Vec::new();
        for member in &status.members {
            match self.peers.iter().find(|(node, _)| *node == member.node) {
                None => differences.push(format!("node {} is a member but is not listed", member.node)),
                Some((_, address)) if *address != member.address => {
                    differences.push(format!("node {} is at {}, not {address}", member.node, member.address));
                }
                Some(_) => {}
            }
        }
        let unknown = self.peers.iter().filter(|(node, _)| status.members.iter().all(|member| member.node != *node));
        differences.extend(unknown.map(|(node, _)| format!("node {node} is listed but is not a member")));
        (!differences.is_empty()).then(|| {
            let differences = differences.join(", ");
            format!(
                "note: the cluster is already bootstrapped, so --peers does not change its membership. Differences from \
                 --peers: {differences}. If --peers lists a different address for a member, both addresses are tried"
            )
        })
    }

    fn moved(&self, status: &NodeStatus) -> Option<String> {
        let known = &status.members.iter().find(|member| member.node == self.node)?.address;
        let own = self.advertise.as_ref().or(self.listen.as_ref())?;
        let same = match &self.advertise {
            Some(advertise) => advertise == known,
            None => may_be(known, own),
        };
        // An embedded cluster of one has no address, and needs none.
        (!same && !known.is_empty()).then(|| {
            format!(
                "note: node {} is registered at {known}, but is now at {own}. Other nodes switch to the new address \
                 only if they can reach it and cannot reach {known}. To force the switch, set --advertise {own}",
                self.node
            )
        })
    }
}

/// The cluster of the node at `join`, once both nodes belong to one.
async fn cluster_at(join: &str, node: &Node) -> u128 {
    loop {
        if node.status().cluster != 0
            && let Ok(theirs) = node.status_at(join).await
            && theirs.cluster != 0
        {
            return theirs.cluster;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Whether `known` may lead to `listen`. Names are not resolved: each may be this machine's.
fn may_be(known: &str, listen: &str) -> bool {
    match (known.rsplit_once(':'), listen.rsplit_once(':')) {
        (Some((host, port)), Some((_, listening))) if host.trim_matches(['[', ']']).parse::<IpAddr>().is_err() => {
            port == listening
        }
        _ => known == listen,
    }
}

#[cfg(test)]
mod tests {
    use d_engine::cluster::MemberStatus;

    use super::*;

    fn formed(members: &[(u64, &str)]) -> NodeStatus {
        let member = |(node, address): &(u64, &str)| MemberStatus {
            node: *node,
            address: (*address).to_owned(),
            ..MemberStatus::default()
        };
        NodeStatus { cluster: 0xabc, members: members.iter().map(member).collect(), ..NodeStatus::default() }
    }

    fn config(listen: &str) -> NodeConfig {
        NodeConfig::for_dir("x").listen(listen)
    }

    #[test]
    fn only_an_empty_directory_without_peers_founds_a_cluster_of_one() {
        let status = formed(&[(1, "10.0.0.1:9081")]);
        let config = config("10.0.0.1:9081");
        let warnings = Warnings::new(&config, true);
        let said = warnings.new_cluster(&status, FIRST_TERM_LED).unwrap();
        assert!(said.contains("NEW cluster (00000000000000000000000000000abc) with itself"), "{said}");
        assert!(warnings.new_cluster(&status, FIRST_TERM_LED + 1).is_none(), "a later start");
        assert!(warnings.new_cluster(&formed(&[(1, "a:1"), (2, "b:1")]), FIRST_TERM_LED).is_none());
        assert!(
            Warnings::new(&config.peers([(1, "10.0.0.1:9081")]), true).new_cluster(&status, FIRST_TERM_LED).is_none()
        );
    }

    #[test]
    fn peers_that_differ_from_the_membership_are_named() {
        let status = formed(&[(1, "a:1"), (2, "b:1"), (3, "c:1")]);
        let config = config("127.0.0.1:1").peers([(1, "a:1"), (2, "b:2"), (4, "d:1")]);
        let said = Warnings::new(&config, true).after_start(&status);
        assert_eq!(said.len(), 1, "{said:?}");
        assert!(
            said[0].contains(
                "node 2 is at b:1, not b:2, node 3 is a member but is not listed, node 4 is listed but is not a member"
            ),
            "{said:?}"
        );
    }

    #[test]
    fn an_address_that_differs_from_the_membership_causes_a_warning() {
        let status = formed(&[(1, "10.0.0.1:9081")]);
        let warned = |config: NodeConfig, status| !Warnings::new(&config, true).after_start(status).is_empty();
        assert!(!warned(config("10.0.0.1:9081"), &status));
        assert!(warned(config("10.0.0.1:9082"), &status));
        assert!(warned(config("10.0.0.1:9081").advertise("elsewhere:9081"), &status));
        assert!(!warned(config("0.0.0.0:9081").advertise("10.0.0.1:9081"), &status));
        let by_name = formed(&[(1, "node1:9081")]);
        assert!(!warned(config("10.0.0.1:9081"), &by_name));
        assert!(warned(config("10.0.0.1:9082"), &by_name));
        assert!(!warned(config("10.0.0.1:9081"), &formed(&[(1, "")])));
    }
}
