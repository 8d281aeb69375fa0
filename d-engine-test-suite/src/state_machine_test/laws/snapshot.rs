//! Laws of snapshots. A snapshot is one file or a directory.

use std::cell::Cell;
use std::path::Path;

use d_engine_core::{LogId, SnapshotChecksum, SnapshotMetadata, StateMachine};

use super::{Contents, StateMachineBuilder, TERM, apply, emptied, expect_state, fresh, overwrites, up_to};
use crate::state_machine_test::snapshots::{Files, collect, install, take, temporary};
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};

pub(super) const NO_SNAPSHOTS: &str = "the state machine does not support snapshots";

/// Installing a snapshot over any state restores every value in the snapshot, and the state machine can then apply more entries.
pub async fn a_snapshot_restores_the_state<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a follower that is too far behind can catch up only from a snapshot");
    for count in [0, 1, 300] {
        let machine = fresh(builder, why).await?;
        if count > 0 {
            apply(builder, why, &*machine, 1..=count).await?;
            let changed = machine.apply(overwrites(builder, count + 1, count.div_ceil(2))).await;
            why.ok("changing half of the values", changed)?;
        }
        let then = Contents::of(builder, why, &*machine, count + 20)?;
        let Some(snapshot) = take(why, &*machine).await? else {
            return not_checked(NO_SNAPSHOTS);
        };
        // All of this has to go again: new items, and other values of those that the snapshot has.
        let next = machine.last_applied().index + 1;
        apply(builder, why, &*machine, next..=next + 8).await?;
        why.ok("changing every value", machine.apply(overwrites(builder, next + 9, count)).await)?;
        let when = format!("after installing a snapshot of {count} items in place of a newer state");
        install(why, &*machine, &snapshot).await?;
        then.expect(builder, why, &*machine, &when)?;

        let machine = emptied(builder, why, machine).await?;
        install(why, &*machine, &snapshot).await?;
        then.expect(
            builder,
            why,
            &*machine,
            &format!("after installing a snapshot of {count} items in an empty state machine"),
        )?;
        apply(builder, why, &*machine, next..=next + 2).await?;
        why.equal(
            "after installing a snapshot and applying three more commands, len()",
            machine.len(),
            then.len() + 3,
        )?;
    }
    held()
}

/// `generate_snapshot_data` refuses an id that is not `last_applied`.
pub async fn a_snapshot_is_refused_under_another_label<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("the log is purged up to the snapshot's log id, so any entries missing from the snapshot are lost");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=5).await?;
    if take(why, &*machine).await?.is_none() {
        return not_checked(NO_SNAPSHOTS);
    }
    let dir = temporary(why)?;
    for label in [LogId::new(TERM, 4), LogId::new(TERM, 6), LogId::new(TERM + 1, 5), LogId::default()] {
        let result = machine.generate_snapshot_data(dir.path().to_path_buf(), label).await;
        why.refused(
            &format!("a request for a snapshot at entry {label} (the last applied entry is {TERM}.5)"),
            result,
            "an error",
            |_| true,
        )?;
    }
    held()
}

/// A snapshot with a changed byte, a wrong length or a wrong checksum is refused, and the old state is kept. In a directory, only
/// the names and sizes of the files are damaged, because the node verifies their contents.
pub async fn a_damaged_snapshot_leaves_the_old_state<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a snapshot can be corrupted in transit, and installing only part of it would leave the replica \
        in an inconsistent state");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=30).await?;
    let Some(snapshot) = take(why, &*machine).await? else {
        return not_checked(NO_SNAPSHOTS);
    };
    let machine = emptied(builder, why, machine).await?;
    apply(builder, why, &*machine, 1..=4).await?;

    let good = why.ok("reading the snapshot", snapshot.read())?;
    for (what, files) in damages(&good, snapshot.is_directory()) {
        let damaged = why.ok("writing a corrupt snapshot", snapshot.received(&files))?;
        expect_refused(builder, why, &*machine, &damaged.metadata, &damaged.path, &what).await?;
    }
    let SnapshotMetadata { last_included, membership, checksum, size, .. } = snapshot.metadata.clone();
    let other = SnapshotMetadata::new(last_included, membership.clone(), SnapshotChecksum::new([7; 32]), size);
    expect_refused(builder, why, &*machine, &other, &snapshot.path, "an incorrect checksum in its metadata").await?;
    if !snapshot.is_directory() {
        let other = SnapshotMetadata::new(last_included, membership, checksum, size + 1);
        expect_refused(builder, why, &*machine, &other, &snapshot.path, "an incorrect length in its metadata").await?;
    }

    install(why, &*machine, &snapshot).await?;
    expect_state(builder, why, &*machine, "after installing the intact snapshot", &up_to(30), 31)?;
    held()
}

/// Returns descriptions of single faults, and the files with each.
fn damages(good: &Files, is_directory: bool) -> Vec<(String, Files)> {
    let mut damaged = Vec::new();
    for (name, bytes) in good {
        let mut add = |what: &str, bad: Option<Vec<u8>>| {
            let mut files = good.clone();
            files.remove(name);
            files.extend(bad.map(|bad| (name.clone(), bad)));
            damaged.push((format!("its file {} {what}", name.display()), files));
        };
        let step = if is_directory { bytes.len() } else { bytes.len() / 100 };
        for at in (0..bytes.len()).step_by(step.max(1)).chain(bytes.len().checked_sub(1)) {
            if !is_directory {
                let mut bad = bytes.clone();
                bad[at] ^= 0x10;
                add(&format!("changed at byte {at}"), Some(bad));
            }
            add(&format!("truncated to {at} bytes"), Some(bytes[..at].to_vec()));
        }
        add("extended by a byte", Some([&bytes[..], b"x"].concat()));
        if is_directory {
            add("missing", None);
        }
    }
    damaged
}

async fn expect_refused<B: StateMachineBuilder>(
    builder: &B,
    why: Why,
    machine: &dyn StateMachine,
    metadata: &SnapshotMetadata,
    path: &Path,
    what: &str,
) -> Result<(), Violation> {
    let result = machine.apply_snapshot_from_file(metadata, path.to_path_buf()).await;
    why.refused(&format!("a snapshot with {what}"), result, "an error", |_| true)?;
    expect_state(builder, why, machine, &format!("after rejecting a snapshot with {what}"), &up_to(4), 31)
}

/// If `begin_snapshot` returns a view, the view captures the current state and is unaffected by later entries.
pub async fn a_view_holds_its_moment<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("if a view includes entries after its log id, a replica that installs the snapshot applies those \
        entries twice");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=200).await?;
    let then = Contents::of(builder, why, &*machine, 250)?;
    let Some(view) = why.ok("begin_snapshot()", machine.begin_snapshot())? else {
        return not_checked(
            "the state machine does not support views, so the engine stops applying entries while a snapshot \
             is being written",
        );
    };
    apply(builder, why, &*machine, 201..=210).await?;
    why.ok("changing the values captured by the view", machine.apply(overwrites(builder, 211, 200)).await)?;
    let now = Contents::of(builder, why, &*machine, 250)?;
    let label = view.last_applied();
    why.equal("the log id of a view taken after 200 commands", label, LogId::new(TERM, 200))?;
    let dir = temporary(why)?;
    let checksum = why.ok("writing a snapshot from the view", view.write(dir.path()))?;
    let snapshot = collect(why, dir, label, checksum)?;
    now.expect(builder, why, &*machine, "outside the view")?;

    let unwritten = why.ok("begin_snapshot()", machine.begin_snapshot())?;
    apply(builder, why, &*machine, 411..=412).await?;
    drop(unwritten);
    apply(builder, why, &*machine, 413..=414).await?;
    install(why, &*machine, &snapshot).await?;
    then.expect(builder, why, &*machine, "after installing a snapshot of the view taken after 200 commands")?;
    held()
}

/// `write_cancellable` fails if it is cancelled from the start, and otherwise either fails or writes the whole snapshot.
/// The state and the next snapshot are unaffected.
pub async fn a_cancelled_snapshot_changes_nothing<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = Why("a shutdown waits for a cancelled snapshot, and the node takes a successful one for complete");
    let machine = fresh(builder, why).await?;
    apply(builder, why, &*machine, 1..=200).await?;
    let mut was_cancelled = false;
    for (next, calls_allowed) in (201..).zip([0, 1, 7, usize::MAX]) {
        let Some(view) = why.ok("begin_snapshot()", machine.begin_snapshot())? else {
            return not_checked("the state machine does not support views");
        };
        let dir = temporary(why)?;
        let calls = Cell::new(0);
        let written = view.write_cancellable(dir.path(), &|| calls.replace(calls.get() + 1) >= calls_allowed);
        // A later cancellation may arrive during the last step, such as the fsync.
        if calls.get() > calls_allowed && (calls_allowed == 0 || written.is_err()) {
            was_cancelled = true;
            why.refused("write_cancellable(), once is_cancelled() is true,", written, "an error", |_| true)?;
        } else {
            let checksum = why.ok("write_cancellable() without a cancellation", written)?;
            let installed = install(why, &*machine, &collect(why, dir, machine.last_applied(), checksum)?).await;
            installed.map_err(|violation| violation.with_note("after", "write_cancellable() has returned Ok"))?;
        }
        apply(builder, why, &*machine, next..=next).await?;
        expect_state(builder, why, &*machine, "after write_cancellable() and another entry", &up_to(next), next)?;
    }
    if was_cancelled { held() } else { not_checked("the view did not call is_cancelled() for a state of 200 items") }
}
