//! Laws of applying entries.

use d_engine_core::{Entry, EntryKind, LogId};

use super::{NO_RESET, StateMachineBuilder, TERM, apply, commands, expect_state, fresh, reset, up_to};
use crate::reopen::open_again;
use crate::suite::law::{LawResult, Why, held, not_checked};
use crate::suite::show::Show;

/// A new state machine is empty and has applied no entries.
pub async fn a_new_machine_is_empty<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("leftover data would become part of this replica's state and make it diverge from the other \
        replicas");
    let machine = fresh(builder, why).await?;
    expect_state(builder, why, &*machine, "in a new state machine", &[], 3)?;
    held()
}

/// `is_running` returns true after `start` and false after `stop`.
pub async fn it_runs_between_start_and_stop<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("the node starts the state machine before applying the first entry and stops it after applying \
        the last");
    let machine = fresh(builder, why).await?;
    why.equal("after start(), is_running()", machine.is_running(), true)?;
    apply(builder, why, &*machine, 1..=1).await?;
    why.ok("stop()", machine.stop())?;
    let is_running = machine.is_running();
    drop(machine);
    if is_running && why.ok("build()", open_again(|| {}, || builder.build()).await)?.is_running() {
        return not_checked("the state machine does not implement is_running(), which a node never calls");
    }
    why.equal("after stop(), is_running()", is_running, false)?;
    held()
}

/// When `apply` returns, the effects are visible and `last_applied` identifies the last entry.
pub async fn effects_and_marker_become_visible_together<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("reads rely on the state including every entry up to last_applied, and log replay resumes from \
        that entry after a restart");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=1).await?;
    expect_state(builder, why, &*machine, "after applying one command", &up_to(1), 5)?;
    apply(builder, why, &*machine, 2..=4).await?;
    expect_state(builder, why, &*machine, "after applying four commands", &up_to(4), 5)?;
    why.ok("applying entries 5..=7", machine.apply(commands(builder, 5..=7)).await)?;
    expect_state(builder, why, &*machine, "after applying entries 5..=7", &up_to(7), 9)?;
    why.ok("applying an empty chunk", machine.apply(Vec::new()).await)?;
    expect_state(builder, why, &*machine, "after applying an empty chunk", &up_to(7), 9)?;
    held()
}

/// `apply` returns one result per entry, in order.
pub async fn every_entry_gets_its_answer<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("each caller waits for the result of its own entry, so results must match their entries");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=1).await?;
    apply(builder, why, &*machine, 2..=30).await?;
    apply(builder, why, &*machine, 31..=900).await?;
    expect_state(builder, why, &*machine, "after applying a chunk of several hundred entries", &up_to(900), 901)?;
    held()
}

/// Entries at or below `last_applied` have no effect, whether or not new entries follow them in the chunk.
pub async fn applied_entries_are_skipped<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("committed entries are replayed after a restart, and applying a command twice produces a \
        different state");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=5).await?;
    // Other commands at applied indexes: a machine that applies them shows their keys.
    let other = |range: std::ops::RangeInclusive<u64>| -> Vec<Entry> {
        range.map(|n| Entry::new(n, TERM, EntryKind::Command, builder.command(n + 100))).collect()
    };
    why.ok("applying entries 1..=5 again", machine.apply(other(1..=5)).await)?;
    expect_state(builder, why, &*machine, "after applying entries 1..=5 again", &up_to(5), 110)?;
    let overlapping = [other(3..=5), commands(builder, 6..=7)].concat();
    why.ok("applying entries 3..=7", machine.apply(overlapping).await)?;
    expect_state(
        builder,
        why,
        &*machine,
        "after applying entries 1..=5 and then the \
        overlapping entries 3..=7",
        &up_to(7),
        110,
    )?;
    held()
}

/// A chunk whose indexes do not increase returns an error and changes nothing.
pub async fn indexes_that_do_not_increase_are_refused<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a chunk with out-of-order indexes indicates a bug in the caller, and applying part of the chunk \
        would make replicas diverge");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=2).await?;
    for (what, indexes) in [("a duplicate index", [3, 3, 4]), ("a decreasing index", [3, 5, 4])] {
        let chunk = indexes.map(|n| commands(builder, n..=n)).concat();
        why.refused(&format!("a chunk with {what}"), machine.apply(chunk).await, "an error", |_| true)?;
        expect_state(builder, why, &*machine, &format!("after rejecting a chunk with {what}"), &up_to(2), 6)?;
    }
    apply(builder, why, &*machine, 3..=4).await?;
    expect_state(builder, why, &*machine, "after further writes", &up_to(4), 6)?;
    held()
}

/// Indexes may have gaps, both within a chunk and between chunks.
pub async fn indexes_may_skip<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("no-op and membership entries are not passed to the state machine, so indexes can have gaps");
    let machine = fresh(builder, why).await?;
    let chunk = [commands(builder, 2..=3), commands(builder, 7..=7)].concat();
    why.ok("applying entries 2, 3 and 7", machine.apply(chunk).await)?;
    expect_state(builder, why, &*machine, "after applying entries 2, 3 and 7", &[2, 3, 7], 9)?;
    why.ok("applying entry 9", machine.apply(commands(builder, 9..=9)).await)?;
    expect_state(builder, why, &*machine, "after applying entry 9", &[2, 3, 7, 9], 9)?;
    held()
}

/// A history with repeated and failing commands produces the same state and results however it is split into chunks.
pub async fn chunks_do_not_matter<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("replicas split the same log into different chunks, but must reach the same state");
    let command = |n: u64| match builder.failing_command() {
        Some(failing) if n.is_multiple_of(5) => failing,
        _ => builder.command(n % 13),
    };
    let history: Vec<Entry> = (1..=40).map(|n| Entry::new(n, TERM, EntryKind::Command, command(n))).collect();
    let mut first = None;
    for size in [40, 1, 3, 7] {
        let machine = fresh(builder, why).await?;
        let mut answers = Vec::new();
        for chunk in history.chunks(size) {
            answers.extend(why.ok("apply()", machine.apply(chunk.to_vec()).await)?);
        }
        let mut values = Vec::new();
        for key in (0..13).filter_map(|n| builder.key(n)) {
            values.push(why.ok("get()", machine.get(&key))?.map(bytes::Bytes::from));
        }
        let answer = machine.read_at(builder.question()).ok();
        let outcome = (answers, values, machine.len(), machine.last_applied(), answer);
        let expected = first.get_or_insert_with(|| outcome.clone());
        let when = format!("with a chunk size of {size} instead of 40");
        why.equal(&format!("{when}, the result of apply()"), &outcome.0, &expected.0)?;
        why.equal(&format!("{when}, the result of get() for each key"), &outcome.1, &expected.1)?;
        why.equal(&format!("{when}, len()"), outcome.2, expected.2)?;
        why.equal(&format!("{when}, last_applied()"), outcome.3, expected.3)?;
        why.equal(&format!("{when}, the result of the query returned by question()"), &outcome.4, &expected.4)?;
    }
    held()
}

/// A failing command produces a result and counts as applied. The entries around it take effect.
pub async fn a_failing_command_costs_nothing_else<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("an error from apply() stops the replica, so a failed command must be reported in its result \
        instead");
    let Some(failing) = builder.failing_command() else {
        return not_checked("the builder provides no failing command");
    };
    let machine = fresh(builder, why).await?;
    let mut chunk = commands(builder, 1..=3);
    chunk[1] = Entry::new(2, TERM, EntryKind::Command, failing.clone());
    let answers = why.ok("applying a chunk with a failing command", machine.apply(chunk).await)?;
    why.equal("the number of results", answers.len(), 3)?;
    expect_state(
        builder,
        why,
        &*machine,
        "after applying a failing command between two successful commands",
        &[1, 3],
        4,
    )?;
    let alone = vec![Entry::new(4, TERM, EntryKind::Command, failing)];
    why.ok("applying a chunk that contains only a failing command", machine.apply(alone).await)?;
    why.equal("after a failing command, last_applied()", machine.last_applied(), LogId::new(TERM, 4))?;
    why.equal("after a failing command, len()", machine.len(), 2)?;
    held()
}

/// `reset` returns the state machine to its initial state.
pub async fn reset_returns_to_the_start<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a node that is reset to rejoin the cluster applies the log again from the first entry");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=20).await?;
    if !reset(why, &*machine).await? {
        return not_checked(NO_RESET);
    }
    expect_state(builder, why, &*machine, "after reset()", &[], 21)?;
    apply(builder, why, &*machine, 1..=2).await?;
    expect_state(builder, why, &*machine, "after calling reset() and applying new commands", &up_to(2), 21)?;
    held()
}

/// `check_command` and `describe_command` accept valid commands in any state. If they reject some malformed ones, `apply` must cope
/// with the others.
pub async fn checked_commands_can_be_applied<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a command that passes the check enters the log, and stops every replica that cannot apply it");
    let machine = fresh(builder, why).await?;
    let valid = builder.command(1);
    let mut commands: Vec<_> = (0..valid.len().min(100)).map(|len| valid.slice(..len)).collect();
    commands.extend([[&valid[..], b"\xff"].concat().into(), vec![0xff; valid.len()].into()]);
    let count = commands.len();
    commands.retain(|command| machine.check_command(command).is_ok() && machine.describe_command(command).is_ok());
    if commands.len() == count {
        commands.clear();
    }
    commands.extend([valid.clone(), valid, builder.overwrite(1)]);
    for (index, command) in (1..).zip(commands) {
        why.ok(&format!("check_command({})", command.show()), machine.check_command(&command))?;
        why.ok(&format!("describe_command({})", command.show()), machine.describe_command(&command))?;
        let applied = machine.apply(vec![Entry::new(index, TERM, EntryKind::Command, &command)]).await;
        why.ok(&format!("applying {}, which check_command() accepts,", command.show()), applied)?;
    }
    held()
}
