//! Compares what no model predicts, such as a digest, with a new state machine that has applied the same commands.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use d_engine_core::sync::lock;
use d_engine_core::{Entry, EntryKind, Error, LogId, StateMachine};

use super::StateMachineBuilder;
use super::subject::Machine;
use crate::crash::files::in_memory;
use crate::crash::process::report_progress;
use crate::crash::subject::{Files, Subject as _};
use crate::suite::law::unwinding;
use crate::suite::show::Show as _;

const PARTS: [&str; 3] = [
    "the digest",
    "the response to StateMachineBuilder::question()",
    "the responses of apply() to commands that overwrite the items",
];

/// The [`PARTS`] of a state machine, or the errors of reading them.
#[derive(Hash)]
pub(super) struct Whole {
    parts: [Result<Bytes, String>; 3],
    files: Files,
    /// The commands whose items were overwritten.
    overwritten: Vec<u64>,
}

impl Whole {
    /// Reads and closes a state machine. If it is damaged, this also overwrites the items of `log`, which makes `apply` read them.
    pub(super) async fn of<B: StateMachineBuilder>(
        builder: &B,
        machine: Arc<dyn StateMachine>,
        log: &[LogId],
        files: Files,
    ) -> Self {
        let overwritten = log.iter().map(|id| id.index).filter(|_| files == Files::Damaged).collect();
        Self::overwriting(builder, machine, overwritten, files).await
    }

    async fn overwriting<B: StateMachineBuilder>(
        builder: &B,
        machine: Arc<dyn StateMachine>,
        overwritten: Vec<u64>,
        files: Files,
    ) -> Self {
        let read = unwinding(read_parts(builder, machine, &overwritten)).await;
        let parts = match read {
            Ok(parts) => parts.map(|part| part.map_err(|error| error.to_string())),
            Err(panic) => PARTS.map(|_| Err(panic.parts().1.to_owned())),
        };
        Self { parts, files, overwritten }
    }

    /// Describes how this differs from a new state machine that has applied `log`.
    pub(super) async fn difference_from_replay<B: StateMachineBuilder>(
        &self,
        root: &Machine<'_, B>,
        log: &[LogId],
    ) -> Option<String> {
        // The laws open hundreds of crash images, most of which have one of a few states.
        static CONFIRMED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());
        let mut hasher = DefaultHasher::new();
        (std::any::type_name::<B>(), log, self).hash(&mut hasher);
        let key = hasher.finish();
        if lock(&CONFIRMED).contains(&key) {
            return None;
        }
        let first = self.replay(root, log).await?;
        if (0..PARTS.len()).any(|part| self.difference(part, &first).is_some()) {
            // A part that differs between two intact state machines is the subject of other laws.
            let second = self.replay(root, log).await?;
            let mut repeatable = (0..PARTS.len()).filter(|part| first.parts[*part] == second.parts[*part]);
            return repeatable.find_map(|part| self.difference(part, &first));
        }
        lock(&CONFIRMED).insert(key);
        None
    }

    /// Returns `None` if that fails, which other laws report.
    async fn replay<B: StateMachineBuilder>(&self, root: &Machine<'_, B>, log: &[LogId]) -> Option<Self> {
        report_progress("applying the same commands to a new state machine");
        let dir = in_memory().ok()?;
        let subject = root.at(dir.path())?;
        let machine = subject.open().await.ok()?;
        let entries = log.iter().map(|id| Entry::new(id.index, id.term, EntryKind::Command, root.0.command(id.index)));
        machine.apply(entries.collect()).await.ok()?;
        Some(Self::overwriting(&*subject.0, machine, self.overwritten.clone(), self.files).await)
    }

    fn difference(&self, part: usize, replayed: &Self) -> Option<String> {
        let (found, expected) = match (&self.parts[part], &replayed.parts[part]) {
            (Ok(found), Ok(expected)) if found != expected => found.show_difference(expected),
            (Err(error), Ok(expected)) if self.files == Files::Intact => {
                (format!("the error \"{error}\""), expected.show())
            }
            _ => return None,
        };
        Some(format!(
            "{}: {found}, but {expected} in a new state machine that has applied the same commands",
            PARTS[part]
        ))
    }
}

async fn read_parts<B: StateMachineBuilder>(
    builder: &B,
    machine: Arc<dyn StateMachine>,
    overwritten: &[u64],
) -> [Result<Bytes, Error>; 3] {
    let digest = machine.begin_digest().and_then(|view| view.map(|view| view.digest(&mut |_| Ok(()))).transpose());
    let digest = digest.map(|digest| Bytes::from(digest.show()));
    let response = machine.read_at(builder.question()).map(|(response, _)| response);
    if overwritten.is_empty() {
        return [digest, response, Ok(Bytes::new())];
    }
    let last = machine.last_applied();
    let entry = |(index, n): (u64, &u64)| Entry::new(index, last.term, EntryKind::Command, builder.overwrite(*n));
    let results = machine.apply((last.index + 1..).zip(overwritten).map(entry).collect()).await;
    let responses = results.map(|results| Vec::from_iter(results.into_iter().map(|result| result.response)));
    [digest, response, responses.map(|responses| responses.join(&b", "[..]).into())]
}
