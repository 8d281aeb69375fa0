//! The names of a node's backend and state machine, as data directories, archives and the handshake record them.

use d_engine_core::{KEY_VALUE_MACHINE, UNNAMED_MACHINE};

/// The names of a node's backend and state machine. A name is empty if it is unknown.
///
/// The backend's name is only informative: the members of a cluster may use different backends, and an archive can be restored
/// onto any backend.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PartNames {
    /// The backend, such as `file`.
    pub backend: String,
    /// The [state machine](d_engine_core::StateMachine::machine_name), such as `key-value`.
    pub state_machine: String,
}

impl PartNames {
    /// Combines the two names.
    pub fn new(backend: impl Into<String>, state_machine: impl Into<String>) -> Self {
        Self { backend: backend.into(), state_machine: state_machine.into() }
    }

    /// Returns whether this state machine may take over data that the state machine named `writer` wrote.
    #[doc(hidden)]
    pub fn may_read(&self, writer: &str) -> bool {
        let has_gained_a_name = writer == UNNAMED_MACHINE && self.state_machine != KEY_VALUE_MACHINE;
        writer.is_empty() || writer == self.state_machine || has_gained_a_name
    }

    /// Returns why node `here`, which has these names, must not exchange messages with node `there`.
    #[doc(hidden)]
    pub fn objection(&self, here: u64, remote: &Self, there: u64) -> Option<String> {
        (!self.may_read(&remote.state_machine) && !remote.may_read(&self.state_machine)).then(|| {
            format!(
                "node {there} runs the state machine {:?}, but node {here} runs {:?}; every member of a cluster must \
                 run the same state machine",
                remote.state_machine, self.state_machine
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_differ_only_by_their_state_machines_and_a_name_can_be_introduced() {
        for (one, other, are_compatible) in [
            ("key-value", "key-value", true),
            ("key-value", "", true),
            ("bank", "", true),
            ("bank", "custom", true),
            ("bank", "queue", false),
            ("bank", "key-value", false),
            ("custom", "key-value", false),
        ] {
            let (one, other) = (PartNames::new("file", one), PartNames::new("rocksdb", other));
            assert_eq!(one.objection(1, &other, 2).is_none(), are_compatible, "{one:?} {other:?}");
            assert_eq!(other.objection(2, &one, 1).is_none(), are_compatible, "{other:?} {one:?}");
        }
    }
}
