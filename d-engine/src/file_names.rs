//! The names at the top of a data directory.
//!
//! `docs/formats.md` describes those that a user may need to know. These markers matter only to the node:
//!
//! | Name | Contents |
//! |---|---|
//! | `ACCESS` | The position of the last access change |
//! | `HISTORY_BY_REVISION` | Nothing. Versions 0.3.4 to 0.3.6 created it, and it is ignored |
//! | `LINEAGE` | An outline of the committed history |
//! | `MEMBER_LEVELS`, `MEMBER_LIMITS`, `MEMBER_QUOTAS` | The members' feature levels, size limits and quotas |
//! | `ORIGIN` | The source of a copied state that no check has confirmed yet |
//! | `PROGRESS` | The vote and the end of the log at a storage failure, which the next start must find again |
//! | `PROMOTIONS` | The learners that are meant to vote |
//! | `READ_ONLY` | Marks a command's temporary copy of a directory, whose stores on a server are only read |
//! | `REPAIR`, `REPAIR_DISMISSED`, `REPAIRS` | A pending repair, one that proved unnecessary, and completed ones |
//! | `REPAIR_CLUSTER` | The cluster that an emptied node is rejoining |
//! | `SHORT_JUMP` | Selects 14-digit revisions after a restore or recovery |

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Log,
    State,
    Snapshots,
    /// A small file that records a fact about the node or its cluster.
    Marker,
    /// Data that the node has set aside, or has not installed yet.
    Aside,
}

struct File {
    name: &'static str,
    role: Role,
    /// It proves an earlier run, because only a node with a hard state writes it. The records of repairs do not, because a store that a
    /// crash has left half created is repaired too. `data_dir/traces.rs` judges the stores by their contents.
    is_trace: bool,
    /// A rejoin always sets it aside. It also moves the state machine's files, and `ENGINE` or `PROGRESS` if they are unreadable.
    leaves_in_rejoin: bool,
}

macro_rules! files {
    ($($role:ident, is_trace: $is_trace:literal, leaves_in_rejoin: $leaves:literal => $($constant:ident = $name:literal),+;)+) => {
        $($(pub(crate) const $constant: &str = $name;)+)+
        const FILES: &[File] = &[$($(File { name: $constant, role: Role::$role, is_trace: $is_trace, leaves_in_rejoin: $leaves },)+)+];
    };
}

files! {
    Log, is_trace: false, leaves_in_rejoin: true => LOG = "log";
    State, is_trace: false, leaves_in_rejoin: false => KV = "kv", STATE = "state";
    Snapshots, is_trace: false, leaves_in_rejoin: true => SNAPSHOTS = "snapshots";
    Marker, is_trace: true, leaves_in_rejoin: true => MACHINE = "MACHINE_NAME", ORIGIN = "ORIGIN";
    Marker, is_trace: true, leaves_in_rejoin: false => FINGERPRINT = "FINGERPRINT", ACCESS = "ACCESS",
        MEMBER_LEVELS = "MEMBER_LEVELS", MEMBER_LIMITS = "MEMBER_LIMITS", MEMBER_QUOTAS = "MEMBER_QUOTAS",
        PROMOTIONS = "PROMOTIONS", RESERVE = "RESERVE", PROGRESS = "PROGRESS", LINEAGE = "LINEAGE", AHEAD = "AHEAD",
        SECOND_CLUSTER = "SECOND_CLUSTER", LOCATION = "LOCATION";
    Marker, is_trace: false, leaves_in_rejoin: true => INIT = "INIT";
    Marker, is_trace: false, leaves_in_rejoin: false => ENGINE = "ENGINE", SEAL = "KV_CLOSED", REPAIR = "REPAIR",
        REPAIR_CLUSTER = "REPAIR_CLUSTER", DISMISSED = "REPAIR_DISMISSED", REPAIRS = "REPAIRS", RESTORING = "RESTORING",
        REPLACED = "REPLACED", SHORT_JUMP = "SHORT_JUMP", HISTORY_BY_REVISION = "HISTORY_BY_REVISION",
        READ_ONLY = "READ_ONLY", MACHINE_VERSION = "MACHINE_VERSION", ADOPTING = "ADOPTING", INITIAL_STATE = "INITIAL_STATE";
    Aside, is_trace: true, leaves_in_rejoin: false => STALE = "kv.stale", INCOMING = "snapshots.incoming";
    Aside, is_trace: false, leaves_in_rejoin: false => DAMAGED = "damaged", DISCARDED = "kv.discarded";
}

/// Returns `None` for a name that the node does not use, such as a file of a custom state machine.
pub(crate) fn role_of(name: &str) -> Option<Role> {
    let name = if name.starts_with("kv.damaged") { DAMAGED } else { name.strip_suffix(".tmp").unwrap_or(name) };
    FILES.iter().find(|file| file.name == name).map(|file| file.role)
}

/// Returns the names that prove an earlier run.
pub(crate) fn traces() -> impl Iterator<Item = &'static str> {
    FILES.iter().filter(|file| file.is_trace).map(|file| file.name)
}

/// Returns the names that every rejoin sets aside, the log first.
pub(crate) fn leaving_in_rejoin() -> impl Iterator<Item = &'static str> {
    FILES.iter().filter(|file| file.leaves_in_rejoin).map(|file| file.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_described_once_and_all_data_in_the_manual() {
        let manual = std::fs::read_to_string("../docs/formats.md").unwrap().replace('/', "`");
        let header: String = include_str!("file_names.rs").lines().take_while(|line| line.starts_with("//!")).collect();
        for File { name, role, .. } in FILES {
            let quoted = format!("`{name}`");
            assert_ne!(manual.contains(&quoted), header.contains(&quoted), "{name}");
            assert!(manual.contains(&quoted) || *role == Role::Marker, "{name}");
        }
    }

    #[test]
    fn the_files_of_a_custom_state_machine_are_not_markers() {
        assert_eq!(["CURRENT", "undamaged", "REPAIR"].map(role_of), [None, None, Some(Role::Marker)]);
    }
}
