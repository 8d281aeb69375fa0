//! The steps of a start at which storage can fail.

use d_engine_core::Error;

use super::StartupError;

/// A step of a start. Its phrase is the `doing` field of [`StartupError::Storage`], and is defined nowhere else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartupStep {
    CreatingDirectory,
    OpeningDirectory,
    RepairingDirectory,
    OpeningStores,
    OpeningLog,
    ReadingLog,
    ReadingHardState,
    ReadingSnapshots,
    OpeningKvStore,
    OpeningMachine,
    StartingMachine,
    AddingApplication,
    RestoringState,
}

/// In the order of the variants.
const PHRASES: [(StartupStep, &str); 13] = [
    (StartupStep::CreatingDirectory, "creating the data directory"),
    (StartupStep::OpeningDirectory, "opening the data directory"),
    (StartupStep::RepairingDirectory, "repairing the data directory"),
    (StartupStep::OpeningStores, "opening the stores"),
    (StartupStep::OpeningLog, "opening the log"),
    (StartupStep::ReadingLog, "reading the log"),
    (StartupStep::ReadingHardState, "reading the hard state"),
    (StartupStep::ReadingSnapshots, "reading the snapshots"),
    (StartupStep::OpeningKvStore, "opening the key-value store"),
    (StartupStep::OpeningMachine, "opening the state machine"),
    (StartupStep::StartingMachine, "starting the state machine"),
    (StartupStep::AddingApplication, "adding the application"),
    (StartupStep::RestoringState, "restoring the state from the log and snapshots"),
];

impl StartupStep {
    /// Returns the step that has this phrase.
    pub(crate) fn named(doing: &str) -> Option<Self> {
        PHRASES.iter().find(|(_, phrase)| *phrase == doing).map(|(step, _)| *step)
    }

    pub(crate) fn phrase(self) -> &'static str {
        PHRASES[self as usize].1
    }

    /// Returns the function that turns a storage error into a failure of this step.
    pub(crate) fn failed(self) -> impl FnOnce(Error) -> StartupError {
        StartupError::storage(self.phrase())
    }

    /// Whether the step reads one of the stores that the node itself has opened.
    pub(super) fn reads_own_store(self) -> bool {
        use StartupStep::{AddingApplication, CreatingDirectory, OpeningDirectory, OpeningStores, RepairingDirectory};
        !matches!(self, CreatingDirectory | OpeningDirectory | RepairingDirectory | OpeningStores | AddingApplication)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_a_phrase_of_its_own() {
        for (step, _) in PHRASES {
            assert_eq!(StartupStep::named(step.phrase()), Some(step));
        }
    }
}
