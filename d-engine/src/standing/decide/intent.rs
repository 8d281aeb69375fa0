//! What the configuration asks of a node without data.

use super::Me;
use crate::standing::Layout;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// Found a cluster with the other seeds, or join the one that they have.
    FoundWithSeeds,
    /// Found a cluster with the other initial members, if there are any.
    FoundWithPeers,
    JoinSeeds,
    JoinAddress,
    /// Neither found a cluster nor ask to be added to one.
    Wait,
}

impl Intent {
    /// A start that has ruled out founding sets `cluster.join`, so the running node has the intent to join.
    pub(super) fn of(me: &Me<'_>) -> Self {
        let config = me.config;
        let had_cluster = me.marker.is_some() || me.expected.is_some();
        // The other seeds know this one only by the ID of its entry.
        let is_seed = config.own_seed().is_some_and(|own| own.id() == config.presumed_id() || me.layout.is_alone());
        // The initial members are voters. A learner that is the only seed has nobody to join, and its start is refused.
        let may_found = is_seed && (!config.cluster.learner || me.layout.is_alone());
        match (me.layout, &config.cluster.join) {
            (Layout::Seeds(_), None) if may_found && !had_cluster => Self::FoundWithSeeds,
            (Layout::Seeds(_), _) => Self::JoinSeeds,
            (_, None) if !had_cluster => Self::FoundWithPeers,
            (_, Some(_)) if !me.is_in_process => Self::JoinAddress,
            _ => Self::Wait,
        }
    }
}
