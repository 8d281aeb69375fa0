//! The steps of a start at which storage can fail.

use d_engine_core::Error;

use super::StartupError;
use crate::backend::without_secrets;

macro_rules! steps {
    ($($step:ident: $phrase:literal,)+) => {
        /// A step of a start. Its phrase is the `doing` field of [`StartupError::Storage`], and is defined nowhere else.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum StartupStep { $($step),+ }

        const PHRASES: &[(StartupStep, &str)] = &[$((StartupStep::$step, $phrase)),+];
    };
}

steps! {
    CreatingDirectory: "creating the data directory",
    OpeningDirectory: "opening the data directory",
    RepairingDirectory: "repairing the data directory",
    OpeningStores: "opening the stores",
    OpeningLog: "opening the log",
    ReadingLog: "reading the log",
    ReadingHardState: "reading the hard state",
    ReadingSnapshots: "reading the snapshots",
    OpeningKvStore: "opening the key-value store",
    OpeningMachine: "opening the state machine",
    StartingMachine: "starting the state machine",
    AddingApplication: "adding the application",
    RestoringState: "restoring the state from the log and snapshots",
}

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
        move |error| StartupError::storage(self.phrase())(without_secrets(error))
    }

    /// Performs this step on a thread that may block.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, StartupError> {
        super::blocking(self.phrase(), move || work().map_err(self.failed())).await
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
        for &(step, _) in PHRASES {
            assert_eq!(StartupStep::named(step.phrase()), Some(step));
        }
    }
}
