//! Naming, listing and discarding stores.

use d_engine_core::{BackendOptions, RemoteStores};

use super::handle::{Handle, Kind};
use super::network::{REQUESTS_MAX, start};
use super::proxy::Fault;
use super::rig::{Rig, Verdict};
use crate::model::Checked;
use crate::suite::law::{Early, Why, held};

pub(crate) fn exact(rig: &Rig<'_>) -> Verdict {
    let server = Server::of(rig)?;
    let Server { remote, options, why } = &server;
    let mut kept = Handle::filled(rig)?;
    let mut doomed = Handle::filled(rig)?;
    doomed.change()?;
    let name = server.name_of(&doomed)?;
    why.holds("two stores have different names", server.name_of(&kept)? != name, &name)?;
    why.holds("a copy of a directory names the same store", server.name_of(&doomed.copy()?)? == name, "another name")?;
    doomed.close();

    let mut attached = Handle::unopened(rig)?;
    let dir = attached.store_dir();
    for other in [attached.dir(), dir.as_path()] {
        let found = why.ok("name_in() of an empty or missing directory", remote.name_in(other))?;
        why.holds("an empty or missing directory names no store", found.is_none(), "a name")?;
    }
    rig.io("creating a directory", std::fs::create_dir(&dir))?;
    why.ok("attach()", remote.attach(&name, &dir))?;
    attached.when = "in a directory that attach() has filled".into();
    attached.is_read_only = true;
    attached.reopen_as(vec![doomed.state.clone()])?;
    attached.close();

    kept.expect_error("discard() of an empty name", remote.discard("", options), Kind::INVALID)?;
    for _ in 0..2 {
        server.discard(&name, &mut doomed)?;
    }
    kept.when = "after another store was discarded".into();
    server.name_of(&kept)?;
    kept.read_all()?;
    kept.change()?;
    kept.reopen()?;
    held()
}

pub(crate) fn interrupted(rig: &Rig<'_>) -> Verdict {
    let proxy = start(rig)?;
    let server = Server::of(rig)?;
    for fault in [Fault::PartialRequest, Fault::LostResponse] {
        for request in 0..REQUESTS_MAX {
            let mut handle = Handle::filled(rig)?;
            let name = server.name_of(&handle)?;
            handle.close();
            proxy.wait_until_closed();
            proxy.arm(fault, request);
            let result = server.remote.discard(&name, &server.options);
            if !proxy.disarm() {
                break;
            }
            proxy.deliver();
            handle.when = format!("after request {request} of discard() {}", fault.describe());
            if result.is_ok() {
                server.expect_gone(&name, &mut handle)?;
            } else if handle.open_patiently()?.is_ok() {
                handle.read_all()?;
                server.name_of(&handle)?;
                handle.close();
            } else if server.is_listed(&name)? && !server.is_half_discarded(&name)? {
                let expected = "a store that is listed but no longer opens is in list_half_discarded()";
                return Err(handle.violation(expected, "it is not").into());
            }
            server.discard(&name, &mut handle)?;
        }
    }
    held()
}

struct Server {
    remote: &'static dyn RemoteStores,
    options: BackendOptions,
    why: Why,
}

impl Server {
    fn of(rig: &Rig<'_>) -> Result<Self, Early> {
        rig.remote().map(|(remote, options)| Self { remote, options, why: rig.law.why })
    }

    /// Returns the name of an intact store, and checks that it is listed as such.
    fn name_of(&self, handle: &Handle<'_>) -> Checked<String> {
        let name = handle.expect_ok("name_in()", self.remote.name_in(&handle.store_dir()))?.unwrap_or_default();
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(handle.violation("name_in() returns a name without white space", &format!("\"{name}\"")));
        }
        if !self.is_listed(&name)? {
            return Err(handle.violation("list() includes the name that name_in() returns", "it does not"));
        }
        if self.is_half_discarded(&name)? {
            return Err(handle.violation("list_half_discarded() omits an intact store", "it does not"));
        }
        Ok(name)
    }

    fn discard(&self, name: &str, handle: &mut Handle<'_>) -> Checked {
        handle.expect_ok("discard()", self.remote.discard(name, &self.options))?;
        handle.when = "after discard()".into();
        self.expect_gone(name, handle)
    }

    fn expect_gone(&self, name: &str, handle: &mut Handle<'_>) -> Checked {
        let opened = handle.open_patiently()?;
        handle.expect_error("opening the discarded store", opened, Kind::INVALID)?;
        if self.is_listed(name)? || self.is_half_discarded(name)? {
            return Err(handle.violation("the discarded store is no longer listed", "it is"));
        }
        Ok(())
    }

    fn is_listed(&self, name: &str) -> Checked<bool> {
        Ok(self.why.ok("list()", self.remote.list(&self.options))?.iter().any(|listed| listed == name))
    }

    fn is_half_discarded(&self, name: &str) -> Checked<bool> {
        let names = self.why.ok("list_half_discarded()", self.remote.list_half_discarded(&self.options))?;
        Ok(names.iter().any(|listed| listed == name))
    }
}
