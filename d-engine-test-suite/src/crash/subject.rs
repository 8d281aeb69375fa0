//! The store under test as the crash laws see it, and the random histories that they write into it.
//!
//! One rule holds for the log, the hard state, a key-value store and a state machine: after a crash the store is in the state
//! after some prefix of its calls. The laws are written once, over [`Subject`].

use std::path::Path;

use d_engine_core::{Error, StoreLimits};

use crate::crash::Opens;
use crate::suite::law::{Violation, Why};
use crate::suite::show::Show;

/// A store as the crash laws see it: calls, and the state that they lead to.
pub(crate) trait Subject: Sized {
    /// An open store.
    type Store;
    /// One call.
    type Call: Show + Clone;
    /// Everything that the store holds.
    type State: Clone + PartialEq;

    /// The name in the jobs of child processes.
    const NAME: &'static str;
    /// The suite whose laws are asked of it.
    const SUITE: &'static str;

    /// The same kind of store in another directory; `None` if the builder cannot be brought there.
    fn at(&self, dir: &Path) -> Option<Self>;

    /// Calls of [`Style::Bulk`] that fill several files of a store that begins new ones.
    const BULK: u64 = 0;

    /// Calls of [`Style::Tour`] in one cycle.
    const TOUR: u64;

    /// Whether a store that has lost a file may be as new: a state machine is built again from the log or a snapshot.
    const MAY_BEGIN_ANEW: bool = false;

    /// Describes the call that [`Self::overlapping`] returns.
    const OVERLAPPING: &'static str;

    /// Opens it.
    async fn open(&self) -> Result<Self::Store, Error>;

    /// Whether the builder says of all its stores that a restart forgets everything.
    fn is_known_to_be_volatile(&self) -> bool {
        false
    }

    /// Whether a restart forgets everything.
    fn is_volatile(&self, store: &Self::Store) -> bool;

    /// Whether what was flushed survives a loss of power.
    fn survives_power_loss(&self, store: &Self::Store) -> bool;

    /// Whether a node relies on this store as its only copy of the state.
    fn has_durable_state(&self, _store: &Self::Store) -> bool {
        false
    }

    /// Whether calls need no flush to be durable.
    fn writes_are_durable(&self, _store: &Self::Store) -> bool {
        false
    }

    /// A new, empty disk that can lose power, where the builder has one.
    fn simulated_disk(&self) -> Option<Box<dyn Opens<Self::Store>>>;

    /// Crashes and restarts the server that holds the data.
    fn crash_server(&self) -> Result<(), Error>;

    /// Cuts the power of the server that holds the data, and restarts it.
    fn cut_server_power(&self) -> Result<(), Error>;

    /// The sizes that the store accepts.
    fn limits(&self, _store: &Self::Store) -> StoreLimits {
        StoreLimits::FULL
    }

    /// Whether damage to the end is never taken for a torn write.
    fn tells_torn_tail_from_damage(&self) -> bool;

    /// Whether a full disk is refused with `NoSpace` and costs nothing.
    fn refuses_cleanly_when_full(&self) -> bool;

    /// Calls that are legal in a state and must fail after another has failed, until the store is reopened.
    fn refused_after(&self, failed: &Self::Call, state: &Self::State, random: &mut fastrand::Rng) -> Vec<Self::Call>;

    /// The state of a new store.
    fn empty(&self) -> Self::State;

    /// Reads everything, by every way that could disagree.
    async fn read(&self, store: &Self::Store) -> Result<Self::State, Unreadable>;

    /// Tries each way of reading a damaged store that held `state`, and names one that neither fails nor returns the right data.
    async fn read_that_hides_damage(&self, _store: &Self::Store, _state: &Self::State) -> Option<&'static str> {
        None
    }

    /// Closes a store that [`read`](Self::read) cannot tell from the `candidates`, and compares whatever the model does not predict.
    /// Returns the candidate that it matches, if any could be compared, or else describes the difference.
    async fn confirm(
        &self,
        _store: Self::Store,
        _candidates: &[&Self::State],
        _files: Files,
    ) -> Result<Option<Self::State>, String> {
        Ok(None)
    }

    /// Names an effect of a successful call, which has led to `state`, that the store does not show.
    fn missing_effect(&self, _store: &Self::Store, _call: &Self::Call, _state: &Self::State) -> Option<String> {
        None
    }

    /// A call that is legal in a state; `number` makes its content unlike that of every other call.
    fn call(&self, state: &Self::State, style: Style, random: &mut fastrand::Rng, number: u64) -> Self::Call;

    /// The largest write that is legal in a state, unless all writes have the same size.
    fn largest(&self, state: &Self::State, limits: StoreLimits) -> Option<Self::Call>;

    /// A call that a node makes on another thread during a write.
    fn overlapping(&self, store: &Self::Store) -> Overlapping;

    /// The call that makes durable what was written.
    fn flush(&self) -> Self::Call;

    /// Whether everything up to this call is durable once it has returned.
    fn is_durable(&self, call: &Self::Call) -> bool;

    /// Whether readers see all of a call's effects or none.
    fn is_atomic(&self, _call: &Self::Call) -> bool {
        true
    }

    /// The states that a call leads through; the last one is where it ends.
    fn effects(&self, state: &Self::State, call: &Self::Call) -> Vec<Self::State>;

    /// Makes the call.
    async fn run(&self, store: &Self::Store, call: Self::Call) -> Result<(), Error>;

    /// A state in words, other for every other state.
    fn describe(&self, state: &Self::State) -> String;
}

pub(crate) type Overlapping = Box<dyn FnOnce() -> Result<(), Error> + Send>;

/// The condition of a store's files.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Files {
    Intact,
    /// Any call may fail, and the store is not used again.
    Damaged,
}

/// Closes an intact store that has `shown` one of the `possible` states, and checks the rest of it. Returns the model's version of
/// that state, which knows its history.
pub(crate) async fn expect_whole<S: Subject>(
    subject: &S,
    store: S::Store,
    shown: S::State,
    possible: &[S::State],
    why: Why,
    when: &str,
) -> Result<S::State, Violation> {
    let candidates = Vec::from_iter(possible.iter().filter(|state| **state == shown));
    match subject.confirm(store, &candidates, Files::Intact).await {
        Ok(confirmed) => Ok(confirmed.unwrap_or(shown)),
        Err(found) => {
            Err(why.violation(format!("{when}, every part of the store is at [{}]", subject.describe(&shown)), found))
        }
    }
}

/// What every subject over a [`BuilderIn`](crate::crash::redirect::BuilderIn) gets from the builder.
macro_rules! from_builder {
    () => {
        fn at(&self, dir: &std::path::Path) -> Option<Self> {
            self.0.at(dir, B::at(dir)).map(Self)
        }

        fn simulated_disk(&self) -> Option<Box<dyn crate::crash::Opens<Self::Store>>> {
            Some(Box::new(self.0.simulated_disk()?))
        }

        fn crash_server(&self) -> Result<(), d_engine_core::Error> {
            match self.0.server_control() {
                Some(server) => server.kill().and_then(|()| server.start()),
                None => Err(d_engine_core::Error::unsupported("controlling the server")),
            }
        }

        fn cut_server_power(&self) -> Result<(), d_engine_core::Error> {
            self.0
                .server_control()
                .ok_or_else(|| d_engine_core::Error::unsupported("controlling the server"))?
                .cut_power()
        }

        fn refuses_cleanly_when_full(&self) -> bool {
            self.0.refuses_cleanly_when_full()
        }
    };
}
pub(crate) use from_builder;

/// Why a state could not be read.
#[derive(Debug)]
pub(crate) enum Unreadable {
    /// A read failed, which is right for damaged data.
    Refused(Error),
    /// Two ways of reading disagree, which is never right.
    Inconsistent(String),
}

impl From<Error> for Unreadable {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl Unreadable {
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Refused(error) => format!("reading the store fails with \"{error}\""),
            Self::Inconsistent(what) => what.clone(),
        }
    }
}

/// Which calls a history makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// All kinds, with flushes.
    Mixed,
    /// Each method that writes in turn, with a flush after those that need one.
    Tour,
    /// Writes that are small and not flushed.
    Unflushed,
    /// One flush.
    Flush,
    /// Writes of tens of kilobytes that only add.
    Growing,
    /// Writes of printable text that only add, each large for its store.
    Bulk,
    /// For a state machine, the installation of a snapshot over another state. Otherwise like `Mixed`.
    Install,
    /// For a state machine, a write and a flush while a view is open. Otherwise like `Mixed`.
    UnderView,
}

impl Style {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Mixed => "mixed",
            Self::Tour => "tour",
            Self::Unflushed => "unflushed",
            Self::Flush => "flush",
            Self::Growing => "growing",
            Self::Bulk => "bulk",
            Self::Install => "install",
            Self::UnderView => "under_view",
        }
    }

    pub(crate) fn of(name: &str) -> Option<Self> {
        [
            Self::Mixed,
            Self::Tour,
            Self::Unflushed,
            Self::Flush,
            Self::Growing,
            Self::Bulk,
            Self::Install,
            Self::UnderView,
        ]
        .into_iter()
        .find(|style| style.name() == name)
    }
}

/// The calls that follow from a state and a seed. Writer and judge make the same ones.
pub(crate) struct History<'a, S: Subject> {
    subject: &'a S,
    random: fastrand::Rng,
    durable_writes: bool,
    /// How many calls were made.
    pub(crate) calls: u64,
    /// The state after them.
    pub(crate) state: S::State,
    /// The states that a crash may leave: since the last call that made everything durable.
    pub(crate) possible: Vec<S::State>,
}

impl<S: Subject> Clone for History<'_, S> {
    fn clone(&self) -> Self {
        let (random, state, possible) = (self.random.clone(), self.state.clone(), self.possible.clone());
        Self { subject: self.subject, random, durable_writes: self.durable_writes, calls: self.calls, state, possible }
    }
}

impl<'a, S: Subject> History<'a, S> {
    pub(crate) fn new(subject: &'a S, state: S::State, seed: u64, durable_writes: bool) -> Self {
        let possible = vec![state.clone()];
        Self { subject, random: fastrand::Rng::with_seed(seed), durable_writes, calls: 0, state, possible }
    }

    /// Makes the next call in the model; says what it is and whether everything is durable once it has returned.
    pub(crate) fn step(&mut self, style: Style) -> (S::Call, bool) {
        self.calls += 1;
        let call = match style {
            Style::Flush => self.subject.flush(),
            style => self.subject.call(&self.state, style, &mut self.random, self.calls),
        };
        let effects = self.subject.effects(&self.state, &call);
        if let Some(last) = effects.last() {
            self.state = last.clone();
        }
        self.possible.extend(effects);
        let durable = self.durable_writes || self.subject.is_durable(&call);
        (call, durable)
    }

    /// The present state is durable: no other is possible any more.
    pub(crate) fn settle(&mut self) {
        self.possible = vec![self.state.clone()];
    }

    /// Makes calls until `calls` were made, the last of which is known to be durable.
    pub(crate) fn settle_at(&mut self, calls: u64) {
        while self.calls < calls {
            self.step(Style::Mixed);
        }
        self.settle();
    }

    /// A crash may come at any time before the process has reported its next durable call.
    pub(crate) fn settle_anywhere(&mut self) {
        while !self.step(Style::Mixed).1 {}
    }
}
