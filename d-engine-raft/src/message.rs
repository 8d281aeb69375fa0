//! Messages between replicas.

use bytes::Bytes;
use d_engine_core::{Entry, LogId};

use crate::{Lineage, NodeId};

/// A message between replicas. The connection identifies the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The sender's term.
    pub term: u64,
    /// The incarnation of the sender's data directory. Votes and acknowledgements count only if it matches the
    /// membership.
    pub incarnation: u128,
    /// The Raft group, which is always 0.
    pub group: u64,
    /// The contents.
    pub body: Body,
}

/// The contents of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Body {
    /// An unformed node asks whether the receiver belongs to a cluster.
    FormationProbe,
    /// The response to a probe from a node that is unformed too.
    FormationEmpty,
    /// The first entry of the log, from a node that has it.
    Formation(Entry),
    /// The response to a probe if the cluster was formed without the prober's incarnation.
    FormationRefused,
    /// Asks whether the receiver would vote for the sender in `next_term` (§9.6). It never changes a term.
    PreVote {
        /// The term the sender would campaign in.
        next_term: u64,
        /// The sender's pre-vote round, echoed in the response.
        round: u64,
        /// The sender's last entry.
        last: LogId,
    },
    /// The response to [`Body::PreVote`].
    PreVoteReply {
        /// The round of the request.
        round: u64,
        /// Whether the vote would be granted.
        granted: bool,
    },
    /// RequestVote (§3.4).
    RequestVote(VoteRequest),
    /// The response to [`Body::RequestVote`] for the message's term.
    VoteReply {
        /// Whether the vote is granted. A granted vote is durable.
        granted: bool,
    },
    /// AppendEntries (§3.5), which also serves as the heartbeat.
    Append(Append),
    /// The response to [`Body::Append`].
    AppendReply(AppendReply),
    /// Tells the target of a leadership transfer to campaign immediately (§3.10).
    TimeoutNow {
        /// The receiver's replication session. A message from any other session is stale.
        session: u64,
    },
    /// Tells a node that may still be unformed that it is a member of a cluster.
    Welcome {
        /// The cluster.
        cluster: u128,
        /// The incarnation that is a member. Any other incarnation with the same node id is not.
        receiver: u128,
    },
    /// A follower asks for the leader's read index (§6.4).
    ReadIndex {
        /// A random number chosen at startup, which distinguishes the sender's counters from those before a restart.
        nonce: u64,
        /// The sequence number of the request.
        counter: u64,
    },
    /// The response to [`Body::ReadIndex`].
    ReadIndexReply {
        /// Echoed from the request.
        nonce: u64,
        /// Echoed from the request.
        counter: u64,
        /// The confirmed read index, or `None` if the sender is not the leader or has too many pending reads.
        index: Option<u64>,
    },
    /// Asks for the state machine's responses to committed commands that the sender cannot apply yet, because its disk is behind.
    /// The runtime handles this message; the consensus core ignores it.
    ResultsRequest {
        /// The index of the first entry.
        first: u64,
        /// The index of the last entry.
        last: u64,
    },
    /// A response to [`Body::ResultsRequest`]. The runtime handles this message; the consensus core ignores it.
    Results {
        /// The entry that the first response belongs to. The others follow it without a gap, in the same term.
        first: LogId,
        /// The state machine's responses.
        responses: Vec<Bytes>,
    },
    /// A node whose log is in doubt asks where the receiver's log ends. A leader also forgets the sender's match index.
    LastEntryRequest {
        /// A random number chosen at startup, echoed in the response.
        nonce: u64,
        /// No lost entry has a higher term. It is `u64::MAX` while a copy knows no such term.
        doubt_term: u64,
    },
    /// The response to [`Body::LastEntryRequest`]. Its term is durable.
    LastEntry(LastEntry),
    /// A leader's history. It precedes each heartbeat of a replication session, until the receiver has responded to one. The
    /// transport should deliver the two in order.
    Lineage {
        /// The leader's cluster.
        cluster: u128,
        /// The lineage of its log.
        lineage: Lineage,
    },
}

/// A report of where a log ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastEntry {
    /// Echoed from the request.
    pub nonce: u64,
    /// The sender's last entry.
    pub last: LogId,
    /// Whether the sender is the leader.
    pub is_leader: bool,
    /// The nodes that may hold committed entries that the sender lacks.
    pub witnesses: Vec<Witness>,
    /// Whether the sender's own log lets it campaign.
    pub may_lead: bool,
}

/// A member that must report its last entry. The node in doubt may have lost the configuration that lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// Its id.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: u128,
    /// Its address.
    pub address: String,
}

/// Arguments of RequestVote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteRequest {
    /// The candidate's last entry.
    pub last: LogId,
    /// Set if the leader requested this election (§3.10), in which case leader stickiness does not apply.
    pub transfer: bool,
}

/// Arguments of AppendEntries. The entries follow `prev` without a gap and all have one term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The replication session, echoed in the response. Acknowledgements from older sessions do not advance progress.
    pub session: u64,
    /// The entry that precedes `entries`.
    pub prev: LogId,
    /// The leader's commit index.
    pub commit: u64,
    /// The receiver's match index in this term. A receiver whose log is shorter has lost acknowledged entries.
    pub matched: u64,
    /// The incarnation that `matched` refers to.
    pub receiver: u128,
    /// The leader's latest confirmation round, echoed in the response (§6.4).
    pub round: u64,
    /// The entries; none in a heartbeat.
    pub entries: Vec<Entry>,
}

impl Append {
    /// The index of the last entry, or of `prev` if there are no entries.
    pub fn end(&self) -> u64 {
        self.entries.last().map_or(self.prev.index, |entry| entry.index)
    }

    /// Whether the entries follow `prev` without a gap and have one term, not below `prev`'s.
    pub fn is_well_formed(&self) -> bool {
        let Some(first) = self.entries.first() else { return true };
        first.term >= self.prev.term
            && self
                .entries
                .iter()
                .zip(self.prev.index + 1..)
                .all(|(entry, index)| entry.index == index && entry.term == first.term)
    }
}

/// Results of AppendEntries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendReply {
    /// Echoed from the request.
    pub session: u64,
    /// Echoed from the request. It confirms that the sender followed this leader when the request arrived.
    pub round: u64,
    /// The outcome of the request.
    pub outcome: AppendOutcome,
}

/// The outcome of an AppendEntries request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppendOutcome {
    /// The request was received, but is not durable yet. Another response follows.
    Pending,
    /// The log matches the leader's and is durable up to `matched`.
    Accepted {
        /// The last index of the request, never the follower's own last index.
        matched: u64,
    },
    /// The log does not hold `prev`.
    Rejected {
        /// The index of the rejected `prev`.
        prev: u64,
        /// The follower's newest entry that may still match. It lets the leader skip whole terms.
        hint: LogId,
    },
    /// The request's term is stale. The response carries the current term.
    Stale,
}
