//! One node's counters and timings. Updating them never blocks, and the recorder is not touched until the next report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d_engine_api::metrics::{Metric, Reporter, Total};
use d_engine_raft::NodeId;

use super::histogram::Histogram;
use crate::util::sync::lock;

static FAILED: Metric =
    Metric::count("d_engine_raft_proposals_failed_total", "writes that failed on this node, by reason");
static COMMITS: Metric = Metric::seconds(
    "d_engine_raft_commit_duration_seconds",
    "time from when the leader appends a batch of writes to its log until the batch is committed",
);
static ROUND_TRIPS: Metric = Metric::seconds(
    "d_engine_net_peer_round_trip_seconds",
    "round-trip time from the leader to a member, sampled once per second",
);
static SYNCS: Metric =
    Metric::seconds("d_engine_storage_sync_duration_seconds", "time to write and fsync a batch of log entries");
static APPLIES: Metric = Metric::seconds(
    "d_engine_kv_apply_duration_seconds",
    "time to apply a batch of committed writes to the state machine",
);
static WRITES: Metric = Metric::count("d_engine_kv_writes_total", "writes applied by this node's state machine");
static MADE: Metric = Metric::count("d_engine_raft_snapshots_made_total", "snapshots taken by this node");
static SENT: Metric = Metric::count("d_engine_raft_snapshots_sent_total", "snapshots sent to other members");
static NOT_SENT: Metric = Metric::count(
    "d_engine_raft_snapshots_send_failures_total",
    "failed attempts to send a snapshot to a member; failed transfers are retried",
);
static RECEIVED: Metric = Metric::count("d_engine_raft_snapshots_received_total", "snapshots received from a leader");

/// Why a write was answered with an error.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Failure {
    Busy,
    NoSpace,
    NoLeader,
    NotLeader,
    Unavailable,
    Unknown,
    Rejected,
    Stopping,
}

impl Failure {
    const NAMES: [(Self, &str); 8] = [
        (Self::Busy, "busy"),
        (Self::NoSpace, "no_space"),
        (Self::NoLeader, "no_leader"),
        (Self::NotLeader, "not_leader"),
        (Self::Unavailable, "unavailable"),
        (Self::Unknown, "unknown"),
        (Self::Rejected, "rejected"),
        (Self::Stopping, "stopping"),
    ];
}

/// Counts and times since the node has started.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// Until a group of entries is durable in the log.
    pub(crate) syncs: Histogram,
    /// Until a group of entries has committed, at a leader.
    pub(crate) commits: Histogram,
    /// Until the state machine has applied some commands.
    applies: Histogram,
    /// Commands that the state machine has applied.
    pub(crate) writes: Total,
    pub(crate) snapshots_made: Total,
    pub(crate) snapshots_sent: Total,
    pub(crate) snapshots_not_sent: Total,
    pub(crate) snapshots_received: Total,
    failures: [Total; Failure::NAMES.len()],
    round_trips: Mutex<BTreeMap<NodeId, Arc<Histogram>>>,
}

impl Work {
    pub(crate) fn failed(&self, why: Failure) {
        self.failures[why as usize].add(1);
    }

    /// The state machine has applied `count` commands in this time.
    pub(crate) fn applied(&self, count: usize, time: Duration) {
        self.writes.add(count as u64);
        self.applies.record(time);
    }

    /// A member has answered after this time.
    pub(crate) fn answered(&self, member: NodeId, after: Duration) {
        lock(&self.round_trips).entry(member).or_default().record(after);
    }

    pub(crate) fn report(&self, reporter: &Reporter) {
        for (failure, name) in Failure::NAMES {
            reporter.total(&FAILED, &[("reason", name)], &self.failures[failure as usize]);
        }
        for (metric, total) in [
            (&WRITES, &self.writes),
            (&MADE, &self.snapshots_made),
            (&SENT, &self.snapshots_sent),
            (&NOT_SENT, &self.snapshots_not_sent),
            (&RECEIVED, &self.snapshots_received),
        ] {
            reporter.total(metric, &[], total);
        }
        for (metric, histogram) in [(&SYNCS, &self.syncs), (&COMMITS, &self.commits), (&APPLIES, &self.applies)] {
            histogram.report(&reporter.histogram(metric, &[]));
        }
        for (member, histogram) in &*lock(&self.round_trips) {
            histogram.report(&reporter.histogram(&ROUND_TRIPS, &[("peer", &member.to_string())]));
        }
    }
}
