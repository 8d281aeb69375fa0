//! The laws that compare a state machine with a reference run of the same log.

use async_trait::async_trait;

use super::{StateMachineBuilder, fresh, open};
use crate::model::{Checked, Place};
use crate::state_machine_test::reference::{Machine, Script, histories, races, sizes};
use crate::suite::law::{LawResult, Why};

/// After any sequence of methods, a state machine shows the same as one that has only applied the entries, one at a time.
pub async fn random_histories_match_the_model<B: StateMachineBuilder>(builder: &B) -> LawResult {
    histories::check(builder, Script::of(builder)).await
}

/// A chunk of thousands of commands becomes visible atomically, and survives a reopen and a snapshot. For a key-value state machine,
/// it includes the longest key and value.
pub async fn sizes_up_to_the_limits_are_stored<B: StateMachineBuilder>(builder: &B) -> LawResult {
    sizes::check(builder, builder).await
}

/// A read that overlaps `apply` or the installation of a snapshot sees the state before or after it, and a scrub finds no damage.
pub async fn concurrent_calls_match_the_model<B: StateMachineBuilder>(builder: &B) -> LawResult {
    races::check(builder, Script::of(builder)).await
}

#[async_trait]
impl<B: StateMachineBuilder> Place<Machine> for B {
    async fn open_empty(&self, why: Why) -> Checked<Machine> {
        fresh(self, why).await
    }

    async fn reopen(&self, why: Why) -> Checked<Machine> {
        open(self, why).await
    }
}
