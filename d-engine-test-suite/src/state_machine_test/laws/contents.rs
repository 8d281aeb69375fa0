//! Captures everything that a state machine exposes at one moment, for later comparison.

use bytes::Bytes;
use d_engine_core::{Entry, EntryKind, LogId, StateMachine};

use super::{StateMachineBuilder, TERM};
use crate::suite::law::{Violation, Why};

/// What a machine shows.
pub(super) struct Contents {
    last_applied: LogId,
    len: usize,
    /// Of the commands from 1 on.
    values: Vec<Option<Bytes>>,
    /// The answer to the builder's question; some machines have none.
    digest: Option<(Bytes, LogId)>,
}

impl Contents {
    /// The contents now, with the values of the first `commands`.
    pub(super) fn of<B: StateMachineBuilder>(
        builder: &B,
        why: Why,
        machine: &dyn StateMachine,
        commands: u64,
    ) -> Result<Self, Violation> {
        let mut values = Vec::new();
        for key in (1..=commands).map_while(|n| builder.key(n)) {
            values.push(why.ok("get()", machine.get(&key))?.map(Bytes::from));
        }
        let digest = machine.read_at(builder.question()).ok();
        Ok(Self { last_applied: machine.last_applied(), len: machine.len(), values, digest })
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Checks that the machine shows the same again.
    pub(super) fn expect<B: StateMachineBuilder>(
        &self,
        builder: &B,
        why: Why,
        machine: &dyn StateMachine,
        when: &str,
    ) -> Result<(), Violation> {
        let now = Self::of(builder, why, machine, self.values.len() as u64)?;
        why.equal(&format!("{when}, last_applied()"), now.last_applied, self.last_applied)?;
        why.equal(&format!("{when}, len()"), now.len, self.len)?;
        for (n, (now, then)) in (1..).zip(now.values.iter().zip(&self.values)) {
            why.equal(&format!("{when}, get(key of command {n})"), now, then)?;
        }
        why.equal(
            &format!(
                "{when}, the response to the \
            StateMachineBuilder::question() query"
            ),
            &now.digest,
            &self.digest,
        )
    }
}

/// Commands, from an index on, that change the values which the commands `1..=count` have set.
pub(super) fn overwrites<B: StateMachineBuilder>(builder: &B, from: u64, count: u64) -> Vec<Entry> {
    let command = |n| Entry::new(from + n - 1, TERM, EntryKind::Command, builder.overwrite(n));
    (1..=count).map(command).collect()
}
