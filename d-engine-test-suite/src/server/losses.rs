//! A server that has old data, no data or damaged data, and a directory that no longer names its data.

use std::fs;

use super::handle::{Handle, Kind};
use super::rig::{Rig, Verdict};
use super::store::Method;
use crate::crash::files::files_below;
use crate::suite::law::{held, not_checked};

const OLD: &str = "old";
const NEW: &str = "new";

pub(crate) fn while_open(rig: &Rig<'_>) -> Verdict {
    let control = rig.control()?;
    // Each store is paired with its first call after the loss. Every method must notice a loss, and every lost write must count.
    let mut stores = Handle::for_each(rig, rig.methods.clone())?;
    let losing = Handle::for_each(rig, rig.writes())?;
    let mut reopened = Handle::filled(rig)?;
    rig.hook("save", control.save(OLD))?;
    for (_, handle) in &mut stores {
        handle.when = "after ServerControl::save()".into();
        handle.change()?;
        handle.when = "after the server has returned with old data".into();
    }
    for (lost, mut handle) in losing {
        handle.must(lost)?;
        handle.when = format!("after the server has lost {}", lost.name());
        stores.push((Method::Flush, handle));
    }
    reopened.change()?;
    reopened.reopen()?;
    reopened.when = "after the server has returned with data from before the store was opened".into();
    stores.push((Method::Flush, reopened));
    for (first, mut handle) in Handle::for_each(rig, rig.methods.clone())? {
        handle.when = "after the server has returned without the store".into();
        stores.push((first, handle));
    }
    rig.hook("save", control.save(NEW))?;
    rig.hook("restore", control.restore(OLD))?;
    let mut failed = Vec::new();
    'stores: for (first, mut handle) in stores {
        for method in [first].into_iter().chain(rig.reads()).chain([Method::Write]) {
            let result = handle.commit(method)?;
            if result.is_err() {
                handle.expect_error(&method.name(), result, Kind::BACKEND)?;
                handle.try_reads()?;
                handle.expect_failed()?;
                failed.push(handle);
                continue 'stores;
            }
            // A store may repeat the lost writes. Otherwise, it has acknowledged a write on top of a gap.
            if !method.is_read() && method != Method::Flush {
                handle.when += &format!(", and {} has succeeded nevertheless", method.name());
                handle.reopen()?;
                continue 'stores;
            }
        }
    }
    rig.hook("restore", control.restore(NEW))?;
    for mut handle in failed {
        handle.when = "after the server has lost writes and regained them".into();
        handle.expect_failed()?;
    }
    held()
}

pub(crate) fn while_closed(rig: &Rig<'_>) -> Verdict {
    let control = rig.control()?;
    rig.hook("save", control.save(OLD))?;
    let mut handle = Handle::filled(rig)?;
    handle.close();
    rig.hook("save", control.save(NEW))?;
    rig.hook("restore", control.restore(OLD))?;
    handle.when = "if the server lacks the data that the directory names".into();
    for doing in ["opening the store", "opening the store a second time"] {
        let opened = handle.open_patiently()?;
        handle.expect_error(doing, opened, Kind::INVALID)?;
    }
    rig.hook("restore", control.restore(NEW))?;
    handle.when = "once the server has the data again".into();
    handle.reopen()?;
    held()
}

pub(crate) fn damaged_name(rig: &Rig<'_>) -> Verdict {
    type Damage = fn(&mut Vec<u8>, usize);
    const DAMAGES: [(&str, Damage); 5] = [
        ("emptied", |bytes, _| bytes.clear()),
        ("truncated", |bytes, at| bytes.truncate(at)),
        ("zeroed", |bytes, _| bytes.fill(0)),
        ("changed in one bit", |bytes, at| bytes[at] ^= 1),
        ("changed to invalid text", |bytes, at| bytes[at] ^= 0x80),
    ];
    let mut is_checked = false;
    for (what, damage) in DAMAGES {
        for number in 0.. {
            let mut handle = Handle::filled(rig)?;
            handle.close();
            let files = rig.io("listing the directory", files_below(handle.dir()))?;
            let contents = files.iter().filter_map(|path| Some((path, fs::read(path).ok()?)));
            let Some((path, mut bytes)) = contents.filter(|(_, bytes)| !bytes.is_empty()).nth(number) else { break };
            // The end of a name is more likely to be its random part.
            let at = bytes.len() * 3 / 4;
            damage(&mut bytes, at);
            rig.io("damaging a file", fs::write(path, bytes))?;
            handle.when = format!("after the file {} was {what}", path.file_name().unwrap_or_default().display());
            // A supervisor restarts the node, so a failed open must not destroy the evidence.
            if handle.try_open()?.is_ok() || handle.try_open()?.is_ok() {
                handle.try_reads()?;
            }
            is_checked = true;
        }
    }
    if is_checked { held() } else { not_checked("no file in the directory has any contents") }
}

pub(crate) fn damaged_data(rig: &Rig<'_>) -> Verdict {
    let control = rig.control()?;
    let mut handle = Handle::filled(rig)?;
    handle.close();
    rig.hook("damage", control.damage())?;
    handle.when = "after ServerControl::damage()".into();
    let errors = match handle.open_patiently()? {
        Ok(()) => handle.try_reads()?,
        Err(error) => vec![error],
    };
    if errors.is_empty() {
        return not_checked("`ServerControl::damage` did not affect the store");
    }
    for error in errors {
        handle.expect_error("opening or reading the store", Err(error), Kind::CORRUPT)?;
    }
    held()
}
