//! The simulated network between the nodes, and its effects on messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use d_engine_raft::{Message, NodeId};
use tokio::runtime::Handle;

use super::Cluster;
use super::fault::Random;
use super::narrow::NarrowLink;
use crate::transport::in_process::{LocalRouter, Weather};
use crate::util::sync::lock;

/// The faults of the links that are not cut.
#[derive(Default)]
pub(super) struct Links {
    weather: Mutex<Option<Arc<SeededWeather>>>,
    /// By sender and receiver.
    narrow: Mutex<BTreeMap<(NodeId, NodeId), NarrowLink>>,
}

#[async_trait]
impl Weather for Links {
    fn carry(&self, router: &LocalRouter, from: NodeId, to: NodeId, message: Message) {
        let weather = lock(&self.weather).clone();
        let Some(delay) = weather.as_ref().map_or(Some(Duration::ZERO), |weather| weather.next(from, to)) else {
            return;
        };
        if let Some(link) = lock(&self.narrow).get(&(from, to)) {
            return link.send(router, message, delay);
        }
        let Some(weather) = weather.filter(|_| !delay.is_zero()) else {
            return router.deliver(from, to, vec![message]);
        };
        let router = router.clone();
        // The router checks on arrival whether the link has been cut.
        weather.runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            router.deliver(from, to, vec![message]);
        });
    }

    async fn carry_chunk(&self, from: NodeId, to: NodeId, len: usize) {
        let bandwidth = lock(&self.narrow).get(&(from, to)).map(NarrowLink::bandwidth);
        if let Some(mut bandwidth) = bandwidth {
            bandwidth.transmit(tokio::time::Instant::now(), len).await;
        }
    }
}

/// Loses and delays messages: the fate of each follows from the seed, its link, and how many went over it before.
struct SeededWeather {
    seed: u64,
    loss_percent: u64,
    delay_max: Duration,
    /// Messages so far, by sender and receiver.
    counts: Mutex<BTreeMap<(NodeId, NodeId), u64>>,
    runtime: Handle,
}

impl SeededWeather {
    /// Whether the next message of a link is lost, else how long it takes.
    fn next(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        let mut counts = lock(&self.counts);
        let count = counts.entry((from, to)).or_default();
        *count += 1;
        let mut random = Random::new([self.seed, from, to, *count]);
        let is_lost = random.below(100) < self.loss_percent;
        let micros = u64::try_from(self.delay_max.as_micros()).unwrap_or(u64::MAX);
        (!is_lost).then(|| Duration::from_micros(random.below(micros.saturating_add(1))))
    }
}

/// Network faults.
impl Cluster {
    /// Partitions the network so that nodes can only reach others in the same group.
    ///
    /// Nodes that are not listed form one additional group. The partition lasts until [`heal`](Cluster::heal) or the next partition.
    pub fn partition(&self, groups: &[&[NodeId]]) {
        let group = |id: NodeId| groups.iter().position(|group| group.contains(&id));
        self.router.mend();
        self.router.cut(self.pairs().filter(|(from, to)| group(*from) != group(*to)));
    }

    /// Disconnects a node from all others, until [`heal`](Cluster::heal) or the next partition.
    pub fn isolate(&self, id: NodeId) {
        self.partition(&[&[id]]);
    }

    /// Drops every message from `from` to `to`, in addition to any existing partition.
    ///
    /// Messages in the other direction are still delivered. Forwarded requests between the two nodes fail, because they need both
    /// directions.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.router.cut([(from, to)]);
    }

    /// Drops `loss_percent` percent of the messages between nodes, and delays the rest by up to `delay_max`, which also reorders them.
    pub fn degrade_network(&self, loss_percent: u8, delay_max: Duration) {
        *lock(&self.links.weather) = Some(Arc::new(SeededWeather {
            seed: self.seed(),
            loss_percent: loss_percent.into(),
            delay_max,
            counts: Mutex::default(),
            runtime: Handle::current(),
        }));
        self.router.set_weather(Some(self.links.clone()));
    }

    /// Limits the link from `from` to `to` to `bytes_per_s`, until [`heal`](Cluster::heal) or the next call for this link.
    ///
    /// Raft messages queue in order, so a heartbeat waits for the entries before it. A snapshot has the same bandwidth to itself.
    /// Forwarded requests are not limited.
    pub fn narrow(&self, from: NodeId, to: NodeId, bytes_per_s: u64) {
        lock(&self.links.narrow).insert((from, to), NarrowLink::new(from, to, bytes_per_s));
        self.router.set_weather(Some(self.links.clone()));
    }

    /// Removes all partitions, message loss, delays and bandwidth limits, and restores slow and stalled disks.
    pub fn heal(&self) {
        self.router.mend();
        self.router.set_weather(None);
        *lock(&self.links.weather) = None;
        lock(&self.links.narrow).clear();
        self.ids().into_iter().for_each(|id| self.slow_disk(id, Duration::ZERO));
    }

    /// All links, in both directions.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (NodeId, NodeId)> + use<> {
        let ids = self.ids();
        let others = ids.clone();
        let pairs = ids.into_iter().flat_map(move |from| others.clone().into_iter().map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_seed_decides_the_fate_of_every_message() {
        let fates = |seed| {
            let weather = SeededWeather {
                seed,
                loss_percent: 30,
                delay_max: Duration::from_millis(9),
                counts: Mutex::default(),
                runtime: Handle::current(),
            };
            let links = [(1, 2), (2, 1), (1, 3)];
            (0..900).map(|n| weather.next(links[n % 3].0, links[n % 3].1)).collect::<Vec<_>>()
        };
        assert_eq!(fates(7), fates(7));
        assert_ne!(fates(7), fates(8));
        let lost = fates(7).iter().filter(|fate| fate.is_none()).count();
        assert!((200..340).contains(&lost), "{lost} of 900 lost");
    }
}
