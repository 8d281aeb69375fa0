//! Surveys, decides and acts for a running node. A member that follows a leader surveys only after its start and after a foreign call.

use std::sync::Arc;
use std::time::Duration;

use d_engine_api::{FailureKind, Operation};
use d_engine_core::directory::OpenDirectory;
use d_engine_raft::Role;
use tokio::time::{Instant, timeout};

use crate::damage::{Damage, Marker, Method, reached};
use crate::data_dir::{identity_file::Expected, second_cluster};
use crate::node_core::NodeCore;
use crate::node_core::tasks::{Rounds, membership::promotion};
use crate::standing::decide::{Action, Me, Memory, Phase, decide, refused};
use crate::standing::survey::{Others, Survey};
use crate::standing::{Layout, Standing};
use crate::util::threads::spawn_blocking;

const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// A hung disk must not keep a second cluster serving.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Task {
    pub(crate) layout: Layout,
    pub(crate) expected: Option<Expected>,
    pub(crate) marker: Option<Marker>,
    /// Absent for a volatile node.
    pub(crate) dir: Option<OpenDirectory>,
    pub(crate) others: Others,
}

impl Task {
    pub(crate) fn run(mut self, node: &Arc<NodeCore>) -> impl Future<Output = ()> + use<> {
        if let Some(expected) = &self.expected {
            node.standing.replace(Standing::Waiting(expected.waiting(&node.config.node.data_dir)));
        }
        self.others.add(self.marker.iter().flat_map(|marker| marker.peers.clone()));
        let (mut must_ask_seeds, mut rounds, started) = (node.config.has_seeds(), Rounds::of(node), Instant::now());
        let (mut memory, mut commit, mut followed_at, mut pause) = (Memory::default(), 0, started, Duration::ZERO);
        async move {
            while let Some(node) = rounds.every(pause).await.filter(|node| node.view.status().role != Role::Failed) {
                let (status, config, me) = (node.view.status(), &node.config, self.me(&node));
                // A superseded node may well hear the leader, but it can commit nothing beyond its own replacement.
                let is_named = crate::view::is_named(&status);
                let has_advanced = std::mem::replace(&mut commit, status.commit) < status.commit;
                if me.status.cluster == 0
                    || status.leader.is_some() && is_named && (has_advanced || commit >= status.cluster_commit)
                {
                    followed_at = Instant::now();
                }
                let (callers, is_member) =
                    (node.transport.foreign_callers(), me.status.cluster != 0 && me.marker.is_none());
                let must_survey = match is_member {
                    false => {
                        me.marker.is_some()
                            || config.repair.automatic
                            || config.has_seeds()
                            || config.cluster.join.is_some()
                    }
                    true => {
                        followed_at.elapsed() >= node.silence_max()
                            || node.standing.exclusion().is_some()
                            || callers.iter().any(|caller| me.may_yield_to(caller.cluster))
                            || started.elapsed() >= node.silence_max() && std::mem::take(&mut must_ask_seeds)
                    }
                };
                let mut seen = Survey::default();
                if must_survey {
                    self.others.add(status.membership.members.into_iter().map(|member| member.address));
                    self.others.add(node.members.greeted().into_iter().filter_map(|it| node.transport.reached_at(it)));
                    seen = self.others.survey(callers, is_member).await;
                } else {
                    self.others.forget();
                }
                // A survey from before this node was welcomed may not list it.
                if node.view.status().identity.cluster != status.identity.cluster {
                    pause = Duration::ZERO;
                    continue;
                }
                // This node and the leader may both have moved, or another cluster's member may have called with the leader's ID.
                let cluster = Some(status.identity.cluster).filter(|it| *it != 0).or(memory.cluster).unwrap_or(0);
                if let Some(leader) = seen.leader_of(cluster).filter(|_| status.leader.is_none()) {
                    node.transport.note_leader(cluster, leader.status().node, &leader.address);
                }
                while self.step(&node, &mut seen, &mut memory, started.elapsed()).await {}
                let eager = Duration::from_millis(config.raft.election_timeout_min_ms / 2);
                pause = INTERVAL_MAX.min(if is_member { node.silence_max() } else { eager });
            }
        }
    }

    fn me<'a>(&'a self, node: &'a NodeCore) -> Me<'a> {
        // In this order, a membership that counts as committed is at least as recent as the one in `status`.
        let (status, raft) = (node.status(), node.view.status());
        let (is_formed, is_membership_committed) = (raft.identity.formed, raft.commit >= raft.membership_index);
        let phase = Phase::Running { is_formed, is_membership_committed, has_state: node.has_state() };
        let (expected, marker) = (self.expected.as_ref(), self.marker.as_ref());
        Me { config: &node.config, layout: &self.layout, expected, marker, status, phase }
    }

    /// Decides and acts once. Returns whether the same survey allows another step.
    async fn step(&mut self, node: &Arc<NodeCore>, seen: &mut Survey, memory: &mut Memory, now: Duration) -> bool {
        let ((mut standing, action), events) = (decide(&self.me(node), seen, memory, now), Arc::clone(&node.events));
        node.view.refuse_to_found(node.config.has_seeds() && standing != Standing::Founding);
        if let Some(Action::Operate(member, operation)) = &action {
            match member.operate(operation.clone()).await {
                Ok(_) if matches!(operation, Operation::Replace { .. }) => reached("admitted"),
                Ok(done) => promotion::promote_later(node, operation, 0, done),
                Err(error) => standing = refused(&self.me(node), &error),
            }
        }
        self.publish(node, standing).await;
        let (marker, is_finished) = match (action, &self.marker) {
            (Some(Action::Record(marker)), _) => (marker, false),
            (Some(Action::FinishRejoin), Some(marker)) => (marker.clone(), true),
            (Some(Action::ConfirmLeader(leader)), _) => {
                seen.confirmed = leader.confirm().await.ok();
                return seen.confirmed.is_some();
            }
            (Some(Action::RequestCheck), _) => {
                seen.request_check(&node.config, memory.cluster.unwrap_or(node.view.status().identity.cluster)).await;
                return true;
            }
            (Some(Action::Warn(text)), _) => {
                tracing::warn!("{text}");
                node.view.events.note(text);
                return true;
            }
            (Some(Action::SetAside(cause)), _) => {
                // An error means that the runtime is shutting down.
                let _ = spawn_blocking(move || events.report_damage(Damage::Lost, cause)).await;
                return false;
            }
            _ => return false,
        };
        let record = move || match is_finished {
            true => events.journal().finish(&marker, Method::Rejoin).map(|()| None),
            false => events.journal().begin(&marker).map(|()| Some(marker)),
        };
        match spawn_blocking(record).await {
            Ok(Ok(marker)) => self.marker = marker,
            Ok(Err(error)) => {
                self.publish(node, Standing::Rejoining(format!("cannot record the rejoin: {error}"))).await
            }
            Err(_) => {}
        }
        false
    }

    async fn publish(&self, node: &NodeCore, standing: Standing) {
        let before = node.standing.replace(standing.clone());
        if node.standing.exclusion().is_some() {
            node.end_watches();
        }
        match (&standing, &before) {
            _ if standing == before => return,
            // A member with an old membership would prefer this node to its successor.
            (Standing::Superseded(why), _) => node.transport.withdraw(Some(why)),
            (_, Standing::Superseded(_)) => node.transport.withdraw(None),
            _ => {}
        }
        let (failure, why) = match standing {
            Standing::Waiting(why) | Standing::NotAdmitted(why) if node.view.status().identity.cluster == 0 => {
                return tracing::warn!(why, "this node has not joined the cluster yet");
            }
            Standing::Removed(why) | Standing::Superseded(why) => (None, why),
            Standing::WrongId(why) | Standing::IdTaken(why) => (Some(FailureKind::Other), why),
            Standing::SecondCluster(why) => {
                // The marker comes first, so that no restart after the stop can serve again.
                let (dir, cluster, text) = (self.dir.clone(), node.view.status().identity.cluster, why.clone());
                let mark = move || dir?.within(|dir| second_cluster::mark(dir, cluster, &text)).err();
                if let Ok(Ok(Some(error))) = timeout(MARK_TIMEOUT, spawn_blocking(mark)).await {
                    tracing::warn!(%error, "cannot mark the data directory as that of a second cluster");
                }
                (Some(FailureKind::SecondCluster), why)
            }
            _ => return,
        };
        tracing::error!(node = node.id(), %why, "this node has stopped serving requests");
        if let Some(kind) = failure {
            node.events.report_failure(kind, why);
        }
    }
}
