//! A member with a state machine that is written [by hand](super::by_hand).

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine::state_machine::OnDiskHandle;
use d_engine::{Node, NodeConfig};

use super::by_hand::{Command, Inventory, translate};
use super::items::{self, Receive, Stock};
use super::member::{self, Called, Member, Seat, State};
use super::workload::Call;
use crate::Result;

const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// What makes the retry of a write safe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ids {
    /// `call`, which is the default.
    Library,
    /// `call`, with a key of the caller's own, which counts upwards.
    Keys,
    /// The same with random keys.
    RandomKeys,
    /// Nothing: `propose` without a key. As the baseline for reads, this member queries on the calling thread after a barrier.
    None,
}

/// Runs one member in this process.
pub fn serve(ids: Ids, arguments: &[String]) -> Result<()> {
    let seat = Seat::parse(arguments)?;
    member::serve(async {
        let database = OnDiskHandle::new();
        let node = Node::builder(baseline_config(&seat)).open_state_machine(database.opener()).start().await?;
        node.wait_ready(READY_TIMEOUT).await?;
        Ok(Ours { node, database, ids, keys: AtomicU64::new(0) })
    })
}

/// Without TLS, which would hide part of the differences between these members.
pub(super) fn baseline_config(seat: &Seat) -> NodeConfig {
    let peers = (1..=3).map(|id| (id, seat.address(id, 0)));
    NodeConfig::new(seat.id, &seat.dir).listen(seat.address(seat.id, 0)).peers(peers).new_cluster()
}

struct Ours {
    node: Node,
    database: OnDiskHandle<Inventory>,
    ids: Ids,
    /// The number of keys that this member has used.
    keys: AtomicU64,
}

impl Member for Ours {
    async fn prepare(&self) -> Called {
        Ok(())
    }

    async fn call(&self, call: Call) -> Called {
        if call.writes { self.receive(call.into()).await } else { self.get(call.sku()).await }
    }

    async fn state(&self) -> State {
        State::from(&self.node)
    }
}

impl Ours {
    async fn receive(&self, receive: Receive) -> Called {
        let number = || self.keys.fetch_add(1, Ordering::Relaxed);
        let key = match self.ids {
            Ids::Keys => Some(format!("{}-{}", self.node.id(), number())),
            Ids::RandomKeys => Some(format!("{:016x}-{}", RandomState::new().hash_one(()), number())),
            Ids::Library | Ids::None => None,
        };
        let command = serde_json::to_vec(&Command { key, receive }).map_err(text)?;
        let reply = match self.ids {
            Ids::None => self.node.propose(command).await,
            _ => self.node.call(command).await,
        };
        let reply = reply.map_err(text)?;
        serde_json::from_slice::<Stock>(&reply.response).map(drop).map_err(text)
    }

    async fn get(&self, sku: String) -> Called {
        let item = if self.ids == Ids::None {
            self.node.read_barrier().await.map_err(text)?;
            self.database.read_local(|view| items::get(view, &sku).map_err(translate))
        } else {
            self.database.read(move |view| items::get(view, &sku).map_err(translate)).await
        };
        member::found(item.map_err(text)?.is_some())
    }
}

impl From<&Node> for State {
    fn from(node: &Node) -> Self {
        let status = node.status();
        let voters = status.members.iter().filter(|member| !member.is_learner()).count();
        Self { is_leader: node.is_leader(), leader: status.leader.filter(|_| voters == 3) }
    }
}

pub(super) fn text(error: impl ToString) -> String {
    error.to_string()
}
