//! What a server law works with: a way to open stores, and the builder's hooks.

use std::path::Path;

use async_trait::async_trait;
use d_engine_core::{BackendOption, BackendOptions, Error, RemoteStores, Result, StoreLocation};
use tokio::runtime::Handle;

use super::control::ServerControl;
use super::store::{Method, Store};
use crate::crash::process::Child;
use crate::model::Checked;
use crate::suite::law::{Early, LawResult, Outcome, Why, not_checked, panicked};
use crate::suite::turns::Alone;

pub(crate) const NO_CONTROL: &str = "implement `server_control()`";

pub(crate) type Verdict = Result<Outcome, Early>;

pub(crate) struct ServerLaw<'a> {
    pub(crate) name: &'static str,
    pub(crate) why: Why,
    pub(crate) child: &'a Child,
    pub(crate) check: fn(&Rig<'_>) -> Verdict,
}

pub(crate) struct Rig<'a> {
    pub(crate) law: ServerLaw<'a>,
    pub(crate) suite: &'static str,
    /// The methods that reach the server.
    pub(crate) methods: Vec<Method>,
    pub(crate) opener: &'a dyn Opener,
    pub(crate) control: Option<Box<dyn ServerControl>>,
    /// Present if the store belongs to a `Backend`.
    pub(crate) options: Option<(&'static [BackendOption], BackendOptions)>,
    pub(crate) backend: Option<BackendStore>,
    pub(crate) survives_power_loss: bool,
    pub(crate) refuses_cleanly_when_full: bool,
}

/// The functions of a `Backend` for one of its stores.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackendStore {
    pub(crate) location: fn() -> StoreLocation,
    pub(crate) options: fn() -> BackendOptions,
    pub(crate) open: fn(&Path, &BackendOptions) -> Result<Store>,
}

#[async_trait(?Send)]
pub(crate) trait Opener: Sync {
    async fn open_in(&self, dir: &Path) -> Result<Store>;
}

/// Checks the law on a thread that may block, while no other law uses the server.
pub(crate) fn check(rig: &Rig<'_>) -> LawResult {
    let _turn = Alone::wait();
    let runtime = Handle::current();
    let check = || {
        let _runtime = runtime.enter();
        (rig.law.check)(rig).or_else(Early::into_result)
    };
    std::thread::scope(|scope| scope.spawn(check).join()).unwrap_or_else(|panic| Err(panicked(&*panic)))
}

impl Rig<'_> {
    pub(super) fn reads(&self) -> impl Iterator<Item = Method> {
        self.methods.iter().copied().filter(|method| method.is_read())
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = Method> {
        self.methods.iter().copied().filter(|method| !method.is_read())
    }

    pub(super) fn control(&self) -> Result<&dyn ServerControl, Early> {
        self.control.as_deref().ok_or_else(|| not_checked(NO_CONTROL).into())
    }

    /// Returns the backend's remote stores, and options that use this thread's proxy, if it has one.
    pub(super) fn remote(&self) -> Result<(&'static dyn RemoteStores, BackendOptions), Early> {
        if cfg!(windows) {
            return Err(not_checked(super::owners::NO_COPY).into());
        }
        match self.backend.map(|backend| ((backend.location)(), (backend.options)())) {
            Some((StoreLocation::Remote(stores), options)) => Ok((stores, options)),
            Some((StoreLocation::Directory, _)) => {
                let expected = "store_location() is `Remote`, because the data is outside the directory";
                Err(self.law.why.violation(expected, "`Directory`").into())
            }
            _ => Err(not_checked("implement `Backend::store_location`, and use `backend_tests!`").into()),
        }
    }

    /// Whether errors must be those of the manual's table. Without `server_control`, any error is accepted.
    pub(super) fn is_strict(&self) -> bool {
        self.control.is_some()
    }

    /// Judges the result of a hook.
    pub(super) fn hook(&self, name: &str, result: Result<()>) -> Result<(), Early> {
        match result {
            Err(Error::Unsupported { .. }) => Err(not_checked(format!("implement `ServerControl::{name}`")).into()),
            result => Ok(self.law.why.ok(&format!("ServerControl::{name}()"), result)?),
        }
    }

    /// Crashes and restarts the server.
    pub(super) fn crash(&self) -> Result<(), Early> {
        let server = self.control()?;
        self.hook("kill", server.kill())?;
        self.hook("start", server.start())
    }

    /// Runs `work` between `set(true)` and `set(false)`, so that a failure leaves the server usable for the other laws.
    pub(super) fn during<T>(
        &self,
        name: &str,
        set: impl Fn(bool) -> Result<()>,
        work: impl FnOnce() -> Checked<T>,
    ) -> Result<T, Early> {
        self.hook(name, set(true))?;
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        self.hook(name, set(false))?;
        Ok(result.map_err(|panic| panicked(&*panic))??)
    }

    pub(super) fn io<T>(&self, doing: &str, result: std::io::Result<T>) -> Checked<T> {
        self.law.why.ok(doing, result.map_err(Error::from))
    }
}

pub(crate) fn no_builder() -> Error {
    Error::invalid(crate::crash::NO_DIRECTORY)
}
