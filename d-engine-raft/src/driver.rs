//! Wraps the consensus core with other correctness-critical logic: filling messages, ordering writes and applying
//! entries.
//!
//! Like the core, it is sans-IO. A runtime performs the [`Command`]s and reports back with [`Event`]s.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use d_engine_core::{Entry, LogId};
use d_engine_types::compat::PopWhen as _;

use crate::config::MAX_APPLYING_ENTRIES;
use crate::raft::RoleState;
use crate::tail::Tail;
use crate::{
    Action, Answer, Append, Body, Boot, Config, Input, Message, Mutant, NodeId, Raft, Restored, Role, SnapshotTask,
    StartError, Status, Write,
};

/// An input to the driver.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Event {
    /// An input for the consensus core.
    Input(Input),
    /// The result of [`Command::ReadLog`].
    LogRead {
        /// The ticket of the request.
        ticket: u64,
        /// The entries that fit, in order, or the reason why the read failed.
        entries: Result<Vec<Entry>, String>,
    },
}

impl From<Input> for Event {
    fn from(input: Input) -> Self {
        Self::Input(input)
    }
}

/// An operation that the driver asks the runtime to perform.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Command {
    /// Write to the local disk, in order. Report the result with [`Input::Persisted`] or [`Input::StorageFailed`].
    Write(Write),
    /// Send a message; it may be lost.
    Send {
        /// Receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Read entries `first..=last` from the log, concurrently with writes. Report the result with [`Event::LogRead`].
    ReadLog {
        /// Identifies the request, and is echoed in the result.
        ticket: u64,
        /// First index.
        first: u64,
        /// Last index.
        last: u64,
        /// Stop once this many bytes of entries are reached.
        max_bytes: usize,
    },
    /// Apply entries `first..=last`, in order. Report the result with [`Input::Applied`] or [`Input::StorageFailed`].
    Apply {
        /// First index.
        first: u64,
        /// Last index.
        last: u64,
        /// The entries, including no-ops and memberships. If this is empty, read them from the log.
        entries: Vec<Entry>,
    },
    /// Perform a snapshot task.
    Snapshot(SnapshotTask),
    /// Deliver the response to a request.
    Answer(Answer),
    /// Remove the log's record that it is [in doubt](Input::LogInDoubt). Nothing waits for this.
    ClearDoubt,
}

/// A sans-IO node. Times come from a monotonic clock whose origin the runtime chooses.
#[derive(Debug)]
pub struct Driver {
    raft: Raft,
    tail: Tail,
    commands: VecDeque<Command>,
    /// Messages to each peer that are queued, in order, behind one whose entries are being read from disk.
    outboxes: BTreeMap<NodeId, VecDeque<Outgoing>>,
    next_ticket: u64,
    apply_sent: u64,
    /// The last index and size in bytes of each batch that was sent to the state machine but is not yet applied.
    applying: VecDeque<(u64, usize)>,
    applying_bytes: usize,
    /// The limit for `applying_bytes`. Beyond it, the state machine reads the entries from the log itself.
    max_applying_bytes: usize,
    cold_read_bytes: usize,
}

#[derive(Debug)]
enum Outgoing {
    Ready(Message),
    Reading { ticket: u64, message: Unfilled },
}

impl Outgoing {
    /// The term and replication session.
    fn stream(&self) -> Option<(u64, u64)> {
        match self {
            Self::Ready(Message { term, body: Body::Append(append), .. }) => Some((*term, append.session)),
            Self::Ready(_) => None,
            Self::Reading { message, .. } => Some((message.term, message.append.session)),
        }
    }
}

/// An AppendEntries message that has not been filled with its entries yet.
#[derive(Debug)]
struct Unfilled {
    term: u64,
    append: Append,
    entries_term: u64,
    last: u64,
}

impl Driver {
    /// Creates a node from the state that was restored from disk.
    ///
    /// # Errors
    /// The restored state is inconsistent, or does not match the configuration. Nothing has been changed.
    pub fn new(mut config: Config, restored: Restored, boot: Boot, now: Duration) -> Result<Self, StartError> {
        let tail = Tail::new(config.tail_bytes);
        let apply_sent = restored.last_applied.index;
        let max_applying_bytes = config.tail_bytes;
        // A message is sent whole or not at all, so one read must be able to fill the largest.
        if !config.breaks(Mutant::ColdReadCutsMessages) {
            config.cold_read_bytes = config.cold_read_bytes.max(config.max_message_bytes);
        }
        let cold_read_bytes = config.cold_read_bytes;
        let raft = Raft::new(config, restored, boot, now)?;
        Ok(Self {
            raft,
            tail,
            commands: VecDeque::new(),
            outboxes: BTreeMap::new(),
            next_ticket: 0,
            apply_sent,
            applying: VecDeque::new(),
            applying_bytes: 0,
            max_applying_bytes,
            cold_read_bytes,
        })
    }

    /// Handles one event. [`Driver::poll`] returns the resulting commands.
    pub fn handle(&mut self, now: Duration, event: impl Into<Event>) {
        let input = match event.into() {
            Event::LogRead { ticket, entries } => return self.on_log_read(ticket, entries),
            Event::Input(input) => input,
        };
        let is_persisted = matches!(input, Input::Persisted { .. });
        let is_installed = matches!(input, Input::SnapshotInstalled { .. });
        if let Input::Applied { index } = &input {
            self.applied(*index);
        }
        self.raft.handle(now, input);
        if is_persisted {
            self.tail.persisted(self.raft.writes.persisted_index());
        }
        if is_installed {
            self.apply_sent = self.apply_sent.max(self.raft.applied);
        }
    }

    /// Returns the next command, if any. Handle all pending events before polling, so that they share writes and
    /// messages.
    pub fn poll(&mut self) -> Option<Command> {
        loop {
            if let Some(answer) = self.raft.poll_answer() {
                return Some(Command::Answer(answer));
            }
            if let Some(command) = self.commands.pop_front() {
                return Some(command);
            }
            let action = self.raft.poll_action()?;
            self.perform(action);
        }
    }

    /// When the next [`Input::Timeout`] is due. Handle events that arrived earlier first.
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.raft.poll_timeout()
    }

    /// The node's current status.
    pub fn status(&self, now: Duration) -> Status {
        self.raft.status(now)
    }

    /// The term, role and leader. This is cheaper than a full status.
    pub fn leadership(&self) -> (u64, Role, Option<NodeId>) {
        self.raft.leadership()
    }

    /// The last log index and the commit index, if this node is the leader.
    pub fn uncommitted(&self) -> Option<(u64, u64)> {
        matches!(self.raft.role, RoleState::Leader(_)).then(|| (self.raft.log.last().index, self.raft.commit))
    }

    /// Whether this node is the leader, and every follower has less than half of the allowed messages and bytes in flight.
    pub fn has_spare_window(&self) -> bool {
        let RoleState::Leader(leader) = &self.raft.role else { return false };
        let (messages, bytes) = (self.raft.config.max_inflight_messages / 2, self.raft.config.max_inflight_bytes / 2);
        leader.peers.values().all(|progress| !progress.window_is_full(messages, bytes))
    }

    /// Whether a confirmation round or a read index request is in flight. A read that arrives now needs the next one.
    pub fn is_asking(&self) -> bool {
        self.raft.is_asking()
    }

    /// When that next one may be sent if no response arrives first. `None` if none is in flight, or too many are.
    pub fn next_read_round_at(&self) -> Option<Duration> {
        self.raft.next_read_round_at()
    }

    /// Whether the state machine has entries that it has not yet reported as applied.
    pub fn is_applying(&self) -> bool {
        self.raft.applied < self.raft.apply_sent
    }

    /// The last index that the state machine has reported as applied.
    pub fn applied_index(&self) -> u64 {
        self.raft.applied
    }

    /// The size of the entries that were appended in this run, and are not yet applied.
    pub fn unapplied_bytes(&self) -> usize {
        self.raft.log.unapplied().0
    }

    /// Whether the state machine's queue is full. It gets no more entries until [`Input::Applied`].
    pub fn is_apply_full(&self) -> bool {
        self.raft.apply_sent >= self.raft.applied + MAX_APPLYING_ENTRIES
    }

    /// Whether this node has stopped until it is restarted. A node that the founders refused has not: it may still be
    /// welcomed.
    pub fn has_failed(&self) -> bool {
        matches!(self.raft.role, RoleState::Failed(_))
    }

    /// Whether this node has failed because entries that it acknowledged are missing from its log. Its incarnation must then never
    /// vote again.
    pub fn has_lost_entries(&self) -> bool {
        self.raft.has_lost_entries
    }

    /// Whether this node has failed because its leader lacks entries that it has committed. Its data must then be kept, and it must
    /// not participate after a restart either.
    pub fn is_ahead_of_leader(&self) -> bool {
        self.raft.is_ahead
    }

    /// The commit index and the expiry of the leader lease, which in-process readers rely on. Publish them before
    /// performing any command from [`Driver::poll`].
    pub fn read_point(&self) -> (u64, Option<Duration>) {
        (self.raft.commit, self.raft.lease_until())
    }

    /// Whether this node knows of a committed entry from its current term, which shows that the leader has taken over.
    pub fn has_committed_in_term(&self) -> bool {
        self.raft.log.term_at(self.raft.commit) == Some(self.raft.term)
    }

    /// The core, for the simulator's checks.
    #[cfg(feature = "simulator")]
    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Write(write) => {
                self.tail.write(&write);
                self.commands.push_back(Command::Write(write));
            }
            Action::Send { to, message } => self.send(to, message),
            Action::SendEntries { to, term, append, entries_term, last } => {
                self.send_entries(to, Unfilled { term, append, entries_term, last });
            }
            Action::Snapshot(task) => self.commands.push_back(Command::Snapshot(task)),
            Action::Apply { up_to } => self.apply(up_to),
            Action::Answer(answer) => self.commands.push_back(Command::Answer(answer)),
            Action::ClearDoubt => self.commands.push_back(Command::ClearDoubt),
        }
    }

    fn apply(&mut self, up_to: u64) {
        let first = self.apply_sent + 1;
        self.apply_sent = up_to;
        let mut entries = self.tail.range(first, up_to).unwrap_or_default();
        let bytes: usize = entries.iter().map(Entry::encoded_len).sum();
        if !self.applying.is_empty() && self.applying_bytes + bytes > self.max_applying_bytes {
            // A lagging state machine must not keep entries in memory after the tail has evicted them.
            entries = Vec::new();
        } else {
            self.applying.push_back((up_to, bytes));
            self.applying_bytes += bytes;
        }
        self.commands.push_back(Command::Apply { first, last: up_to, entries });
    }

    fn applied(&mut self, index: u64) {
        while let Some((_, bytes)) = self.applying.pop_front_when(|(last, _)| *last <= index) {
            self.applying_bytes -= bytes;
        }
    }

    fn send(&mut self, to: NodeId, mut message: Message) {
        if let Body::Append(append) = &message.body {
            self.drop_stale(to, message.term, append.session);
        }
        if let (Some(outbox), Body::Append(append)) = (self.outboxes.get_mut(&to), &mut message.body) {
            if !append.entries.is_empty() {
                // The follower would reject an AppendEntries that overtook an earlier one.
                return outbox.push_back(Outgoing::Ready(message));
            }
            // A heartbeat skips the queue, so that a slow read does not silence the leader. It therefore refers to the
            // receiver's match index. If that entry has been purged, the receiver rejects the purge boundary instead,
            // and the leader learns that it needs a snapshot.
            let prev = match self.raft.log.id_at(append.matched) {
                None if self.raft.config.breaks(Mutant::SilentWhileLogIsRead) => return,
                prev => prev.unwrap_or(self.raft.log.purged()),
            };
            append.prev = prev;
        }
        self.commands.push_back(Command::Send { to, message });
    }

    fn send_entries(&mut self, to: NodeId, message: Unfilled) {
        self.drop_stale(to, message.term, message.append.session);
        let first = message.append.prev.index + 1;
        if let Some(entries) = self.tail.range(first, message.last) {
            return match self.fill(message, entries) {
                Ok(message) => self.send(to, message),
                Err(session) => self.not_sent(to, session, None),
            };
        }
        self.next_ticket += 1;
        let (ticket, last) = (self.next_ticket, message.last);
        self.outboxes.entry(to).or_default().push_back(Outgoing::Reading { ticket, message });
        self.commands.push_back(Command::ReadLog { ticket, first, last, max_bytes: self.cold_read_bytes });
    }

    /// Drops messages of older sessions, which are obsolete and must not block those of the current one.
    fn drop_stale(&mut self, to: NodeId, term: u64, session: u64) {
        let Some(outbox) = self.outboxes.get_mut(&to) else { return };
        outbox.retain(|outgoing| outgoing.stream() == Some((term, session)));
        if outbox.is_empty() {
            self.outboxes.remove(&to);
        }
    }

    /// Fills a message if every entry is present and has the expected term. It is never shortened. `Err` holds its
    /// session.
    fn fill(&self, message: Unfilled, entries: Vec<Entry>) -> Result<Message, u64> {
        let Unfilled { term, mut append, entries_term, last } = message;
        let expected = append.prev.index + 1..=last;
        let is_complete = entries.len() as u64 == last - append.prev.index;
        let is_same = expected.zip(&entries).all(|(index, entry)| entry.id() == LogId::new(entries_term, index));
        if !(is_complete && is_same) {
            return Err(append.session);
        }
        append.entries = entries;
        Ok(Message { term, incarnation: self.raft.incarnation(), group: 0, body: Body::Append(append) })
    }

    fn not_sent(&mut self, to: NodeId, session: u64, fitting: Option<u64>) {
        let now = Duration::ZERO;
        self.raft.handle(now, Input::NotSent { to, session, fitting });
    }

    fn on_log_read(&mut self, ticket: u64, entries: Result<Vec<Entry>, String>) {
        let is_mine = |outgoing: &Outgoing| matches!(outgoing, Outgoing::Reading { ticket: t, .. } if *t == ticket);
        let Some(to) = self.outboxes.iter().find(|(_, outbox)| outbox.iter().any(is_mine)).map(|(to, _)| *to) else {
            return;
        };
        let mut outbox = self.outboxes.remove(&to).unwrap_or_default();
        let Some(at) = outbox.iter().position(is_mine) else { return };
        let Some(Outgoing::Reading { message, .. }) = outbox.remove(at) else { return };
        let wanted = message.last - message.append.prev.index;
        let entries = entries.unwrap_or_default();
        let found = entries.len() as u64;
        match self.fill(message, entries) {
            Ok(message) => outbox.insert(at, Outgoing::Ready(message)),
            Err(session) => {
                let fitting = (found > 0 && found < wanted).then_some(found);
                self.not_sent(to, session, fitting);
            }
        }
        while let Some(Outgoing::Ready(message)) = outbox.pop_front_when(|next| matches!(next, Outgoing::Ready(_))) {
            self.commands.push_back(Command::Send { to, message });
        }
        if !outbox.is_empty() {
            self.outboxes.insert(to, outbox);
        }
    }
}
