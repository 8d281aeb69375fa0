//! Replication (§3.5): sends each follower the entries that fit in its window, or a heartbeat if one is due.

use std::collections::VecDeque;
use std::time::Duration;

use d_engine_core::{LogId, MemberKind, Membership};

use crate::leader::Leader;
use crate::log::Log;
use crate::progress::{Flow, Progress};
use crate::raft::{Raft, RoleState};
use crate::{Action, Append, Body, Config, Message, NodeId, SnapshotTask};

/// How long a commit waits for entries that carry it to the followers. Announcing it at once would cost a client that writes in a
/// loop a fifth more CPU time.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(1);

impl Raft {
    /// Sends one round of messages.
    pub(crate) fn replicate(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let is_lineage_needed = leader.peers.values().any(|progress| progress.needs_lineage);
        let lineage = if is_lineage_needed { self.lineage_announcement() } else { None };
        let header = self.message(Body::FormationProbe);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Leader { peers, reads, round, lease, announce_at, .. } = &mut **leader;
        if reads.rounds.start(*round + 1, self.commit, self.now) {
            *round += 1;
            lease.sent(*round, self.now);
            peers.values_mut().for_each(|progress| progress.must_send = true);
        }
        let feed = Feed {
            config: &self.config,
            log: &self.log,
            header,
            lineage,
            cluster: self.identity.cluster,
            commit: self.commit,
            round: *round,
        };
        let announces = announce_at.take_if(|at| *at <= self.now).is_some();
        for (to, progress) in peers.iter_mut().filter(|(to, progress)| !feed.is_unconfirmed_learner(**to, progress)) {
            progress.must_send |= announces && progress.lacks_commit(self.commit);
            feed.serve(*to, progress, &mut self.actions);
        }
        let is_unannounced = peers.values().any(|progress| progress.lacks_commit(self.commit));
        *announce_at = is_unannounced.then(|| announce_at.unwrap_or(self.now + ANNOUNCE_DELAY));
        self.confirm_reads();
    }
}

/// What the messages of one round have in common.
struct Feed<'a> {
    config: &'a Config,
    log: &'a Log,
    /// A template for this leader's messages, which differ only in their body.
    header: Message,
    lineage: Option<Body>,
    cluster: u128,
    commit: u64,
    round: u64,
}

impl Feed<'_> {
    /// Whether the entry that adds this learner may still be lost. A welcome is permanent, so the node would then belong to a cluster
    /// that does not list it, and would never ask to join again.
    fn is_unconfirmed_learner(&self, node: NodeId, progress: &Progress) -> bool {
        let member = |membership: &'_ Membership| {
            membership
                .member(node)
                .filter(|member| member.incarnation == progress.incarnation)
                .map(|member| member.kind)
        };
        !progress.has_answered
            && self.log.membership().and_then(member) == Some(MemberKind::Learner)
            && self.log.possible_memberships(self.commit).any(|(_, membership)| member(membership).is_none())
    }

    fn serve(&self, to: NodeId, progress: &mut Progress, actions: &mut VecDeque<Action>) {
        while let Some(action) = self.next_entries(to, progress) {
            actions.push_back(action);
        }
        if progress.must_send && progress.flow == Flow::Probe && progress.next <= self.log.purged().index {
            progress.flow = Flow::Snapshot;
            progress.pinned = self.log.purged().index;
            let (session, term) = (progress.session, self.header.term);
            actions.push_back(Action::Snapshot(SnapshotTask::Send { to, session, term }));
        }
        if std::mem::take(&mut progress.must_send) {
            // Repeat the welcome until the follower acknowledges an entry, because a crash may lose it before then.
            if progress.matched == 0 {
                let receiver = progress.incarnation;
                actions.push_back(self.say(to, Body::Welcome { cluster: self.cluster, receiver }));
            }
            if let Some(lineage) = self.lineage.as_ref().filter(|_| progress.needs_lineage) {
                actions.push_back(self.say(to, lineage.clone()));
            }
            let prev = self.log.id_at(progress.next - 1).unwrap_or(self.log.purged());
            actions.push_back(self.say(to, Body::Append(self.append(progress, prev))));
            progress.sent_commit(self.commit);
        }
    }

    /// The next message with entries, if the follower's window has room for one.
    fn next_entries(&self, to: NodeId, progress: &mut Progress) -> Option<Action> {
        let Config { max_inflight_messages, max_inflight_bytes, max_message_bytes, cold_read_bytes, .. } = *self.config;
        let is_flowing =
            progress.flow == Flow::Replicate && !progress.window_is_full(max_inflight_messages, max_inflight_bytes);
        if !is_flowing || progress.next > self.log.last().index {
            return None;
        }
        let prev = self.log.id_at(progress.next - 1)?;
        let (last, bytes) = self.log.message_end(progress.next, max_message_bytes, progress.max_entries);
        let entries_term = self.log.term_at(last)?;
        let append = self.append(progress, prev);
        progress.sent(last, bytes.unwrap_or(cold_read_bytes));
        progress.sent_commit(self.commit);
        progress.must_send = false;
        Some(Action::SendEntries { to, term: self.header.term, append, entries_term, last })
    }

    fn append(&self, progress: &Progress, prev: LogId) -> Append {
        Append {
            session: progress.session,
            prev,
            commit: self.commit,
            matched: progress.matched,
            receiver: progress.incarnation,
            round: self.round,
            entries: Vec::new(),
        }
    }

    fn say(&self, to: NodeId, body: Body) -> Action {
        Action::Send { to, message: Message { body, ..self.header } }
    }
}
