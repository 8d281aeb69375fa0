//! Describes the cluster's application.

use super::{ClusterNote, ClusterView, NoteLevel};
use crate::AppReport;

const TOPIC: &str = "application";

impl ClusterView {
    /// Returns the application as the most up-to-date member reports it.
    pub fn app(&self) -> Option<&AppReport> {
        let apps = self.reports().filter_map(|(_, report)| Some((report.status.applied, report.app.as_ref()?)));
        apps.max_by_key(|(applied, app)| (app.wants_leader.is_some(), *applied)).map(|(_, app)| app)
    }

    /// Returns the [notes](Self::notes) about the application.
    pub fn app_notes(&self) -> Vec<ClusterNote> {
        let Some(app) = self.app() else { return Vec::new() };
        let builds = || self.reports().filter_map(|(node, report)| Some((node, report.app.as_ref()?)));
        let (name, active) = (&app.name, app.active_version);
        let mut text = match active {
            _ if app.wants_leader.is_none() => format!("{name} runs on every replica"),
            0 => format!("{name} is not installed yet"),
            _ if app.is_on_leader => format!("{name}, version {active}, runs on the leader"),
            _ => format!("{name}, version {active}, runs on every replica"),
        };
        text.extend(app.migrating_from.map(|from| format!("; migrating from version {from}")));
        let differing = builds().filter(|(_, build)| build.version != active);
        text.extend(differing.map(|(node, build)| format!("; node {node} has version {}", build.version)));
        let mut notes = vec![ClusterNote::new(TOPIC, NoteLevel::Info, &[], text)];
        if app.parked_timers > 0 {
            let timers = if app.parked_timers == 1 { "timer is" } else { "timers are" };
            let text = format!("{} {timers} parked after repeated failures", app.parked_timers);
            notes.push(ClusterNote::new(TOPIC, NoteLevel::Warning, &[], text));
        }
        for (node, build) in builds() {
            let is_stuck = build.cannot_execute || build.migrating_from.is_some();
            let level = if is_stuck { NoteLevel::Problem } else { NoteLevel::Warning };
            notes.extend(
                build.problems.iter().map(|why| ClusterNote::new(TOPIC, level, &[node], format!("node {node}: {why}"))),
            );
        }
        notes
    }
}
