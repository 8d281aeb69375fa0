//! One turn of consensus: passes the pending events to the core ([`Driver`]), and executes its commands.
//!
//! This module makes no decisions. All events are handled before any command is executed, so that writes and messages
//! are batched; the disk and the network then work in parallel. Any thread may run a turn ([`EventLoop`]), so nothing
//! here blocks.

mod calls;
mod pacing;
mod remote_results;
mod round_trips;
mod stall;
mod status_age;
mod transfers;
mod write_tracing;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use d_engine_core::LogStore;
use d_engine_raft::{
    Answer, AppendOutcome, AppendReply, Body, Command, Driver, Event as CoreEvent, Input, Message, NodeId, Rejection,
    Role, SnapshotTask,
};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::apply::ApplyJob;
use crate::apply::initial_state::MARK_INDEX;
use crate::apply::recent::RecentResults;
use crate::apply::worker::ApplyWorker;
use crate::damage::Damage;
use crate::disk::DiskJob;
use crate::disk::damage::Purger;
use crate::disk::log_read::{LogRead, ReadReply};
use crate::disk::writer::Writer;
use crate::event_loop::batching::{Groups, Hold};
use crate::event_loop::{Apply, Committed, Event, EventLoop, LoopBody, Pruning, Refusal};
use crate::metrics::Work;
use crate::snapshots::store::SnapshotStore;
use crate::space::intake::{Classifier, Intake};
use crate::transport::Transport;
use crate::util::clock::Clock;
use crate::util::trace;
use crate::view::{Stall, View};
use calls::{Calls, Order, PROPOSAL, UNATTENDED};
use pacing::{Pacing, Position};
use remote_results::RemoteResults;
use round_trips::RoundTrips;
use stall::StallDetector;
use status_age::{STATUS_AGE_MAX, StatusAge};
use transfers::Transfers;
use write_tracing::TracedWrites;

/// How long the loop's end waits for a read of the log before it says so.
const LOG_READ_WAIT: Duration = Duration::from_secs(5);

/// What consensus works with.
pub(crate) struct ConsensusParts {
    pub(crate) core: Driver,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) events: Arc<EventLoop>,
    pub(crate) writer: Writer,
    pub(crate) applying: Arc<ApplyWorker>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) view: Arc<View>,
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) tokio: Handle,
    pub(crate) snapshots: Arc<SnapshotStore>,
    /// Bytes of a snapshot sent to one replica in a second, at most.
    pub(crate) transfer_bytes_per_s: u64,
    pub(crate) work: Arc<Work>,
    pub(crate) recent_results: Arc<Mutex<RecentResults>>,
    /// How long the node may go without progress before it is reported as stalled.
    pub(crate) stall_limit: Duration,
    /// Whether a command is one that a follower without room defers.
    pub(crate) adds_data: Classifier,
    /// Describes the initial state, in case this node becomes the cluster's first leader.
    pub(crate) first_mark: Option<bytes::Bytes>,
}

pub(crate) struct Consensus {
    parts: ConsensusParts,
    events: Vec<Event>,
    groups: Groups,
    calls: Calls,
    writes: Vec<DiskJob>,
    jobs: Vec<ApplyJob>,
    /// Jobs that cannot wait have been added, and no thread was woken.
    has_committed: bool,
    /// The highest index that a caller has begun to wait for in this turn.
    awaited: u64,
    sends: Vec<(NodeId, Message)>,
    log_reads: Vec<JoinHandle<()>>,
    transfers: Transfers,
    /// The hold that the core was last given.
    retain_from: Option<u64>,
    pruning: Pruning,
    status_age: StatusAge,
    round_trips: RoundTrips,
    remote_results: RemoteResults,
    stalls: StallDetector,
    intake: Intake,
    pacing: Pacing,
    traced_writes: TracedWrites,
    /// Nothing has been given to the apply thread since this node led.
    has_led: bool,
    has_failed: bool,
}

impl Consensus {
    pub(crate) fn new(parts: ConsensusParts) -> Self {
        parts.view.log.open(&parts.log, parts.tokio.clone());
        Self {
            groups: Groups::new(Arc::clone(&parts.work)),
            remote_results: RemoteResults::new(Arc::clone(&parts.recent_results)),
            stalls: StallDetector::new(parts.stall_limit),
            intake: Intake::new(Arc::clone(&parts.adds_data)),
            pacing: Pacing::default(),
            parts,
            events: Vec::new(),
            calls: Calls::default(),
            writes: Vec::new(),
            jobs: Vec::new(),
            has_committed: false,
            awaited: 0,
            sends: Vec::new(),
            log_reads: Vec::new(),
            transfers: Transfers::default(),
            retain_from: None,
            pruning: Pruning::default(),
            status_age: StatusAge::new(),
            round_trips: RoundTrips::new(),
            traced_writes: TracedWrites::default(),
            has_led: true,
            has_failed: false,
        }
    }

    /// Runs the loop on its own thread until it is closed and empty.
    pub(crate) fn run(mut self) {
        // What the core wants done from the start.
        self.carry_out();
        let events = Arc::clone(&self.parts.events);
        events.serve(Box::new(self));
    }

    fn handle_all(&mut self) {
        let mut events = std::mem::take(&mut self.events);
        self.parts.events.take_events(&mut events);
        self.handle_each(&mut events);
        let (min, _) = self.next_group();
        self.parts.events.take_proposals(&mut events, min);
        self.handle_each(&mut events);
        self.events = events;
        let now = self.parts.clock.now();
        self.ask_for_commit(now);
        if self.parts.core.poll_timeout().is_some_and(|at| at <= now) {
            self.status_age.note_timeout();
            self.parts.core.handle(now, Input::Timeout);
        }
        self.carry_out();
        let hold = self.hold();
        self.parts.events.set_hold(hold);
    }

    /// Handles events that have left the queue at one time: a lease is judged at a moment at which each of them was under way.
    fn handle_each(&mut self, events: &mut Vec<Event>) {
        if events.is_empty() {
            return;
        }
        let now = self.parts.clock.now();
        for event in events.drain(..) {
            if let Some(event) = self.core_event(event) {
                self.handle(now, event);
            }
        }
    }

    fn handle(&mut self, now: Duration, event: CoreEvent) {
        self.status_age.note(&event);
        trace::taken(|| self.parts.view.node(), &event);
        self.traced_writes.handled(|| self.parts.view.node(), &event);
        self.parts.core.handle(now, event);
        if self.parts.first_mark.is_some() {
            self.mark_initial_state(now);
        }
    }

    /// If a caller waits for an entry that is not known to be committed, finds out sooner than the leader would announce it: from the
    /// response to a forwarded command, or else by asking for a read index. The caller does not depend on either, and so needs no quorum.
    fn ask_for_commit(&mut self, now: Duration) {
        let awaited = std::mem::take(&mut self.awaited);
        let is_unknown =
            |core: &Driver| awaited > 0 && core.leadership().1 == Role::Follower && awaited > core.read_point().0;
        if is_unknown(&self.parts.core)
            && let Some(at) = self.parts.view.take_forwarded()
        {
            self.handle(now, Input::Committed { at }.into());
        }
        if is_unknown(&self.parts.core) {
            self.handle(now, Input::Read { id: UNATTENDED, by_lease: false }.into());
        }
    }

    /// Appends the first mark right after the first leader's no-op, so that it precedes every command.
    fn mark_initial_state(&mut self, now: Duration) {
        let ConsensusParts { core, first_mark, .. } = &mut self.parts;
        let (_, role, _) = core.leadership();
        if role == Role::Leader {
            let data = first_mark.take().filter(|_| core.status(now).last.index + 1 == MARK_INDEX);
            data.into_iter().for_each(|data| core.handle(now, Input::Mark { id: UNATTENDED, data }));
        }
    }

    /// What the core is to handle; `None` for what is not its business.
    fn core_event(&mut self, event: Event) -> Option<CoreEvent> {
        let calls = &mut self.calls;
        let input = match event {
            Event::Core(event) => {
                match &*event {
                    CoreEvent::Input(Input::Persisted { seq }) => self.parts.writer.persisted(*seq),
                    CoreEvent::Input(Input::Receiving { from }) => self.stalls.receiving(*from),
                    // The purge must respect a hold that was taken a moment ago.
                    CoreEvent::Input(Input::SnapshotMade { .. } | Input::Purge { .. } | Input::PurgeDamaged { .. }) => {
                        self.review_holds()
                    }
                    _ => {}
                }
                return Some(*event);
            }
            Event::Message { from, message } => return self.core_message(from, *message),
            Event::Propose { command, reply } => Input::Propose { id: calls.propose(reply), command },
            Event::Read { by_lease, reply } => Input::Read { id: calls.read(reply), by_lease },
            Event::Change { change, reply } => {
                Input::ChangeMembership { id: calls.order(Order::Change(reply)), base: None, change: *change }
            }
            Event::Transfer { to, reply } => Input::Transfer { id: calls.order(Order::Transfer(reply)), to },
            Event::Mark { data, reply } => Input::Mark { id: calls.order(Order::Mark(reply)), data: *data },
            Event::WaitApplied { index, reply } => {
                self.jobs.push(ApplyJob::ReadAt { index, reply });
                self.awaited = self.awaited.max(index);
                return None;
            }
            Event::Snapshot { freshness, reply } => {
                self.jobs.push(ApplyJob::Snapshot { freshness, reply });
                return None;
            }
        };
        Some(input.into())
    }

    /// Handles a message that is meant for the runtime, or returns it as an event for the core.
    fn core_message(&mut self, from: NodeId, mut message: Message) -> Option<CoreEvent> {
        if self.round_trips.is_answer(&message) {
            if let Some(time) = self.round_trips.take(from, &message, self.parts.clock.now()) {
                self.parts.work.answered(from, time);
            }
        } else if self.stalls.is_response(&message) {
            self.stalls.responded(from);
        } else if matches!(message.body, Body::ResultsRequest { .. } | Body::Results { .. }) {
            self.relay_results(from, message);
        } else if matches!(message.body, Body::FormationProbe | Body::FormationEmpty)
            && self.parts.view.refuses_to_found()
        {
            tracing::debug!(from, "ignored an attempt to bootstrap, because a cluster exists");
        } else {
            if matches!(message.body, Body::AppendReply(_)) {
                self.transfers.responded(from);
            }
            self.intake.limit(&mut message, &self.parts.view.space, self.parts.core.unapplied_bytes());
            return Some(Input::Message { from, message }.into());
        }
        None
    }

    fn relay_results(&mut self, from: NodeId, message: Message) {
        let status = self.parts.view.status();
        if status.membership.member(from).is_none_or(|member| member.incarnation != message.incarnation) {
            return;
        }
        match message.body {
            Body::ResultsRequest { first, last } => {
                self.remote_results.respond(&status, from, first, last, &mut self.sends)
            }
            Body::Results { first, responses } => {
                self.remote_results.received(first, responses.len());
                self.jobs.push(ApplyJob::Relayed { first, responses });
            }
            _ => {}
        }
    }

    fn next_group(&mut self) -> (usize, Option<Instant>) {
        let tail = self.parts.core.uncommitted();
        self.groups.note(tail);
        self.groups.next(tail, || self.parts.core.has_spare_window())
    }

    /// What may wait until the next turn.
    fn hold(&mut self) -> Hold {
        let (proposals_min, proposals_until) = self.next_group();
        let core = &self.parts.core;
        let (clock, now) = (self.parts.clock.now(), Instant::now());
        let timeout = core.poll_timeout().map(|at| at.saturating_sub(clock));
        // What was applied is looked for although nothing else happens.
        let applied = core.is_applying().then_some(STATUS_AGE_MAX);
        let next_turn = [timeout, self.status_age.due_in(), applied].into_iter().flatten().min();
        Hold {
            proposals_min,
            proposals_until,
            reads: core.is_asking(),
            reads_until: core.next_read_round_at().map(|at| now + at.saturating_sub(clock)),
            applied: !core.is_apply_full() && self.parts.view.log.awaited().is_none(),
            next_turn: next_turn.map(|time| now + time),
        }
    }

    /// Carries out what the core commands. The order matters: the disk takes longest, and nothing that shows a commit, a term or a
    /// leader leaves before the lease and the status show it.
    fn carry_out(&mut self) {
        self.take_commands();
        // What is written at once may lead to more.
        while self.write() {
            self.take_commands();
        }
        let (commit, lease_until) = self.parts.core.read_point();
        self.parts.view.lease.publish(commit, lease_until);
        let is_awaited = self.parts.view.log.awaited().is_some_and(|index| index <= self.parts.core.applied_index());
        if is_awaited || self.status_age.is_due(&self.parts.core) {
            self.publish();
            self.review_holds();
        }
        self.calls.send_replies();
        self.hand_over_jobs();
        self.parts.transport.send(&mut self.sends);
    }

    fn take_commands(&mut self) {
        while let Some(command) = self.parts.core.poll() {
            trace::commanded(|| self.parts.view.node(), &command);
            self.traced_writes.commanded(&command);
            match command {
                Command::Write(write) => self.writes.push(DiskJob::Write(write)),
                Command::Send { to, message } => self.send(to, message),
                Command::ReadLog { ticket, first, last, max_bytes } => self.read_log(ticket, first, last, max_bytes),
                Command::Apply { first, last, entries } => self.jobs.push(ApplyJob::Apply { first, last, entries }),
                Command::Answer(answer) => self.pass_on(answer),
                Command::Snapshot(task) => self.work_on_snapshot(task),
                Command::ClearDoubt => self.parts.writer.clear_doubt(),
                // `Command` may grow; a command that is not carried out must not pass silently.
                other => tracing::error!(?other, "the consensus core issued a command that this node does not support"),
            }
        }
    }

    fn send(&mut self, to: NodeId, mut message: Message) {
        if let Body::AppendReply(AppendReply { outcome: AppendOutcome::Accepted { matched }, .. }) = &mut message.body {
            let ConsensusParts { core, clock, applied, .. } = &self.parts;
            let applied = core.applied_index().max(applied.load(Ordering::Acquire));
            let is_failing_over = !core.has_committed_in_term();
            let now = Position { at: clock.now(), is_failing_over, commit: core.read_point().0, applied };
            *matched = self.pacing.acknowledge(*matched, now);
        }
        self.sends.push((to, message));
    }

    /// Hands the writes to the disk; true: the core has learnt of some that are written already, or cannot be.
    fn write(&mut self) -> bool {
        let input = match self.parts.writer.write(&mut self.writes) {
            Ok(None) => return false,
            Ok(Some(seq)) => Input::Persisted { seq },
            Err(error) => {
                tracing::error!(%error, "failed to write the log or hard state; this node is no longer participating in the cluster");
                Input::StorageFailed { why: error.to_string() }
            }
        };
        self.handle(self.parts.clock.now(), input.into());
        true
    }

    fn publish(&mut self) {
        let ConsensusParts { core, clock, view, transport, events, applied, tokio, .. } = &self.parts;
        let now = clock.now();
        let status = core.status(now);
        self.status_age.show(core);
        self.transfers.review(&status, tokio);
        self.round_trips.maybe_ask(&status, now, &mut self.sends);
        if events.writes() > 0 {
            self.remote_results.maybe_ask(&status, now, &mut self.sends);
        }
        self.stalls.maybe_probe(&status, now, &mut self.sends);
        view.set_stall(self.stalls.check(&status, status.applied.max(applied.load(Ordering::Acquire)), now));
        // What founders refuse may be added to the cluster yet: then there is something to apply.
        if let Some(why) = status.failure.as_ref().filter(|_| core.has_failed())
            && !std::mem::replace(&mut self.has_failed, true)
        {
            if core.has_lost_entries() {
                // This blocks, but the node has failed, and the marker must exist before anybody restarts it.
                events.mark_damage(Damage::Lost, why);
            } else if core.is_ahead_of_leader() {
                events.mark_ahead(status.identity, why);
            }
            self.jobs.push(ApplyJob::Fail { why: why.clone() });
        }
        if let Some(members) = view.publish(status) {
            transport.set_members(&members);
        }
        view.check_caught_up(applied.load(Ordering::Acquire), now, self.parts.stall_limit);
    }

    /// Passes the lowest hold to the core, and starts measuring the held entries if necessary.
    fn review_holds(&mut self) {
        let view = &self.parts.view;
        let from = view.holds.review(view.node()).into_iter().chain(view.transfers.held_from()).min();
        if std::mem::replace(&mut self.retain_from, from) != from {
            self.handle(self.parts.clock.now(), Input::Retain { from }.into());
        }
        if self.parts.view.holds.begin_measuring() {
            let view = Arc::clone(&self.parts.view);
            self.spawn_log_read(move || view.holds.measure(&view.log));
        }
    }

    fn pass_on(&mut self, answer: Answer) {
        match answer {
            Answer::Accepted { id, at } if id != PROPOSAL => self.calls.marked(id, at),
            Answer::Accepted { at, .. } => {
                if let Some(reply) = self.calls.next_proposal() {
                    self.traced_writes.accepted(at, &reply);
                    self.remote_results.accepted(at.index);
                    self.jobs.push(ApplyJob::Expect { at, reply });
                }
            }
            Answer::ReadReady { id, index } => {
                if let Some(reply) = self.calls.take_read(id) {
                    if self.parts.applied.load(Ordering::Acquire) >= index {
                        self.calls.done(reply);
                    } else if let Some(stall) = self.stall_by_disk() {
                        // Fails at once, so that the client tries another node.
                        let why = format!("node {} {stall}", self.parts.view.node());
                        self.calls.refuse_read(reply, Rejection::Unavailable { why });
                    } else {
                        self.jobs.push(ApplyJob::ReadAt { index, reply });
                    }
                }
            }
            Answer::Rejected { id, why } => self.calls.reject(id, why),
            Answer::Changed { id, index } => self.calls.changed(id, Ok(index)),
            Answer::Lost { id } => {
                let why = "this node is no longer the leader; the change may or may not take effect";
                self.calls.changed(id, Err(Refusal::Unknown(why.into())));
            }
            Answer::Transferred { id } => self.calls.transferred(id),
        }
    }

    /// This node's stall, if the cause is that its disk hangs or has no room for entries.
    fn stall_by_disk(&self) -> Option<Stall> {
        let view = &self.parts.view;
        view.stall().filter(|stall| *stall == Stall::Disk || view.space.deferred_entry().is_some())
    }

    /// Hands jobs to the state machine's side. The apply thread is woken for none of them: the thread that takes this turn applies
    /// afterwards, if it must be now.
    fn hand_over_jobs(&mut self) {
        let jobs = &mut self.jobs;
        let leads = self.status_age.leads();
        if !leads {
            self.traced_writes.clear_writes();
        }
        // The apply thread of a node that has just led still sleeps as a leader's, whom only urgent jobs wake.
        let is_follower = !leads && !self.has_led;
        let may_wait = jobs.iter().all(|job| job.may_wait(!is_follower));
        let queue = self.parts.applying.queue();
        let led = leads || self.has_led && jobs.is_empty();
        if std::mem::replace(&mut self.has_led, led) && !led {
            // From now on every job wakes it.
            queue.wake();
        }
        self.has_committed |= !may_wait;
        let waiting = if may_wait { queue.append_quietly(jobs) } else { queue.append_unannounced(jobs) };
        if self.pruning.is_due(waiting) {
            // While the state machine hangs, callers give up and others come.
            self.pruning.done(queue.retain(|job| !job.is_abandoned()));
        }
    }

    fn work_on_snapshot(&mut self, task: SnapshotTask) {
        match task {
            SnapshotTask::Install { last_included } => self.jobs.push(ApplyJob::Install { last_included }),
            SnapshotTask::Discard { last_included } => self.jobs.push(ApplyJob::Discard { last_included }),
            SnapshotTask::Send { to, session, term } => self.transfers.start(&self.parts, to, session, term),
        }
    }

    /// Reads entries that are no longer in memory, on tokio's threads for blocking work.
    fn read_log(&mut self, ticket: u64, first: u64, last: u64, max_bytes: usize) {
        let ConsensusParts { events, log, tokio, view, snapshots, .. } = &self.parts;
        let reply = ReadReply::new(Arc::clone(events), ticket);
        let read = LogRead { log: Arc::clone(log), range: first..=last, max_bytes, reply };
        let purger = Purger { events: Arc::clone(events), view: Arc::clone(view), snapshots: Arc::clone(snapshots) };
        let runtime = tokio.clone();
        self.spawn_log_read(move || {
            if let Some(damage) = read.run(&runtime) {
                runtime.spawn(purger.purge_or_fail(first..=last, damage));
            }
        });
    }

    fn spawn_log_read(&mut self, read: impl FnOnce() + Send + 'static) {
        self.log_reads.retain(|read| !read.is_finished());
        self.log_reads.push(self.parts.tokio.spawn_blocking(read));
    }
}

impl LoopBody for Consensus {
    fn turn(&mut self) -> Committed {
        self.handle_all();
        let has_committed = std::mem::take(&mut self.has_committed);
        Committed {
            apply: has_committed.then(|| Arc::clone(&self.parts.applying) as Arc<dyn Apply>),
            writes_wait: has_committed && self.parts.writer.queue().look(|writes| !writes.is_empty()),
        }
    }

    fn fail(&self, why: String) {
        self.parts.view.fail(why);
    }

    fn end(mut self: Box<Self>) {
        self.parts.view.lease.clear();
        self.publish();
        let ConsensusParts { events, writer, applying, tokio, view, .. } = &self.parts;
        view.log.close();
        applying.queue().append(&mut self.jobs);
        // These threads end while the reads of the log are waited for.
        writer.queue().close();
        applying.queue().close();
        // What has arrived stays with the receivers, for the next leader's transfer.
        self.transfers.end_all();
        if let Err(error) = events.journal().lineage.close(&view.status()) {
            tracing::debug!(%error, "cannot record the committed history");
        }
        let until = Instant::now() + LOG_READ_WAIT;
        let mut is_late = false;
        // Polled, because the application's runtime, and its timers, may have ended.
        while view.log.is_being_read() || !self.log_reads.iter().all(JoinHandle::is_finished) {
            if !is_late && Instant::now() >= until {
                is_late = true;
                tracing::warn!("a log read is taking too long; the log will remain open until the read finishes");
            }
            events.expire_calls();
            std::thread::sleep(Duration::from_millis(1));
        }
        for read in self.log_reads.drain(..) {
            // Either the read or the tokio runtime has ended, so the read no longer holds the log.
            let _ = tokio.block_on(read);
        }
    }
}

#[cfg(test)]
mod tests;
