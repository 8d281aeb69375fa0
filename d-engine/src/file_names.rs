//! The names at the top of a data directory. `docs/formats.md` says what each one holds.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Log,
    State,
    Snapshots,
    /// A small file in which the node records a fact about itself or its cluster.
    Marker,
    /// Data that the node has set aside, or has not installed yet.
    Aside,
}

macro_rules! files {
    ($($role:ident: $($constant:ident = $name:literal),+;)+) => {
        $($(pub(crate) const $constant: &str = $name;)+)+
        const FILES: &[(&str, Role)] = &[$($(($constant, Role::$role),)+)+];
    };
}

files! {
    Log: LOG = "log";
    State: KV = "kv", STATE = "state";
    Snapshots: SNAPSHOTS = "snapshots";
    Aside: DAMAGED = "damaged", STALE = "kv.stale", DISCARDED = "kv.discarded", INCOMING = "snapshots.incoming";
    Marker: ENGINE = "ENGINE", MACHINE = "MACHINE_NAME", FINGERPRINT = "FINGERPRINT", SEAL = "KV_CLOSED",
        ACCESS = "ACCESS", MEMBER_LEVELS = "MEMBER_LEVELS", MEMBER_LIMITS = "MEMBER_LIMITS",
        MEMBER_QUOTAS = "MEMBER_QUOTAS", PROMOTIONS = "PROMOTIONS", RESERVE = "RESERVE",
        REPAIR = "REPAIR", REPAIR_CLUSTER = "REPAIR_CLUSTER", DISMISSED = "REPAIR_DISMISSED",
        REPAIRS = "REPAIRS", ORIGIN = "ORIGIN", PROGRESS = "PROGRESS", RESTORING = "RESTORING",
        REPLACED = "REPLACED", SECOND_CLUSTER = "SECOND_CLUSTER", SHORT_JUMP = "SHORT_JUMP",
        HISTORY_BY_REVISION = "HISTORY_BY_REVISION", READ_ONLY = "READ_ONLY", LINEAGE = "LINEAGE", AHEAD = "AHEAD";
}

/// Returns `None` for a name that the node does not use, such as a file of a custom state machine.
pub(crate) fn role_of(name: &str) -> Option<Role> {
    let name = if name.starts_with("kv.damaged") { DAMAGED } else { name.strip_suffix(".tmp").unwrap_or(name) };
    FILES.iter().find(|(known, _)| *known == name).map(|(_, role)| *role)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_name() {
        let manual = std::fs::read_to_string("../docs/formats.md").unwrap().replace('/', "`");
        for (name, _) in FILES {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn the_files_of_a_custom_state_machine_are_not_markers() {
        assert_eq!(["CURRENT", "undamaged", "REPAIR"].map(role_of), [None, None, Some(Role::Marker)]);
    }
}
