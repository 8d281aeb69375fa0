//! Advances `last_applied` for a state machine whose `apply` does not, so that a restart does not repeat its commands.

use std::sync::Once;

use d_engine_core::{Entry, Error, LogId, StateMachine};

use super::machine::built_in;

/// Applies commands outside a running node. Blocks.
pub(crate) async fn apply_and_advance(machine: &dyn StateMachine, commands: Vec<Entry>) -> Result<(), Error> {
    let Some(last) = commands.last().map(Entry::id) else { return Ok(()) };
    apply_unanswered(machine, commands).await?;
    if lags(machine, last) { advance(machine, last) } else { Ok(()) }
}

/// Applies commands whose responses nobody needs, if possible without holding all of them in memory.
pub(crate) async fn apply_unanswered(machine: &dyn StateMachine, mut commands: Vec<Entry>) -> Result<(), Error> {
    while !commands.is_empty() {
        let Some(machine) = built_in(machine) else { return machine.apply(commands).await.map(drop) };
        let results = machine.apply_part(&commands)?;
        commands.drain(..results.len());
    }
    Ok(())
}

pub(super) fn lags(machine: &dyn StateMachine, applied: LogId) -> bool {
    machine.last_applied().index < applied.index
}

/// Records that the commands up to `applied` have been applied. Blocks.
///
/// A marker that still lags does not stop the node, because a state machine that is kept in memory can work without one.
pub(super) fn advance(machine: &dyn StateMachine, applied: LogId) -> Result<(), Error> {
    static ADVANCED: Once = Once::new();
    static STUCK: Once = Once::new();
    machine.update_last_applied(applied);
    machine.persist_last_applied(applied)?;
    if lags(machine, applied) {
        STUCK.call_once(|| {
            tracing::error!(
                "the state machine does not advance last_applied, so a restart applies its commands again; advance it in \
                 apply, atomically with their effects"
            );
        });
    } else {
        ADVANCED.call_once(|| {
            tracing::warn!(
                "the state machine's apply does not advance last_applied, so the node calls update_last_applied and \
                 persist_last_applied. A crash before those calls applies the last commands again; advance it in apply, \
                 atomically with their effects"
            );
        });
    }
    Ok(())
}
