//! The entries of `cluster.seeds`, and the node IDs that follow from the configuration alone.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_raft::NodeId;

use super::NodeConfig;
use super::check::check_host_port;

/// An entry of `cluster.seeds`.
pub(crate) struct Seed<'a> {
    /// An ID that cannot be parsed is 0, which the check refuses.
    pub(crate) written_id: Option<NodeId>,
    pub(crate) address: &'a str,
}

/// Where the value of `node.id` comes from. It matters only with seeds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum IdOrigin {
    /// Nothing is known, so the value 1 is taken for the default.
    #[default]
    Unknown,
    /// Any value other than 0 was set on purpose.
    Set,
    /// A start has chosen this value for this reason, and the next start chooses again.
    Chosen(NodeId, &'static str),
}

impl<'a> Seed<'a> {
    fn parse(entry: &'a str) -> Self {
        match entry.split_once('=') {
            Some((id, address)) => Self { written_id: Some(id.trim().parse().unwrap_or(0)), address: address.trim() },
            None => Self { written_id: None, address: entry.trim() },
        }
    }

    /// The seed's ID in a new cluster.
    pub(crate) fn id(&self) -> NodeId {
        self.written_id.unwrap_or_else(|| derived_id(self.address))
    }
}

impl NodeConfig {
    /// Returns the ID that `node.id` or this node's own seed entry sets. Without one, the node chooses its ID when it starts.
    #[doc(hidden)]
    pub fn given_id(&self) -> Option<NodeId> {
        self.explicit_id().or_else(|| self.own_seed()?.written_id)
    }

    /// Explains the ID of a running node, if the node has chosen it.
    #[doc(hidden)]
    pub fn id_reason(&self) -> Option<&'static str> {
        match self.unlisted.id_origin {
            IdOrigin::Chosen(id, reason) if id == self.node.id => Some(reason),
            _ => None,
        }
    }

    /// Returns the addresses of the seeds other than this node.
    #[doc(hidden)]
    pub fn other_seeds(&self) -> Vec<String> {
        self.seed_entries().filter(|seed| !self.advertises(seed.address)).map(|seed| seed.address.to_owned()).collect()
    }

    pub(crate) fn has_seeds(&self) -> bool {
        !self.cluster.seeds.is_empty()
    }

    pub(crate) fn seed_entries(&self) -> impl Iterator<Item = Seed<'_>> {
        self.cluster.seeds.iter().map(|entry| Seed::parse(entry))
    }

    pub(crate) fn own_seed(&self) -> Option<Seed<'_>> {
        self.seed_entries().find(|seed| self.advertises(seed.address))
    }

    pub(crate) fn advertises(&self, address: &str) -> bool {
        self.advertised().eq_ignore_ascii_case(address)
    }

    /// The ID of a running node. Before the start, the ID that it will have unless its directory or its cluster names another.
    pub(crate) fn presumed_id(&self) -> NodeId {
        let chosen = self.id_reason().map(|_| self.node.id);
        self.given_id().or(chosen).unwrap_or_else(|| derived_id(&self.advertised()))
    }

    /// With seeds, sets `node.id` to 0 unless it was set on purpose.
    pub(crate) fn clear_implicit_id(&mut self) {
        if self.has_seeds() {
            (self.node.id, self.unlisted.id_origin) = (self.explicit_id().unwrap_or(0), IdOrigin::Set);
        }
    }

    pub(super) fn explicit_id(&self) -> Option<NodeId> {
        let is_implicit = self.id_reason().is_some()
            || matches!((self.node.id, self.unlisted.id_origin), (0, _) | (1, IdOrigin::Unknown));
        (!is_implicit || !self.has_seeds()).then_some(self.node.id)
    }

    pub(super) fn check_seeds(&self, problems: &mut Vec<(String, String)>) {
        if self.cluster.learner && self.cluster.join.is_none() && !self.has_seeds() {
            let why = "requires cluster.seeds or cluster.join, because the initial members are voters";
            problems.push(("cluster.learner".into(), why.into()));
        }
        let mut refuse = |why: String| problems.push(("cluster.seeds".into(), why));
        if self.has_seeds() && (self.cluster.join.is_some() || !self.cluster.peers.is_empty()) {
            refuse("cannot be set together with cluster.peers or cluster.join, because it replaces both".into());
        }
        let mut addresses = BTreeSet::new();
        let mut first_with_id = BTreeMap::new();
        for seed in self.seed_entries() {
            let (id, address) = (seed.id(), seed.address);
            let is_repeated = !addresses.insert(address.to_ascii_lowercase());
            let other = *first_with_id.entry(id).or_insert(address);
            if let Err(why) = check_host_port(address) {
                refuse(why);
            } else if id == 0 {
                refuse(format!("has an invalid node id for {address}; node ids are positive integers"));
            } else if is_repeated {
                refuse(format!("lists {address} twice"));
            } else if other != address {
                refuse(format!(
                    "gives {other} and {address} the same node id, {id}; choose another, as in ID={address}"
                ));
            }
        }
        if let Some((set, listed)) = self.explicit_id().zip(self.own_seed().and_then(|seed| seed.written_id))
            && set != listed
        {
            refuse(format!("lists {} as node {listed}, but node.id is {set}", self.advertised()));
        }
    }
}

/// Returns six digits. Nodes of all versions must agree on them.
fn derived_id(address: &str) -> NodeId {
    100_000 + u64::from(d_engine_core::checksum(&[address.to_ascii_lowercase().as_bytes()])) % 900_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_ids_are_stable() {
        assert_eq!(["a:9081", "A:9081", "10.0.0.1:9081"].map(derived_id), [384_257, 384_257, 286_045]);
    }

    #[test]
    fn only_an_id_that_was_set_counts_as_given() {
        let given = |config: NodeConfig| config.seeds(["a:1", "7=b:1"]).given_id();
        assert_eq!(given(NodeConfig::for_dir("x").advertise("a:1")), None);
        assert_eq!(given(NodeConfig::for_dir("x").advertise("B:1")), Some(7));
        assert_eq!(given(NodeConfig::new(1, "x")), Some(1));
        let load =
            |text: &str| NodeConfig::from_toml("x", &format!("cluster.seeds = ['a:1']\n{text}")).unwrap().node.id;
        assert_eq!([load(""), load("node.id = 1")], [0, 1]);
        assert_eq!(toml::from_str::<NodeConfig>("cluster.seeds = ['a:1']").unwrap().given_id(), None);
    }

    #[test]
    fn a_written_file_keeps_a_given_id_and_adds_none() {
        for (config, id) in [(NodeConfig::for_dir("x"), None), (NodeConfig::new(1, "x"), Some(1))] {
            let text = config.advertise("a:1").seeds(["a:1"]).to_commented_toml();
            assert_eq!(NodeConfig::from_toml("x", &text).unwrap().given_id(), id);
        }
    }

    #[test]
    fn every_mistake_in_the_list_is_named() {
        let colliding = format!("{}=d:1", derived_id("c:1"));
        let seeds = ["1=a:1", "A:1", "x=b:1", "c:1", &colliding, "nowhere"];
        let text = NodeConfig::new(2, "x").advertise("a:1").join("a:1").seeds(seeds).check().unwrap_err().to_string();
        for part in [
            "cannot be set together",
            "lists A:1 twice",
            "invalid node id for b:1",
            "gives c:1 and d:1 the same node id",
            "\"nowhere\" is not a valid address",
            "lists a:1 as node 1, but node.id is 2",
        ] {
            assert!(text.contains(part), "missing: {part}\n{text}");
        }
    }
}
