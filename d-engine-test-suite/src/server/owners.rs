//! Two directories that name the same data.

use std::fs::File;
use std::time::Duration;

use super::handle::{Handle, Kind};
use super::rig::{Rig, Verdict};
use super::store::Method;
use crate::crash::files::files_below;
use crate::model::Checked;
use crate::suite::law::{Why, held, not_checked};

pub(super) const NO_COPY: &str = "this law copies a locked file, which requires Unix";

pub(crate) fn copied(rig: &Rig<'_>) -> Verdict {
    if cfg!(windows) {
        return not_checked(NO_COPY);
    }
    for &method in &rig.methods {
        let mut first = Handle::filled(rig)?;
        expect_lock_file(rig, &first)?;
        let mut copy = first.copy()?;
        // The second attempt shows whether the first has released a lock that it did not hold.
        if is_refused(&mut copy)? && is_refused(&mut copy)? {
            first.when = "after a copy of the directory was refused".into();
            first.change()?;
            first.reopen()?;
            break;
        }
        copy.read_all()?;
        copy.change()?;
        first.when = "after a copy of the directory was opened and written to".into();
        expect_fenced(rig, first, method)?;
        copy.when = format!("in a copy of the directory, after the original handle attempted {}", method.name());
        copy.read_all()?;
        copy.change()?;
        copy.reopen()?;
    }
    held()
}

pub(crate) fn reconnected(rig: &Rig<'_>) -> Verdict {
    if cfg!(windows) {
        return not_checked(NO_COPY);
    }
    let stores = Handle::for_each(rig, rig.methods.clone())?;
    let mut resumed = Handle::filled(rig)?;
    rig.crash()?;
    for (method, mut first) in stores {
        let mut copy = first.copy()?;
        if is_refused(&mut copy)? {
            continue;
        }
        copy.change()?;
        copy.close();
        first.when = "after a server crash, and a write through a copy of the directory that is closed again".into();
        expect_fenced(rig, first, method)?;
        copy.when = format!("in a copy of the directory, after the original handle attempted {}", method.name());
        copy.reopen()?;
    }
    // A handle that has reconnected must hold its lock again.
    if resumed.commit(Method::Write)?.is_ok() {
        let mut copy = resumed.copy()?;
        if !is_refused(&mut copy)? {
            copy.change()?;
            resumed.when = "after a reconnect, and then a write through a copy of the directory".into();
            expect_fenced(rig, resumed, Method::Write)?;
        }
    }
    held()
}

fn is_refused(copy: &mut Handle<'_>) -> Checked<bool> {
    match copy.try_open()? {
        Ok(()) => Ok(false),
        refused => copy.expect_error("opening the store succeeds or", refused, Kind::LOCKED).map(|()| true),
    }
}

/// Checks that a handle that has lost its store cannot write, and does not read the new owner's data.
fn expect_fenced(rig: &Rig<'_>, mut handle: Handle<'_>, method: Method) -> Checked {
    if !rig.is_strict() {
        // Such a store may report another owner as an outage.
        handle.patience = Duration::from_millis(500);
    }
    let result = handle.commit(method)?;
    if result.is_err() || !method.is_read() {
        handle.expect_error(&format!("{} on the original handle", method.name()), result, Kind::LOCKED)?;
    }
    handle.try_reads()?;
    handle.expect_failed()
}

/// Checks that a lock in the server has not replaced the one in the directory.
fn expect_lock_file(rig: &Rig<'_>, handle: &Handle<'_>) -> Checked {
    if rig.options.is_none() || !rig.is_strict() {
        return Ok(());
    }
    let files = rig.io("listing the directory", files_below(handle.dir()))?;
    let mut locks = files.iter().filter(|path| path.ends_with("LOCK")).flat_map(File::open);
    Why("`serve --check` and `log check` recognise a running node by this lock").holds(
        "an open store locks the file LOCK in its directory",
        locks.any(|file| file.try_lock().is_err()),
        "no such file is locked",
    )
}
