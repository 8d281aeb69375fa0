//! Remembers the members' feature levels, so that a member that is down disables no feature.
//!
//! A handshake gives a member's level first hand. Failing that, a node relies on its own file and on the other members' reports.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_api::MemberLevel;
use d_engine_core::Member;
use d_engine_core::directory::OpenDirectory;
use futures_util::future::join_all;

use crate::data_dir::member_levels;
use crate::node_core::NodeCore;
use crate::util::threads::spawn_blocking;

const INTERVAL: Duration = Duration::from_secs(1);

impl NodeCore {
    /// The levels of the other members, as far as this node knows them.
    pub(crate) fn member_levels(&self) -> Vec<MemberLevel> {
        self.view.status().membership.members.iter().filter_map(|member| self.level_of(member)).collect()
    }

    pub(crate) fn level_of(&self, &Member { node, incarnation, .. }: &Member) -> Option<MemberLevel> {
        self.in_cluster(|cluster| match cluster.versions.get(&node) {
            Some(&(of, level)) if of == incarnation => {
                let mut known = MemberLevel::new(node, incarnation, level);
                known.is_first_hand = true;
                Some(known)
            }
            _ => cluster.levels.iter().find(|known| (known.node, known.incarnation) == (node, incarnation)).copied(),
        })
    }

    /// Combines this node's knowledge with that of the running members, which it asks only if some member has not connected.
    async fn gather_levels(&self) -> Vec<MemberLevel> {
        let mut others = self.view.status().membership.members;
        others.retain(|member| member.node != self.id());
        let has_connected = |member: &&Member| self.level_of(member).is_some_and(|known| known.is_first_hand);
        let connected: Vec<_> = others.iter().filter(has_connected).map(|member| member.node).collect();
        let mut heard = Vec::new();
        if connected.len() < others.len() {
            let reports = join_all(connected.into_iter().map(|node| self.poll(node))).await;
            heard.extend(reports.into_iter().flatten().flat_map(|report| report.member_levels));
        }
        let level = |member: &Member| {
            let about =
                heard.iter().filter(|known| (known.node, known.incarnation) == (member.node, member.incarnation));
            Some(MemberLevel::new(member.node, member.incarnation, best_level(self.level_of(member), about.copied())?))
        };
        others.iter().filter_map(level).collect()
    }
}

/// First-hand knowledge is the most recent, and reveals a downgrade. Among memories, the highest wins, because upgrades are the rule.
fn best_level(own: Option<MemberLevel>, heard: impl Iterator<Item = MemberLevel> + Clone) -> Option<u32> {
    let witnessed = heard.clone().filter(|known| known.is_first_hand).min_by_key(|known| known.level);
    let remembered = heard.chain(own).max_by_key(|known| known.level);
    own.filter(|own| own.is_first_hand).or(witnessed).or(remembered).map(|known| known.level)
}

/// Reads the stored levels at once, and returns the task that keeps them up to date.
pub(super) fn remember(core: &Arc<NodeCore>, dir: Option<OpenDirectory>) -> impl Future<Output = ()> + use<> {
    let stored = dir.as_ref().map(|_| member_levels::read(&core.config.node.data_dir)).unwrap_or_default();
    core.in_cluster(|cluster| cluster.levels.clone_from(&stored));
    update(Arc::downgrade(core), dir, stored)
}

async fn update(node: Weak<NodeCore>, dir: Option<OpenDirectory>, mut stored: Vec<MemberLevel>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        let levels = node.gather_levels().await;
        node.in_cluster(|cluster| cluster.levels.clone_from(&levels));
        drop(node);
        let Some(dir) = dir.clone().filter(|_| levels != stored) else { continue };
        let write = move || dir.within(|dir| member_levels::write(dir, &levels)).map(|()| levels);
        match spawn_blocking(write).await {
            Ok(Ok(levels)) => stored = levels,
            Ok(Err(error)) => tracing::debug!(%error, "cannot store the members' feature levels; will retry"),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_hand_knowledge_outweighs_memories() {
        let remembered = |level| MemberLevel::new(3, 7, level);
        let witnessed = |level| {
            let mut known = remembered(level);
            known.is_first_hand = true;
            known
        };
        let best = |own, heard: &[MemberLevel]| best_level(own, heard.iter().copied());
        assert_eq!(best(None, &[]), None);
        assert_eq!(best(Some(remembered(2)), &[remembered(3)]), Some(3), "it was upgraded while this node was down");
        assert_eq!(best(Some(remembered(3)), &[remembered(3), witnessed(2)]), Some(2), "or downgraded");
        assert_eq!(best(Some(witnessed(2)), &[witnessed(3)]), Some(2));
    }
}
