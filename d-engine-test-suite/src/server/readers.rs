//! Stores that are opened read-only while their owner runs.

use d_engine_core::Error;

use super::handle::{Handle, Kind};
use super::rig::{Rig, Verdict};
use crate::suite::law::held;

pub(crate) fn harmless(rig: &Rig<'_>) -> Verdict {
    let (remote, options) = rig.remote()?;
    let mut owner = Handle::filled(rig)?;
    owner.when = "after a copy of the directory was opened read-only".into();
    let mut reader = owner.reader()?;
    reader.read_all()?;
    owner.change()?;
    reader.close();
    for method in rig.writes() {
        let mut reader = owner.reader()?;
        let written = reader.commit(method)?;
        reader.expect_error(&method.name(), written, Kind::ANY)?;
        reader.close();
        owner.read_all()?;
    }
    owner.change()?;
    owner.reopen()?;
    owner.close();

    // This finds the writes that the owner would not notice.
    if let Some(control) = &rig.control {
        match control.set_rejecting(true) {
            Err(Error::Unsupported { .. }) => {}
            rejecting => {
                rig.hook("set_rejecting", rejecting)?;
                let end = |is_start| if is_start { Ok(()) } else { control.set_rejecting(false) };
                rig.during("set_rejecting", end, || {
                    let read = owner.reader().and_then(|mut reader| reader.read_all());
                    read.map_err(|violation| violation.with_note("server", "it rejects all writes"))
                })?;
            }
        }
    }

    let before = rig.law.why.ok("list()", remote.list(&options))?;
    let mut empty = Handle::unopened(rig)?;
    empty.is_read_only = true;
    let opened = empty.open_patiently()?;
    empty.expect_error("a read-only open", opened, Kind::INVALID)?;
    let after = rig.law.why.ok("list()", remote.list(&options))?;
    let is_unchanged = after.iter().all(|name| before.contains(name));
    rig.law.why.holds("a read-only open creates no store", is_unchanged, "list() returns a new one")?;
    held()
}

pub(crate) fn consistent(rig: &Rig<'_>) -> Verdict {
    rig.remote()?;
    for write in rig.writes() {
        let mut owner = Handle::filled(rig)?;
        // A failure that one method has noticed would hide that another does not.
        let readers: Result<Vec<_>, _> = rig.reads().map(|read| owner.reader().map(|reader| (read, reader))).collect();
        owner.must(write)?;
        for (read, mut reader) in readers? {
            reader.when = format!("in a store that was opened read-only before its owner completed {}", write.name());
            if let Err(error) = reader.retry(read)? {
                reader.expect_error(&format!("{} succeeds or", read.name()), Err(error), Kind::LOCKED)?;
            }
        }
    }
    held()
}
