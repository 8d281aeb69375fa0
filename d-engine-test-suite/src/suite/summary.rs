//! Says which guarantees a run has checked, and what would check the others.

use std::collections::BTreeMap;

use super::law::{LawResult, Outcome};
use crate::crash::location::{EXTERNAL, LOCAL, UNKNOWN};

/// The laws that apply only to a store on a server, by guarantee.
const ON_A_SERVER: &[(&str, &[&str])] = &[
    ("calls from any thread", &["calls_work_on_any_thread"]),
    ("secret options", &["the_connection_string_is_secret"]),
    ("the name in the directory", &["the_name_of_the_data_is_synced", "a_damaged_name_is_never_an_empty_store"]),
    ("copied directories", &["a_copied_directory_has_one_writer", "a_reconnect_notices_another_owner"]),
    ("labels", &["a_store_has_one_label"]),
    ("server crashes", &["an_open_store_survives_a_server_crash"]),
    ("outages and their errors", &["an_outage_is_unavailable_and_retryable"]),
    ("failovers that lose data", &["lost_writes_are_noticed", "missing_data_is_never_an_empty_store"]),
    ("damage in the server", &["damage_in_the_server_is_corrupt"]),
    ("a full server", &["a_full_server_is_clean_and_retryable"]),
    ("rejected writes", &["a_rejected_write_is_an_error"]),
    (
        "lost connections",
        &["a_lost_connection_is_safe_to_retry", "a_late_write_changes_nothing", "a_large_write_is_all_or_nothing"],
    ),
    ("timeouts", &["a_late_response_is_discarded"]),
    ("round trips", &["bulk_reads_share_round_trips"]),
    ("read-only stores", &["a_read_only_open_changes_nothing", "a_read_only_store_shows_one_state"]),
    ("discarding stores", &["a_discard_removes_only_its_store", "an_interrupted_discard_can_be_finished"]),
];

/// The other guarantees, each with parts of the names of its laws. Any remaining law covers normal operation.
const EVERYWHERE: &[(&str, &[&str])] = &[
    ("locking", &["_is_locked"]),
    ("new and moved directories", &["two_directories_", "_its_directory"]),
    ("kill -9", &["kill_nine_"]),
    ("power loss", &["power_cut_", "what_open_shows_"]),
    ("system call traces", &["_is_synced"]),
    ("a crash in the first open", &["_first_open_"]),
    ("partly written files", &["copies_of_", "crash_images_", "a_torn_tail_"]),
    ("damaged files", &["damage_is_", "damage_below_", "unreadable_", "_over_damaged_"]),
    ("I/O errors", &["a_failed_write_", "a_failed_save_"]),
    ("disk space", &["a_full_disk_", "_disk_use"]),
    ("snapshots", &["_snapshot_"]),
    ("checkpoints", &["a_checkpoint_"]),
    ("durable state", &["a_durable_state_", "_in_an_installation_"]),
    ("adopted databases", &["a_populated_start_"]),
    ("digests", &["_digest"]),
    ("reopening", &["reopen", "_durable_on_return", "_stay_away"]),
];

pub(super) fn is_server_law(law: &str) -> bool {
    ON_A_SERVER.iter().any(|(_, laws)| laws.contains(&law))
}

fn guarantee_of(law: &str) -> &'static str {
    let found = ON_A_SERVER.iter().chain(EVERYWHERE).find(|(_, parts)| parts.iter().any(|part| law.contains(part)));
    found.map_or("normal operation", |(guarantee, _)| guarantee)
}

/// The status of each law that has finished.
#[derive(Default)]
pub(super) struct Summary(BTreeMap<String, Status>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Held,
    Broken,
    KnownFailure,
    NotChecked(String),
    Excepted(&'static str),
}

impl Summary {
    pub(super) fn add(&mut self, law: &str, result: &LawResult) {
        let status = match result {
            Ok(Outcome::Held) => Status::Held,
            Ok(Outcome::NotChecked { why }) => Status::NotChecked(why.clone()),
            Ok(Outcome::KnownFailure { .. }) => Status::KnownFailure,
            Err(_) => Status::Broken,
        };
        self.0.insert(law.into(), status);
    }

    pub(super) fn add_exception(&mut self, law: &str, reason: &'static str) {
        self.0.entry(law.into()).or_insert(Status::Excepted(reason));
    }

    pub(super) fn has(&self, law: &str) -> bool {
        self.0.contains_key(law)
    }

    /// Compares the laws that hold with those that the test harness reports as passed.
    pub(super) fn totals(&self) -> String {
        let count = |counts: fn(&&Status) -> bool| self.0.values().filter(counts).count();
        let all = self.0.len();
        let held = count(|status| matches!(status, Status::Held));
        let unproven = count(|status| matches!(status, Status::NotChecked(_) | Status::KnownFailure));
        if unproven == 0 || held + unproven < all {
            return format!("{held} of {all} laws are known to hold");
        }
        format!("only {held} of {all} laws are known to hold; the test result counts the other {unproven} as passed")
    }

    /// Returns one indented line for the guarantees whose laws all hold, and one for each reason why others do not.
    pub(super) fn guarantees(&self) -> String {
        let mut lines = BTreeMap::<&Status, Vec<String>>::new();
        for (law, status) in &self.0 {
            let guarantee = guarantee_of(law);
            let is_uniform = self.0.iter().all(|(other, found)| guarantee_of(other) != guarantee || found == status);
            let name = match status {
                Status::NotChecked(why) if why == LOCAL || why == UNKNOWN => "the rules for servers".into(),
                Status::NotChecked(why) if why == EXTERNAL => "the rules for local files".into(),
                _ if is_uniform => guarantee.into(),
                Status::Held => format!("{guarantee} (in part)"),
                _ => format!("`{law}`"),
            };
            lines.entry(status).or_default().push(name);
        }
        let line = |(status, mut names): (&Status, Vec<String>)| {
            names.sort();
            names.dedup();
            let names = names.join(", ");
            match status {
                Status::Held => format!("\n  checked: {names}"),
                Status::Broken => format!("\n  failed: {names}"),
                Status::KnownFailure => format!("\n  known to fail: {names}"),
                Status::NotChecked(why) => format!("\n  not checked: {names} ({why})"),
                Status::Excepted(why) => format!("\n  excepted: {names} ({why})"),
            }
        };
        lines.into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::law::{held, not_checked};

    #[test]
    fn a_guarantee_is_checked_only_as_far_as_its_laws_hold() {
        let mut summary = Summary::default();
        summary.add("kill_nine_keeps_the_vote", &held());
        summary.add("a_second_open_is_locked", &held());
        summary.add("a_second_process_is_locked", &not_checked("no child"));
        summary.add("power_cut_keeps_the_vote", &not_checked("run as root"));
        summary.add("what_open_shows_is_durable", &not_checked("run as root"));
        let expected = "
  checked: kill -9, locking (in part)
  not checked: `a_second_process_is_locked` (no child)
  not checked: power loss (run as root)";
        assert_eq!(summary.guarantees(), expected);
    }

    #[test]
    fn the_laws_of_local_files_do_not_contradict_those_of_a_server() {
        let mut summary = Summary::default();
        summary.add("power_cut_keeps_the_vote", &held());
        summary.add("a_saved_vote_is_synced", &not_checked(EXTERNAL));
        summary.add("a_full_disk_is_clean_and_retryable", &not_checked(EXTERNAL));
        let expected = format!("\n  checked: power loss\n  not checked: the rules for local files ({EXTERNAL})");
        assert_eq!(summary.guarantees(), expected);
    }
}
