//! The label with which a node keeps a store with one directory.

use std::sync::Barrier;

use d_engine_core::{BackendOptions, Error, RemoteStores, Result};

use super::handle::{Handle, Kind};
use super::rig::{Rig, Verdict};
use crate::model::Checked;
use crate::suite::law::{held, not_checked};

const RIVALS: usize = 4;
const RACES: usize = 5;

pub(crate) fn exclusive(rig: &Rig<'_>) -> Verdict {
    let (remote, options) = rig.remote()?;
    let mut handle = Handle::filled(rig)?;
    let label = Label::of(remote, &options, &handle)?;
    if matches!(remote.label(&label.name, &options), Err(Error::Unsupported { .. })) {
        return not_checked("implement `RemoteStores::label` and `RemoteStores::replace_label`");
    }
    let neighbour = Handle::filled(rig)?;
    label.expect(&handle, None)?;
    label.refuses(&handle, Some("absent"))?;

    let mut current = None;
    for race in 0..RACES {
        handle.when = format!("after {RIVALS} concurrent calls of replace_label() with the current label");
        let winner = label.race(&handle, current.as_deref(), race)?;
        label.expect(&handle, Some(&winner))?;
        handle.when = "after a label was replaced".into();
        label.refuses(&handle, current.as_deref())?;
        label.refuses(&handle, None)?;
        label.expect(&handle, Some(&winner))?;
        current = Some(winner);
    }
    Label::of(remote, &options, &neighbour)?.expect(&neighbour, None)?;

    handle.when = "in an open store that was labelled".into();
    handle.read_all()?;
    for write in rig.writes() {
        handle.must(write)?;
    }
    handle.reopen()?;
    handle.when = "after every kind of write, and reopening the store".into();
    label.expect(&handle, current.as_deref())?;

    handle.close();
    let longest = "x".repeat(256);
    handle.expect_ok("replace_label()", label.replace(current.as_deref(), &longest))?;
    if rig.survives_power_loss && rig.is_strict() {
        rig.crash()?;
        handle.when = "after a server crash".into();
        handle.open()?;
        handle.close();
    }
    label.expect(&handle, Some(&longest))?;

    handle.expect_ok("discard()", remote.discard(&label.name, &options))?;
    handle.when = "after discard()".into();
    handle.expect_error("replace_label()", label.replace(None, "new").map(drop), Kind::INVALID)?;
    handle.expect_error("label()", remote.label(&label.name, &options).map(drop), Kind::INVALID)?;
    held()
}

struct Label<'a> {
    remote: &'static dyn RemoteStores,
    options: &'a BackendOptions,
    name: String,
}

impl<'a> Label<'a> {
    fn of(remote: &'static dyn RemoteStores, options: &'a BackendOptions, handle: &Handle<'_>) -> Checked<Self> {
        let name = handle.expect_ok("name_in()", remote.name_in(&handle.store_dir()))?.unwrap_or_default();
        Ok(Self { remote, options, name })
    }

    /// Returns the label of the only call that has succeeded.
    fn race(&self, handle: &Handle<'_>, expected: Option<&str>, race: usize) -> Checked<String> {
        let start = Barrier::new(RIVALS);
        let attempt = |rival: usize| {
            let new = format!("rival {rival} in race {race}");
            start.wait();
            self.replace(expected, &new).map(|has_won| has_won.then_some(new))
        };
        let results = std::thread::scope(|scope| {
            let rivals = Vec::from_iter((0..RIVALS).map(|rival| scope.spawn(move || attempt(rival))));
            let finish = |rival: std::thread::ScopedJoinHandle<'_, _>| {
                rival.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            rivals.into_iter().map(finish).collect::<Result<Vec<_>>>()
        });
        let mut winners = Vec::from_iter(handle.expect_ok("replace_label()", results)?.into_iter().flatten());
        match winners.len() {
            1 => Ok(winners.remove(0)),
            count => Err(handle.violation("exactly one has returned true", &format!("{count} have"))),
        }
    }

    fn refuses(&self, handle: &Handle<'_>, expected: Option<&str>) -> Checked {
        match handle.expect_ok("replace_label()", self.replace(expected, "refused"))? {
            true => Err(handle.violation("replace_label() returns false if it expects another label", "true")),
            false => Ok(()),
        }
    }

    fn expect(&self, handle: &Handle<'_>, expected: Option<&str>) -> Checked {
        let found = handle.expect_ok("label()", self.remote.label(&self.name, self.options))?;
        if found.as_deref() == expected {
            return Ok(());
        }
        let show = |label: Option<&str>| label.map_or("no label".to_owned(), |label| format!("\"{label}\""));
        Err(handle.violation(&format!("label() returns {}", show(expected)), &show(found.as_deref())))
    }

    fn replace(&self, expected: Option<&str>, new: &str) -> Result<bool> {
        self.remote.replace_label(&self.name, expected, new, self.options)
    }
}
