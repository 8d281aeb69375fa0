//! A store in a temporary directory, used the way a node uses it. Every call is checked for a hang, a wrong result and leaked data.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use d_engine_core::{Error, Result, Severity};
use tempfile::TempDir;

use super::rig::Rig;
use super::store::{DataRead, Method, PRIVATE, State, Store};
use crate::crash::files::copy_dir;
use crate::crash::process::SILENCE_MAX;
use crate::model::Checked;
use crate::model::races::{detach, wait};
use crate::suite::law::{Violation, Why};

const RETRY_PAUSE: Duration = Duration::from_millis(20);
const CALL_MAX: Duration = Duration::from_secs(90);

pub(super) struct Handle<'a> {
    rig: &'a Rig<'a>,
    store: Option<Store>,
    dir: TempDir,
    /// The result of the calls that have succeeded.
    pub(super) state: State,
    /// The situation, with which each violation starts.
    pub(super) when: String,
    /// How long calls are retried.
    pub(super) patience: Duration,
    /// Whether the next open is read-only, which requires a backend.
    pub(super) is_read_only: bool,
}

/// The kind of error that a situation requires.
#[derive(Clone, Copy)]
pub(super) struct Kind(&'static str, fn(&Error) -> bool);

impl Kind {
    pub(super) const ANY: Self = Self("an error", |_| true);
    pub(super) const BACKEND: Self = Self("`Error::backend`", |error| matches!(error, Error::Backend(_)));
    pub(super) const CORRUPT: Self = Self("`Error::corrupt`", |error| matches!(error, Error::Corrupt { .. }));
    pub(super) const INVALID: Self = Self("`Error::invalid`", |error| matches!(error, Error::Invalid { .. }));
    pub(super) const LOCKED: Self = Self("`Error::Locked`", |error| matches!(error, Error::Locked { .. }));
    pub(super) const NO_SPACE: Self = Self("`Error::NoSpace`", |error| matches!(error, Error::NoSpace { .. }));
    pub(super) const UNAVAILABLE: Self = Self("`Error::unavailable`", Error::is_unavailable);
    /// A lock may still belong to the store's own lost session.
    pub(super) const OF_THE_SERVER: Self = Self("`Error::unavailable` or `Error::backend`", |error| {
        error.is_unavailable() || matches!(error, Error::Backend(_) | Error::Locked { .. })
    });
}

impl<'a> Handle<'a> {
    /// Creates a directory, without opening its store.
    pub(super) fn unopened(rig: &'a Rig<'a>) -> Checked<Self> {
        let dir = rig.io("creating a temporary directory", TempDir::new())?;
        Ok(Self {
            rig,
            store: None,
            dir,
            state: State::default(),
            when: "in a new store".into(),
            patience: SILENCE_MAX,
            is_read_only: false,
        })
    }

    /// Opens a new store, and gives it durable contents.
    pub(super) fn filled(rig: &'a Rig<'a>) -> Checked<Self> {
        let mut handle = Self::unopened(rig)?;
        handle.open()?;
        handle.change()?;
        Ok(handle)
    }

    /// Fills one store for each method, because a failure that one method has noticed would hide that another does not.
    pub(super) fn for_each(
        rig: &'a Rig<'a>,
        methods: impl IntoIterator<Item = Method>,
    ) -> Checked<Vec<(Method, Self)>> {
        methods.into_iter().map(|method| Ok((method, Self::filled(rig)?))).collect()
    }

    /// Copies the directory, without opening the copy.
    pub(super) fn copy(&self) -> Checked<Self> {
        let mut copy = Self::unopened(self.rig)?;
        self.rig.io("copying the directory", copy_dir(self.dir(), copy.dir()))?;
        copy.state = self.state.clone();
        // The copy's writes must differ from those of the original.
        copy.state.writes += 100;
        copy.when = "in a copy of an open store's directory".into();
        Ok(copy)
    }

    /// Opens a copy of the directory read-only.
    pub(super) fn reader(&self) -> Checked<Self> {
        let mut reader = self.copy()?;
        reader.is_read_only = true;
        reader.when = "in a copy of the directory that is opened read-only".into();
        reader.open()?;
        Ok(reader)
    }

    /// Returns the directory that a backend receives.
    pub(super) fn store_dir(&self) -> PathBuf {
        self.dir().join(crate::directory::STORE)
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn store(&self) -> &Store {
        self.store.as_ref().expect("the law has opened the store")
    }

    pub(super) fn close(&mut self) {
        self.store = None;
    }

    /// Closes the store, and tries once to open it.
    pub(super) fn try_open(&mut self) -> Checked<Result<()>> {
        self.close();
        let opened = match self.rig.backend.filter(|_| self.is_read_only) {
            Some(backend) => (backend.open)(&self.store_dir(), &(backend.options)().read_only()),
            None => wait(self.rig.opener.open_in(self.dir())),
        };
        let opened = opened.map(|store| self.store = Some(store));
        self.without_data("opening the store", opened)
    }

    /// Like [`try_open`](Self::try_open), but waits for the server and for the lock of an earlier handle.
    pub(super) fn open_patiently(&mut self) -> Checked<Result<()>> {
        self.repeat(Self::try_open, |error| is_retryable(error) || matches!(error, Error::Locked { .. }))
    }

    pub(super) fn open(&mut self) -> Checked {
        let opened = self.open_patiently()?;
        self.expect_ok("opening the store", opened)
    }

    /// Reopens the store, which must have every successful write.
    pub(super) fn reopen(&mut self) -> Checked {
        self.reopen_as(vec![self.state.clone()])
    }

    /// Reopens the store, which must hold one of the `possible` states.
    pub(super) fn reopen_as(&mut self, possible: Vec<State>) -> Checked {
        self.open()?;
        'states: for state in possible.into_iter().rev() {
            self.state = state;
            for read in self.rig.reads() {
                let result = self.repeat(|handle| handle.guarded(read), is_retryable)?;
                if !self.expect_ok(&read.name(), result)? {
                    continue 'states;
                }
            }
            return Ok(());
        }
        Err(self
            .violation("the reopened store has every durable write, and no partial or refused one", "other contents"))
    }

    /// Durably changes what each read returns.
    pub(super) fn change(&mut self) -> Checked {
        let rig = self.rig;
        rig.writes()
            .filter(|method| matches!(method, Method::Write | Method::SaveVote))
            .try_for_each(|write| self.must(write))
    }

    /// Checks that every read succeeds.
    pub(super) fn read_all(&mut self) -> Checked {
        let rig = self.rig;
        rig.reads().try_for_each(|read| self.must(read))
    }

    /// Checks that every read returns the right data or an error, and returns the errors.
    pub(super) fn try_reads(&mut self) -> Checked<Vec<Error>> {
        let rig = self.rig;
        rig.reads().filter_map(|read| self.attempt(read).map(Result::err).transpose()).collect()
    }

    /// Checks that a store that has failed refuses further calls.
    pub(super) fn expect_failed(&mut self) -> Checked {
        let mut methods = vec![Method::Write];
        // A log may still serve reads from its cache.
        if self.rig.is_strict() && matches!(self.store(), Store::Data(_)) {
            methods.extend([Method::Flush, Method::Data(DataRead::Scan)]);
        }
        for method in methods {
            let result = self.commit(method)?;
            let doing = format!("{} on a store that has failed and was not reopened", method.name());
            self.expect_error(&doing, result, Kind::ANY)?;
        }
        Ok(())
    }

    pub(super) fn must(&mut self, method: Method) -> Checked {
        let result = self.commit(method)?;
        self.expect_ok(&method.name(), result)
    }

    /// Makes a call and any flush that it needs, with retries.
    pub(super) fn commit(&mut self, method: Method) -> Checked<Result<()>> {
        match self.retry(method)? {
            Ok(()) if method.needs_flush() => self.retry(Method::Flush),
            result => Ok(result),
        }
    }

    /// Makes a call and any flush that it needs, once. Returns the one that has failed.
    pub(super) fn first_failure(&mut self, method: Method) -> Checked<Option<(Method, Error)>> {
        match self.attempt(method)? {
            Ok(()) if method.needs_flush() => self.first_failure(Method::Flush),
            result => Ok(result.err().map(|error| (method, error))),
        }
    }

    pub(super) fn retry(&mut self, method: Method) -> Checked<Result<()>> {
        self.repeat(|handle| handle.attempt(method), is_retryable)
    }

    /// Makes a call once. A read that succeeds must return the right data.
    pub(super) fn attempt(&mut self, method: Method) -> Checked<Result<()>> {
        match self.guarded(method)? {
            Ok(true) => self.state = self.outcomes(method).pop().expect("a call has an outcome"),
            Ok(false) => {
                let expected = format!("{} returns what this handle has written, or an error", method.name());
                return Err(self.violation(&expected, "it returned other contents"));
            }
            Err(error) => return Ok(Err(error)),
        }
        Ok(Ok(()))
    }

    pub(super) fn outcomes(&self, method: Method) -> Vec<State> {
        self.store().outcomes(method, &self.state)
    }

    fn repeat<T>(
        &mut self,
        call: impl Fn(&mut Self) -> Checked<Result<T>>,
        is_passing: fn(&Error) -> bool,
    ) -> Checked<Result<T>> {
        let started = Instant::now();
        loop {
            match call(self)? {
                Err(error) if is_passing(&error) && started.elapsed() < self.patience => {
                    std::thread::sleep(RETRY_PAUSE)
                }
                result => return Ok(result),
            }
        }
    }

    fn guarded(&self, method: Method) -> Checked<Result<bool>> {
        let store = self.store().clone();
        let state = self.state.clone();
        let (sender, result) = mpsc::channel();
        let finished = detach(move || {
            // The receiver is gone if it has reported a hang.
            let _ = sender.send(wait(store.call(method, &state)));
            Ok(())
        });
        let hang = |_| self.violation(&format!("{} returns", method.name()), &format!("it blocked for {CALL_MAX:?}"));
        finished.recv_timeout(CALL_MAX).map_err(hang)??;
        self.without_data(&method.name(), result.recv().expect("the thread has sent its result"))
    }

    /// Checks that an error does not quote stored data as text, in hexadecimal or as a list of bytes.
    fn without_data<T>(&self, doing: &str, result: Result<T>) -> Checked<Result<T>> {
        let Err(error) = &result else { return Ok(result) };
        let why = Why("clients receive the errors of a store, whichever keys they are allowed to read");
        let start = &PRIVATE.as_bytes()[..8];
        let list = |show: fn(&u8) -> String| start.iter().map(show).collect::<String>();
        let forms = [list(|byte| char::from(*byte).into()), list(|byte| format!("{byte:02x}")), list(u8::to_string)];
        let text = error.to_string().to_lowercase().replace([' ', ','], "");
        let expected = format!("{}, the error of {doing} quotes no key or value", self.when);
        why.holds(&expected, !forms.iter().any(|form| text.contains(form)), format!("the error \"{error}\""))?;
        Ok(result)
    }

    pub(super) fn expect_ok<T>(&self, doing: &str, result: Result<T>) -> Checked<T> {
        self.rig.law.why.ok(&format!("{}, {doing}", self.when), result)
    }

    pub(super) fn expect_error(&self, doing: &str, result: Result<()>, kind: Kind) -> Checked {
        let Kind(name, is_accepted) = if self.rig.is_strict() { kind } else { Kind::ANY };
        self.rig.law.why.refused(&format!("{}, {doing}", self.when), result, name, is_accepted)
    }

    pub(super) fn violation(&self, expected: &str, found: &str) -> Violation {
        self.rig.law.why.violation(format!("{}, {expected}", self.when), found)
    }
}

pub(super) fn is_retryable(error: &Error) -> bool {
    error.severity() == Severity::Retryable
}
