//! The leader's background work for an application: installing it, and firing its timers.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_api::admission::Forward;
use d_engine_api::{ClientError, Reason, Result, outcome_of};
use d_engine_core::command::{AppError, MAX_TIMERS_FIRED, Stamp};
use d_engine_core::{KvCommand, KvOutcome};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::node_core::NodeCore;
use crate::node_core::requests::app::App;

/// The interval at which the leader checks whether a timer is due.
const TIMER_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of `AppFire` commands in flight.
const FIRES_MAX: usize = 16;
/// The interval at which the leader retries the installation.
const INSTALL_INTERVAL: Duration = Duration::from_millis(500);

/// Installs the application as soon as every member runs it, so that a later outage of one member does not block the first call.
pub(super) async fn install_app(node: Weak<NodeCore>) {
    let (mut is_blocked, mut logged) = (false, String::new());
    loop {
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        let Some(app) = &node.app else { return };
        if node.local_status(app).is_ok_and(|status| status.active_version > 0) {
            return app.is_installed.store(true, Ordering::Relaxed);
        }
        let mut pause = TIMER_INTERVAL;
        if node.leads()
            && !is_blocked
            && let Err(error) = node.install(app).await
        {
            pause = INSTALL_INTERVAL;
            if let ClientError::Rejected { why } = error {
                // Each such attempt costs a log entry, so only calls repeat it.
                is_blocked = matches!(why, Reason::App(AppError::PrefixInUse { .. }));
                node.note_app_problem(why.to_string(), &mut logged);
            }
        }
        drop(node);
        sleep(pause).await;
    }
}

pub(super) async fn fire_timers(node: Weak<NodeCore>) {
    let (mut commands, mut logged) = (1, String::new());
    loop {
        let Some(node) = node.upgrade().filter(|node| node.events.takes_calls()) else { return };
        let Some(app) = &node.app else { return };
        let mut pause = TIMER_INTERVAL;
        match node.fire_due(app, commands).await {
            Ok(fired) if fired == commands * MAX_TIMERS_FIRED => {
                commands = FIRES_MAX.min(commands * 4);
                continue;
            }
            Ok(0) => {}
            Ok(_) => logged.clear(),
            Err(ClientError::Rejected { why }) => {
                pause = INSTALL_INTERVAL;
                node.note_app_problem(format!("timers cannot fire: {why}"), &mut logged);
            }
            // The leader is changing or busy.
            Err(_) => {}
        }
        commands = 1;
        drop(node);
        sleep(pause).await;
    }
}

impl NodeCore {
    /// Proposes `commands` times to fire timers if one is due, and returns how many have fired.
    async fn fire_due(&self, app: &App, commands: usize) -> Result<usize> {
        if !self.leads() || self.local_status(app)?.next_timer_ms.is_none_or(|at_ms| at_ms > self.wall_ms()) {
            return Ok(0);
        }
        let command = KvCommand::AppFire { stamp: Stamp::default(), app: app.name.clone() }.encode();
        let fires = (0..commands).map(|_| self.propose_until(command.clone(), Forward::Never, self.deadline()));
        let mut total = 0;
        for reply in join_all(fires).await {
            if let (_, KvOutcome::AppFired { fired, failed, .. }) = outcome_of(reply?)? {
                total += fired as usize;
                if failed > 0 {
                    tracing::warn!(app = app.name, failed, "timers panicked or exceeded a limit, and had no effect");
                }
            }
        }
        Ok(total)
    }

    /// Logs why the application makes no progress, unless that is what was logged last.
    fn note_app_problem(&self, problem: String, last: &mut String) {
        if problem != *last {
            tracing::warn!(node = self.id(), "{problem}");
            self.view.events.note(problem.clone());
            *last = problem;
        }
    }
}
