//! Stops a node that is damaged but still serves correctly, once its repair is possible and the cluster can spare it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_core::Member;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Integrity;
use super::votes::is_majority;
use crate::NodeConfig;
use crate::damage::{Damage, Marker, REREAD_INTERVAL, STATE_UNREADABLE, space_advice};
use crate::data_dir::quarantine::{check_limit, has_room};
use crate::event_loop::EventLoop;
use crate::node_core::NodeCore;
use crate::util::threads::spawn_blocking;
use crate::view::View;

/// The longest time until damage that was left unrepaired is read again.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(15 * 60);

/// Whether a node can repair its damage without another member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rebuild {
    Impossible,
    /// The state is damaged, and the files that would rebuild it have not been read.
    Unverified,
    /// Only the state is damaged, and the node can replace its files.
    Verified,
}

/// Why a damaged node keeps running.
enum Obstacle {
    /// The cluster needs this node for its quorum. A restart at a time of the operator's choice can still rebuild the state.
    Needed(&'static str),
    /// The repair would have to wait, or could do harm.
    Blocked(String),
}

impl Integrity {
    /// Stops the node for the repair of `damage`, unless that would do harm. Returns what happens next, for the operator.
    pub(super) async fn stop_for_repair(&self, damage: Damage, why: String, rebuild: Rebuild) -> String {
        let (node, asked) = (Arc::clone(&self.core), Arc::clone(&self.core));
        let can_rebuild = spawn_blocking(move || has_material(&asked)).await.unwrap_or(false);
        let rebuild = if can_rebuild { rebuild } else { Rebuild::Impossible };
        let Some(obstacle) = self.obstacle_to_repair(damage, &why, rebuild).await else {
            if let Some(to) = self.core.successor() {
                // If this fails, the others elect a leader.
                let _ = self.core.transfer(to, Instant::now() + self.core.silence_max()).await;
            }
            let _ = spawn_blocking(move || node.events.report_damage(damage, why)).await;
            return "The node stops, and repairs itself when it starts again".to_owned();
        };
        let (obstacle, defers) = match obstacle {
            Obstacle::Needed(obstacle) => (obstacle.to_owned(), rebuild != Rebuild::Impossible),
            Obstacle::Blocked(obstacle) => (obstacle, false),
        };
        let defer = move || defers && node.events.journal().defer_rebuild(&why).is_ok();
        let is_deferred = spawn_blocking(defer).await.unwrap_or(false) && self.core.config.repair.automatic;
        let restart = if is_deferred { ". To rebuild its state now, restart the node" } else { "" };
        format!("The node keeps running without a repair, because {obstacle}{restart}")
    }

    async fn obstacle_to_repair(&self, damage: Damage, why: &str, rebuild: Rebuild) -> Option<Obstacle> {
        let (node, cause) = (Arc::clone(&self.core), why.to_owned());
        if let Ok(Some(obstacle)) =
            spawn_blocking(move || local_obstacle(&node.config, &node.view, damage, &cause)).await
        {
            return Some(Obstacle::Blocked(obstacle));
        }
        let membership = self.core.view.status().membership;
        if membership.voters().chain(membership.old_voters()).all(|voter| voter == self.core.id()) {
            // Waiting gains nothing, because no other voter will ever take over.
            let needed = (rebuild != Rebuild::Verified).then_some(Obstacle::Needed("it is the only voter"));
            return dispute(&self.core.view).or(needed);
        }
        // The damage is published first. Of two nodes that want to stop, one then sees the other's damage or its failure.
        if self.core.view.maintenance().scrub.is_none_or(|scrub| scrub.damage.is_none()) {
            self.core.view.note_damage(Some(why.to_owned()));
        }
        let commit = self.core.view.status().commit;
        sleep(2 * self.core.silence_max()).await;
        let membership = self.core.view.status().membership;
        let others = membership.members.iter().filter(|member| member.node != self.core.id());
        let healthy = join_all(others.map(|member| self.id_if_healthy(member, commit))).await;
        let healthy: Vec<_> = healthy.into_iter().flatten().collect();
        let needed = Obstacle::Needed("the other voters have no healthy majority");
        dispute(&self.core.view).or((!is_majority(&membership, &healthy)).then_some(needed))
    }

    /// Returns the member's id if it has the entries up to `commit` and will keep running. Damaged nodes stop in the order of their ids.
    async fn id_if_healthy(&self, member: &Member, commit: u64) -> Option<u64> {
        let report = self.report_from(member).await?;
        let stops_first =
            member.node < self.core.id() && report.scrub.as_ref().is_some_and(|scrub| scrub.damage.is_some());
        (report.holds(commit) && !stops_first).then_some(member.node)
    }
}

/// Whether a start can replace the state with one from the node's own snapshot and log, as far as is known. Blocks.
pub(super) fn has_material(node: &NodeCore) -> bool {
    !node.state_files.is_given
        && node.snapshots.check_covers(node.view.status().purged.index).is_ok()
        && node.snapshots.can_rebuild_state()
}

/// While the replicas differ without a majority, this one may be the only correct one.
fn dispute(view: &View) -> Option<Obstacle> {
    let check = view.maintenance().check.filter(|check| check.verdict.is_dispute())?;
    Some(Obstacle::Blocked(format!("no other member is known to have the correct state: {check}")))
}

/// Returns why the repair would have to wait once the node has stopped. Blocks.
fn local_obstacle(config: &NodeConfig, view: &View, damage: Damage, why: &str) -> Option<String> {
    let dir = &config.node.data_dir;
    if check_limit(config, &Marker::found(dir, damage, why)).is_err() {
        return Some("it has reached repair.max_per_hour".to_owned());
    }
    (view.status().full.is_some() || !has_room(dir))
        .then(|| format!("the disk has no room for a second copy of the data. {}", space_advice(dir)))
}

/// A background job that reads the whole state, and so can meet damage.
#[derive(Clone, Copy)]
pub(super) enum Reader {
    Check,
    Snapshot,
}

impl Reader {
    /// Its last failure on damaged data, with a number that grows with each failure.
    fn failures(self, node: &NodeCore) -> watch::Receiver<Option<(u64, String)>> {
        match self {
            Self::Check => node.view.unreadable_state.subscribe(),
            Self::Snapshot => node.snapshots.corrupt_builds().subscribe(),
        }
    }

    async fn read_again(self, integrity: &Integrity) {
        let node = &integrity.core;
        match self {
            // Whatever the verdict, only this replica's measurement matters.
            Self::Check => drop(integrity.verify().await),
            Self::Snapshot => {
                let _portable = node.snapshots.demand_portable();
                if node.take_snapshot().await.is_ok() {
                    node.snapshots.corrupt_builds().send_replace(None);
                }
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Check => "a consistency check",
            Self::Snapshot => "a snapshot",
        }
    }
}

/// Has `reader` read the state again after it could not, and stops the node if the damage lasts.
pub(super) async fn watch_unreadable_state(integrity: Weak<Integrity>, reader: Reader) {
    let Some(view) = integrity.upgrade().map(|it| Arc::clone(&it.core.view)) else { return };
    let Some(mut failures) = integrity.upgrade().map(|it| reader.failures(&it.core)) else { return };
    while failures.wait_for(Option::is_some).await.is_ok() {
        let (mut pause, mut reported) = (REREAD_INTERVAL, None);
        let last_failure = || failures.borrow().clone();
        while last_failure().is_some() {
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
            let Some(integrity) = integrity.upgrade().filter(|it| it.core.check_serves().is_ok()) else { return };
            // A failure during the pause may belong to the same passing fault.
            let Some((seen, _)) = last_failure() else { break };
            reader.read_again(&integrity).await;
            if let Some((_, error)) = last_failure().filter(|(number, _)| *number > seen) {
                let why = format!("{} {STATE_UNREADABLE}: {error}", reader.name());
                let remedy = integrity.stop_for_repair(Damage::State, why.clone(), Rebuild::Unverified).await;
                reported = Some(format!("{why}. {remedy}"));
                view.note_damage(reported.clone());
            }
        }
        let Some(events) = integrity.upgrade().map(|it| Arc::clone(&it.core.events)) else { return };
        if reported.is_some() && view.maintenance().scrub.is_some_and(|scrub| scrub.damage == reported) {
            view.note_damage(None);
            // A marker that stays is dropped at the next start.
            let _ = spawn_blocking(move || events.journal().cancel_rebuild()).await;
        }
    }
}

/// Writes the marker of a node that has stopped while its disk was full, as soon as there is room.
pub(super) async fn retry_marker(view: Arc<View>, events: Arc<EventLoop>) {
    view.failed().await;
    loop {
        let events = Arc::clone(&events);
        if !matches!(spawn_blocking(move || events.journal().retry_mark()).await, Ok(Err(_))) {
            return;
        }
        sleep(REREAD_INTERVAL).await;
    }
}
