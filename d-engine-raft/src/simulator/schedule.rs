//! Scheduled events, in order of time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use d_engine_core::LogId;

use super::snapshots::{Receipt, Snapshot};
use crate::{Message, NodeId};

/// An event that is scheduled for a later time.
#[derive(Debug)]
pub(super) enum Scheduled {
    Arrive {
        from: NodeId,
        to: NodeId,
        message: Message,
        /// The lineage that precedes the message.
        announcement: Option<Box<Message>>,
    },
    Wake {
        node: NodeId,
        life: u32,
    },
    Timer {
        node: NodeId,
        life: u32,
    },
    Synced {
        node: NodeId,
        life: u32,
    },
    Apply {
        node: NodeId,
        life: u32,
    },
    ReadLog {
        node: NodeId,
        life: u32,
        ticket: u64,
        first: u64,
        last: u64,
        max_bytes: usize,
    },
    Broken {
        node: NodeId,
        life: u32,
        to: NodeId,
    },
    Restart {
        node: NodeId,
        life: u32,
    },
    Resume {
        node: NodeId,
        life: u32,
    },
    Unstall {
        node: NodeId,
        life: u32,
    },
    /// The disk has refused a write for lack of space.
    Full {
        node: NodeId,
        life: u32,
    },
    Free {
        node: NodeId,
        life: u32,
    },
    Heal {
        partition: u64,
    },
    Inject,
    /// A node is permanently lost. `None` selects a random node.
    Lose {
        node: Option<NodeId>,
    },
    /// A founder that has reported that it is empty crashes before it gets the first entry.
    Leave {
        node: NodeId,
    },
    /// AppendEntries are lost from now on.
    Silence {
        lasts: u64,
    },
    /// A node's data is damaged or scrubbed.
    Decay,
    /// A node's disk is copied, or returns to its copy.
    Copy,
    /// A node asks to replace its incarnation `former`, or to be promoted.
    Rejoin {
        node: NodeId,
        former: u128,
    },
    /// A node's hold on its log moves.
    Hold,
    Request,
    /// The operator does something.
    Operate,
    /// The operator sends a request to a leader immediately after its election.
    Hurry,
    Deafen {
        node: NodeId,
        but: NodeId,
        restarts: bool,
    },
    Ask {
        node: Option<NodeId>,
    },
    /// A new leader loses power.
    Depose {
        node: NodeId,
        life: u32,
    },
    Sleep {
        node: NodeId,
        life: u32,
        wakes_after: u64,
    },
    Build {
        node: NodeId,
        life: u32,
    },
    SnapshotArrives {
        to: NodeId,
        term: u64,
        snapshot: Arc<Snapshot>,
        receipt: Receipt,
    },
    SnapshotAnswered {
        node: NodeId,
        life: u32,
        to: NodeId,
        session: u64,
        installed: Option<LogId>,
    },
    /// `node` shakes hands with `from`.
    Hello {
        node: NodeId,
        life: u32,
        from: NodeId,
        incarnation: u128,
        feature_level: u32,
    },
}

/// All scheduled events.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The time, insertion order and index in `slots` of each event. Events are stored separately to keep heap entries
    /// small.
    queue: BinaryHeap<Reverse<(u64, u64, u32)>>,
    planned: u64,
    slots: Vec<Option<Scheduled>>,
    free: Vec<u32>,
}

impl Schedule {
    /// Schedules an event for time `at`, after those that are scheduled for that time already.
    pub(super) fn add(&mut self, at: u64, scheduled: Scheduled) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(scheduled);
                slot
            }
            None => {
                self.slots.push(Some(scheduled));
                self.slots.len() as u32 - 1
            }
        };
        self.planned += 1;
        self.queue.push(Reverse((at, self.planned, slot)));
    }

    /// When the next event happens.
    pub(super) fn next_at(&self) -> Option<u64> {
        self.queue.peek().map(|Reverse((at, _, _))| *at)
    }

    /// The next event, with its time.
    pub(super) fn pop(&mut self) -> Option<(u64, Scheduled)> {
        let Reverse((at, _, slot)) = self.queue.pop()?;
        let scheduled = self.slots[slot as usize].take().expect("a planned slot is filled until its time has come");
        self.free.push(slot);
        Some((at, scheduled))
    }
}
