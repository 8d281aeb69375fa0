//! After a law is broken, looks for properties of the state machine that its builder fails to declare.

use std::sync::Arc;

use d_engine_core::{Error, StateMachine};

use super::subject::Machine;
use super::{StateMachineBuilder, laws};
use crate::crash::redirect::BuilderIn;
use crate::entries;
use crate::reopen::open_again;
use crate::suite::diagnosis::forgets_everything;
use crate::suite::law::unwinding;

const OWN_COMMANDS: &str = "len() does not increase by one after a built-in put command. If the state machine defines \
    its own commands, override `StateMachineBuilder::command`, `key` and `failing_command`, and make sure that it \
    implements `StateMachine::len`";
const NO_LEN: &str = "len() is 0 after a command was applied, which is the trait's default. A node does not need \
    `StateMachine::len`, but the laws do: implement it to return the number of items, such as the number of applied \
    commands";
const OWN_KEYS: &str = "`get()` returns no value for the key given by the default `StateMachineBuilder::key`. If you \
    override `StateMachineBuilder::command`, also override `key` to return the key that the command sets, or `None`";
const NO_GET: &str = "the state machine does not implement `get()`. Implement it, or return `None` from \
    `StateMachineBuilder::key`";
const FORGETFUL: &str = "the state machine loses its state when it is dropped. If the state machine is in-memory, \
    return true from `StateMachineBuilder::is_volatile`; otherwise, check that `build()` reopens the same \
    location and that `flush()` persists the state";

/// What to do about it, if one cause is known.
pub(super) async fn remedy<B: StateMachineBuilder>(builder: &B) -> Option<&'static str> {
    let machine = unwinding(started(builder)).await.ok()?.ok()?;
    let applied = unwinding(machine.apply(laws::commands(builder, 1..=1))).await;
    let is_applied = matches!(applied, Ok(Ok(_)));
    if !is_applied || machine.len() != 1 {
        let own_commands = (builder.command(1) == entries::put(1)).then_some(OWN_COMMANDS);
        return own_commands.or((is_applied && machine.is_empty()).then_some(NO_LEN));
    }
    if builder.key(1).is_some_and(|key| matches!(machine.get(&key), Err(Error::Unsupported { .. }))) {
        return Some(NO_GET);
    }
    let key = builder.key(1).filter(|key| *key == entries::key(1) && builder.command(1) != entries::put(1));
    if key.is_some_and(|key| machine.get(&key).is_ok_and(|value| value.is_none())) {
        return Some(OWN_KEYS);
    }
    drop(machine);
    forgets_everything(&Machine(BuilderIn::OwnDirectory(builder))).await.then_some(FORGETFUL)
}

async fn started<B: StateMachineBuilder>(builder: &B) -> Result<Arc<dyn StateMachine>, Error> {
    builder.cleanup().await?;
    let machine = open_again(|| {}, || builder.build()).await?;
    machine.start()?;
    if machine.last_applied().index > 0 {
        machine.reset().await?;
    }
    Ok(machine)
}
