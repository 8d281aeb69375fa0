//! Laws of the files that a snapshot shares with a live database.

use std::sync::Arc;

use d_engine_core::{Error, StateMachine};

use super::snapshot::NO_SNAPSHOTS;
use super::{Contents, StateMachineBuilder, apply, emptied, fresh, overwrites, reopen};
use crate::crash::files::files_below;
use crate::state_machine_test::snapshots::{Files, Snapshot, collect, install, take, temporary};
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};

type Machine = Arc<dyn StateMachine>;

const ITEMS: u64 = 30;
/// More than the number of items after [`keep_working`].
const COMPARED: u64 = 200;

/// Later writes, flushes and restarts change no file of a snapshot, and it can be installed once its database is gone.
pub async fn a_snapshot_keeps_its_contents<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("the node sends a snapshot while entries are applied, so link only files that never change");
    let machine = filled(builder, why).await?;
    let Some(snapshot) = take(why, &*machine).await? else { return not_checked(NO_SNAPSHOTS) };
    outlives_its_database(builder, why, machine, &snapshot).await
}

/// Like [`a_snapshot_keeps_its_contents`], for the files of `save_checkpoint`.
pub async fn a_checkpoint_keeps_its_contents<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("the node purges its log up to a checkpoint, and rebuilds a lost state from it");
    let machine = filled(builder, why).await?;
    let dir = temporary(why)?;
    let checksum = match machine.save_checkpoint(dir.path()) {
        Err(Error::Unsupported { .. }) => return not_checked("the state machine does not implement save_checkpoint()"),
        saved => why.ok("save_checkpoint()", saved)?,
    };
    let checkpoint = collect(why, dir, machine.last_applied(), checksum)?;
    outlives_its_database(builder, why, machine, &checkpoint).await
}

/// Neither an installation nor later writes change the snapshot's files, and the state survives their removal.
pub async fn an_installation_leaves_the_snapshot_alone<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("an installed snapshot belongs to the node, which may send it to a peer or remove it");
    let mut machine = filled(builder, why).await?;
    let Some(snapshot) = take(why, &*machine).await? else { return not_checked(NO_SNAPSHOTS) };
    let snapshot = why.ok("copying the snapshot", snapshot.read().and_then(|files| snapshot.received(&files)))?;
    let files = all_files(why, &snapshot)?;
    machine = emptied(builder, why, machine).await?;
    install(why, &*machine, &snapshot).await?;
    expect_unchanged(why, &snapshot, &files, "by its installation")?;
    machine = keep_working(builder, why, machine).await?;
    expect_unchanged(why, &snapshot, &files, "by writes after its installation")?;

    let then = Contents::of(builder, why, &*machine, COMPARED)?;
    drop(snapshot);
    if !builder.is_volatile() {
        machine = reopen(builder, why, machine).await?;
    }
    then.expect(builder, why, &*machine, "after the installed snapshot was removed")?;
    held()
}

async fn outlives_its_database<B: StateMachineBuilder>(
    builder: &B,
    why: Why,
    machine: Machine,
    snapshot: &Snapshot,
) -> LawResult {
    let then = Contents::of(builder, why, &*machine, COMPARED)?;
    let files = all_files(why, snapshot)?;
    drop(keep_working(builder, why, machine).await?);
    expect_unchanged(why, snapshot, &files, "by later writes")?;
    let machine = fresh(builder, why).await?;
    install(why, &*machine, snapshot).await?;
    then.expect(builder, why, &*machine, "after installing it in a new state machine")?;
    drop(keep_working(builder, why, machine).await?);
    expect_unchanged(why, snapshot, &files, "by its installation and later writes")?;
    held()
}

/// A node applies entries between its flush and the snapshot.
async fn filled<B: StateMachineBuilder>(builder: &B, why: Why) -> Result<Machine, Violation> {
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=ITEMS / 2).await?;
    why.ok("flush()", machine.flush())?;
    apply(builder, why, &*machine, ITEMS / 2 + 1..=ITEMS).await?;
    Ok(machine)
}

/// Makes a database write to its files, before and after a restart.
async fn keep_working<B: StateMachineBuilder>(
    builder: &B,
    why: Why,
    mut machine: Machine,
) -> Result<Machine, Violation> {
    for restarts in [false, !builder.is_volatile()] {
        if restarts {
            machine = reopen(builder, why, machine).await?;
        }
        let next = machine.last_applied().index + 1;
        apply(builder, why, &*machine, next..=next + 9).await?;
        why.ok("changing values", machine.apply(overwrites(builder, next + 10, ITEMS)).await)?;
        why.ok("flush()", machine.flush())?;
    }
    Ok(machine)
}

fn expect_unchanged(why: Why, snapshot: &Snapshot, before: &Files, when: &str) -> Result<(), Violation> {
    let now = all_files(why, snapshot)?;
    let Some(file) = before.keys().chain(now.keys()).find(|file| before.get(*file) != now.get(*file)) else {
        return Ok(());
    };
    let change = match (before.get(file), now.get(file)) {
        (None, _) => "was created",
        (_, None) => "was removed",
        _ => "has other contents",
    };
    Err(why
        .violation(format!("the files of a snapshot are not changed {when}"), format!("{} {change}", file.display())))
}

/// Includes the `local-` files.
fn all_files(why: Why, snapshot: &Snapshot) -> Result<Files, Violation> {
    let dir = snapshot.dir.path();
    let read = || -> Result<Files, Error> {
        let files = files_below(dir)?;
        files.iter().map(|file| Ok((file.strip_prefix(dir).unwrap_or(file).to_owned(), std::fs::read(file)?))).collect()
    };
    why.ok("reading the snapshot", read())
}
