//! The typed view and context that queries and commands use.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::ops::{Bound, Deref, RangeBounds};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange};

use super::{App, Data, Key, Table, codec};

/// Read access to an application's tables at one point in time.
///
/// # Panics
/// The methods panic if a stored row does not match the table's types. That fails the request, and not the node.
pub struct View<'a>(Source<'a>);

enum Source<'a> {
    Query(&'a dyn Reads),
    Command(&'a mut dyn Writes),
}

impl<'a> View<'a> {
    pub(super) fn new(reads: &'a dyn Reads) -> Self {
        Self(Source::Query(reads))
    }

    /// Returns the value of a row.
    pub fn get<K: Key + Borrow<Q>, V: Data, Q: Key + ?Sized>(&self, table: Table<K, V>, key: &Q) -> Option<V> {
        let location = table.locate(key, true);
        self.reads().get(&location).map(|value| Table::<K, V>::value_at(&location, &value))
    }

    /// Returns the first `limit` rows with keys in the range, in ascending order.
    pub fn range<K: Key, V: Data>(&self, table: Table<K, V>, keys: impl RangeBounds<K>, limit: usize) -> Vec<(K, V)> {
        self.scan(table, span(table, &keys), Direction::Forward, limit)
    }

    /// Returns the last `limit` rows with keys in the range, in descending order.
    pub fn range_reversed<K: Key, V: Data>(
        &self,
        table: Table<K, V>,
        keys: impl RangeBounds<K>,
        limit: usize,
    ) -> Vec<(K, V)> {
        self.scan(table, span(table, &keys), Direction::Backward, limit)
    }

    /// In a table whose keys are pairs, returns the first `limit` rows whose key starts with `first`, in ascending order.
    pub fn prefix<F: Key + Borrow<Q>, S: Key, V: Data, Q: Key + ?Sized>(
        &self,
        table: Table<(F, S), V>,
        first: &Q,
        limit: usize,
    ) -> Vec<((F, S), V)> {
        let start = table.locate(first, false);
        let end = KeyRange::prefix_end(&start);
        self.scan(table, (start, end), Direction::Forward, limit)
    }

    /// Returns the cluster's active version of the application, which is at most [`App::VERSION`].
    ///
    /// Replicas replay old commands with new code, so any change of behaviour must depend on this value.
    pub fn version(&self) -> u32 {
        self.reads().version()
    }

    fn scan<K: Key, V: Data>(&self, table: Table<K, V>, span: Span, direction: Direction, limit: usize) -> Vec<(K, V)> {
        let (start, end) = span;
        if limit == 0 || end.as_ref().is_some_and(|end| *end <= start) {
            return Vec::new();
        }
        let rows = self.reads().range(&start, end.as_deref(), direction, limit);
        rows.iter()
            .map(|(location, value)| (table.key_at(location), Table::<K, V>::value_at(location, value)))
            .collect()
    }

    fn reads(&self) -> &dyn Reads {
        match &self.0 {
            Source::Query(reads) => *reads,
            Source::Command(writes) => &**writes,
        }
    }
}

/// An inclusive start and an exclusive end.
type Span = (Vec<u8>, Option<Vec<u8>>);

fn span<K: Key, V: Data>(table: Table<K, V>, keys: &impl RangeBounds<K>) -> Span {
    let after = |key: &K| [table.locate(key, true), vec![0]].concat();
    let start = match keys.start_bound() {
        Bound::Included(key) => table.locate(key, true),
        Bound::Excluded(key) => after(key),
        Bound::Unbounded => table.locate(&(), true),
    };
    let end = match keys.end_bound() {
        Bound::Included(key) => Some(after(key)),
        Bound::Excluded(key) => Some(table.locate(key, true)),
        Bound::Unbounded => KeyRange::prefix_end(&table.locate(&(), true)),
    };
    (start, end)
}

/// Everything that a command can read and change. It dereferences to a [`View`] that includes the command's own writes.
///
/// The changes become visible together, at one revision, if [`App::apply`] returns `Ok`.
pub struct Context<'a, A> {
    view: View<'a>,
    app: PhantomData<fn() -> A>,
}

impl<'a, A: App> Context<'a, A> {
    pub(super) fn new(writes: &'a mut dyn Writes) -> Self {
        Self { view: View(Source::Command(writes)), app: PhantomData }
    }

    /// Inserts or replaces a row.
    pub fn put<K: Key + Borrow<Q>, V: Data, Q: Key + ?Sized>(&mut self, table: Table<K, V>, key: &Q, value: &V) {
        self.writes().put(&table.locate(key, true), codec::encode(value));
    }

    /// Removes a row, and returns whether it existed.
    pub fn remove<K: Key + Borrow<Q>, V: Data, Q: Key + ?Sized>(&mut self, table: Table<K, V>, key: &Q) -> bool {
        self.writes().remove(&table.locate(key, true))
    }

    /// Publishes an event to [subscribers](super::Handle::subscribe). Events are numbered from 1, and the newest 10,000 are kept.
    pub fn emit(&mut self, event: A::Event) {
        self.writes().emit(codec::encode(&event));
    }

    /// Sets the timer `name` to apply `command` once, at or after `at`. It replaces any timer of that name.
    ///
    /// Timers survive restarts and changes of leader. The command's result is discarded, and a command that fails is not retried.
    ///
    /// If `command` is [newer](App::since) than the active version, the current command fails with
    /// [`AppError::TooNew`](super::AppError::TooNew).
    pub fn schedule(&mut self, name: &str, at: SystemTime, command: A::Command) {
        // Rounded up, so that the timer is never early.
        let at_ms = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().div_ceil(1_000_000);
        self.writes().schedule(name, u64::try_from(at_ms).unwrap_or(u64::MAX), codec::encode(&command));
    }

    /// Cancels a timer, and returns whether it was waiting.
    pub fn cancel(&mut self, name: &str) -> bool {
        self.writes().cancel(name)
    }

    /// Returns the leader's time when it accepted the command, in whole milliseconds. It is the same on every replica and never decreases.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.reads().now_ms())
    }

    /// Returns a pseudorandom number that is the same on every replica. It is not suitable for secrets.
    pub fn random(&mut self) -> u64 {
        self.writes().random()
    }

    fn writes(&mut self) -> &mut dyn Writes {
        match &mut self.view.0 {
            Source::Command(writes) => &mut **writes,
            Source::Query(_) => unreachable!("a context is only created for a command"),
        }
    }
}

impl<'a, A> Deref for Context<'a, A> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        &self.view
    }
}

/// The untyped reads of the state machine.
pub(super) trait Reads {
    fn get(&self, key: &[u8]) -> Option<Bytes>;
    fn range(&self, start: &[u8], end: Option<&[u8]>, direction: Direction, limit: usize) -> Vec<(Bytes, Bytes)>;
    fn version(&self) -> u32;
    fn now_ms(&self) -> u64;
}

/// The untyped writes of the state machine. The laws wrap them to see what each command does.
pub(super) trait Writes: Reads {
    fn put(&mut self, key: &[u8], value: Vec<u8>);
    fn remove(&mut self, key: &[u8]) -> bool;
    fn emit(&mut self, event: Vec<u8>);
    fn schedule(&mut self, name: &str, at_ms: u64, command: Vec<u8>);
    fn cancel(&mut self, name: &str) -> bool;
    fn random(&mut self) -> u64;
}
