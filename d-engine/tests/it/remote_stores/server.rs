//! A backend whose every fallible method can be slow, hang or fail, as if its stores were on a server.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, ThreadId};
use std::time::Duration;

use d_engine::NodeConfig;
use d_engine::config::Engine;
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine_core::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Slow(Duration),
    /// Until [`Server::heal`].
    Hang,
    /// The same, but the log keeps working.
    HangData,
    Unavailable,
    /// The call takes effect, and its response is lost.
    Unconfirmed,
    /// The store must be reopened.
    Broken,
}

pub(super) struct Server {
    name: String,
    has_views: bool,
    /// The only worker of the test's runtime.
    worker: ThreadId,
    state: Mutex<State>,
    healed: Condvar,
}

#[derive(Default)]
pub(super) struct State {
    plan: Option<(Fault, fastrand::Rng)>,
    /// For each method, the number of calls until its fault.
    countdowns: BTreeMap<&'static str, i32>,
    pub(super) faulted: BTreeSet<&'static str>,
    /// Methods that were called on the runtime's worker, or outside the runtime.
    pub(super) misplaced: BTreeSet<&'static str>,
    pub(super) hanging: usize,
    /// The number of scans after which a snapshot hangs.
    pub(super) snapshot_scans: Option<usize>,
}

static SERVERS: Mutex<Vec<Arc<Server>>> = Mutex::new(Vec::new());

impl Server {
    pub(super) fn new(has_views: bool) -> Arc<Self> {
        let (mut servers, (state, healed)) = (SERVERS.lock().unwrap(), Default::default());
        let server = Arc::new(Self {
            name: servers.len().to_string(),
            has_views,
            worker: thread::current().id(),
            state,
            healed,
        });
        servers.push(Arc::clone(&server));
        server
    }

    pub(super) fn configure(&self, mut config: NodeConfig) -> NodeConfig {
        config.storage.engine = Some(Engine::register::<Remote>());
        config.storage.options.set("server", &self.name);
        config
    }

    /// Makes every call hang, or gives each method one other fault. That is at its next call the first time, and later at a random one.
    pub(super) fn inject(&self, fault: Fault, seed: u64) {
        let mut state = self.state();
        state.plan = Some((fault, fastrand::Rng::with_seed(seed)));
        state.countdowns.clear();
    }

    pub(super) fn heal(&self) {
        self.state().plan = None;
        self.healed.notify_all();
    }

    pub(super) fn allow_snapshot_scans(&self, scans: Option<usize>) {
        self.state().snapshot_scans = scans;
        self.healed.notify_all();
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns an error, or what follows the call.
    fn enter(&self, method: &'static str) -> Result<Result<()>> {
        let mut state = self.state();
        if thread::current().id() == self.worker || tokio::runtime::Handle::try_current().is_err() {
            state.misplaced.insert(method);
            return Ok(Ok(()));
        }
        state.hanging += 1;
        let is_snapshot_scan = method == "kv.scan" && thread::current().name() == Some("kv-snapshot");
        let is_data = method.starts_with("kv.") || method.starts_with("view.");
        let hangs = |state: &mut State| {
            matches!(state.plan, Some((Fault::Hang, _)))
                || is_data && matches!(state.plan, Some((Fault::HangData, _)))
                || is_snapshot_scan && state.snapshot_scans == Some(0)
        };
        // The limit lets a failed test end.
        state = self.healed.wait_timeout_while(state, Duration::from_secs(60), hangs).unwrap().0;
        state.hanging -= 1;
        state.snapshot_scans = state.snapshot_scans.map(|scans| scans.saturating_sub(is_snapshot_scan.into()));
        let State { plan: Some((fault, random)), countdowns, faulted, .. } = &mut *state else { return Ok(Ok(())) };
        let (fault, calls) = (*fault, if faulted.contains(method) { random.i32(1..12) } else { 1 });
        let countdown = countdowns.entry(method).or_insert(calls);
        *countdown -= 1;
        if *countdown != 0 {
            return Ok(Ok(()));
        }
        faulted.insert(method);
        drop(state);
        match fault {
            Fault::Slow(time) => thread::sleep(time),
            Fault::Hang | Fault::HangData => {}
            // The file log rejects a repeated append.
            Fault::Unconfirmed if method != "log.persist_entries" => {
                return Ok(Err(Error::unavailable(method, "no response")));
            }
            Fault::Unavailable | Fault::Unconfirmed => return Err(Error::unavailable(method, "connection refused")),
            Fault::Broken => return Err(Error::backend(format!("{method}: connection closed"))),
        }
        Ok(Ok(()))
    }
}

struct Remote;

/// A store, and its server.
struct On<S>(S, Arc<Server>);

fn connect(options: &BackendOptions, method: &'static str) -> Result<Arc<Server>> {
    let server = Arc::clone(&SERVERS.lock().unwrap()[options.parse::<usize>("server")?.unwrap()]);
    server.enter(method)?.map(|()| server)
}

impl Backend for Remote {
    const NAME: &'static str = "remote";
    const OPTIONS: &'static [BackendOption] = &[BackendOption::new("server", "")];

    type Log = On<FileStorageEngine>;
    type Data = On<FileKvStore>;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        Ok(On(FileStorageEngine::open(dir)?, connect(options, "open_log")?))
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data> {
        let server = connect(options, "open_data")?;
        if dir.join("damage").exists() {
            return Err(Error::corrupt("the table is damaged"));
        }
        Ok(On(FileKvStore::open(dir)?, server))
    }
}

impl StorageEngine for On<FileStorageEngine> {
    type LogStore = On<Arc<dyn LogStore>>;
    type MetaStore = On<Arc<dyn MetaStore>>;

    fn log_store(&self) -> Arc<Self::LogStore> {
        Arc::new(On(self.0.log_store(), Arc::clone(&self.1)))
    }

    fn meta_store(&self) -> Arc<Self::MetaStore> {
        Arc::new(On(self.0.meta_store(), Arc::clone(&self.1)))
    }
}

/// Implements a trait with its plain methods, its async methods, and further items.
macro_rules! faulty {
    (
        $name:ident on $inner:ty as $prefix:literal
        { $($plain:ident($($argument:ident: $type:ty),*) -> $result:ty;)* }
        { $($awaited:ident($($async_argument:ident: $async_type:ty),*) -> $async_result:ty;)* }
        $($item:item)*
    ) => {
        #[async_trait]
        impl $name for On<$inner> {
            $(fn $plain(&self, $($argument: $type),*) -> Result<$result> {
                self.1.enter(concat!($prefix, stringify!($plain)))?.and(self.0.$plain($($argument),*))
            })*
            $(async fn $awaited(&self, $($async_argument: $async_type),*) -> Result<$async_result> {
                self.1.enter(concat!($prefix, stringify!($awaited)))?.and(self.0.$awaited($($async_argument),*).await)
            })*
            $($item)*
        }
    };
}

faulty! { LogStore on Arc<dyn LogStore> as "log." {} {
        persist_entries(entries: Vec<Entry>) -> ();
        entry(index: u64) -> Option<Entry>;
        get_entries(range: RangeInclusive<u64>) -> Vec<Entry>;
        purge(up_to: LogId) -> ();
        truncate(from: u64) -> ();
        flush() -> ();
        reset() -> ();
        replace_from(from: u64, entries: Vec<Entry>) -> ();
        read_limited(range: RangeInclusive<u64>, bytes: usize) -> Vec<Entry>;
        summary() -> LogSummary;
        scrub(scrubber: &mut dyn Scrubber) -> ();
        clear_doubt() -> ();
    }
    fn last_index(&self) -> u64 {
        self.0.last_index()
    }
    fn purged(&self) -> LogId {
        self.0.purged()
    }
}

faulty! { MetaStore on Arc<dyn MetaStore> as "meta." {
    save_hard_state(state: &HardState) -> ();
    load_hard_state() -> Option<HardState>;
    flush() -> ();
    scrub(scrubber: &mut dyn Scrubber) -> ();
} {} }

faulty! { KvStore on FileKvStore as "kv." {
        get(key: &[u8]) -> Option<Bytes>;
        get_many(keys: &[Bytes]) -> Vec<Option<Bytes>>;
        scan(range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<(Bytes, Bytes)>;
        write(batch: WriteBatch) -> ();
        replace_all(sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> ();
        flush() -> ();
        reclaim_space(live_bytes: u64, is_cancelled: &dyn Fn() -> bool) -> ();
        scrub(scrubber: &mut dyn Scrubber) -> ();
    } {}
    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        if !self.1.has_views {
            return Ok(false);
        }
        self.1.enter("kv.with_view")?.and(self.0.with_view(&mut |view| f(&On(view, Arc::clone(&self.1)))))
    }
}

faulty! { KvView on &dyn KvView as "view." {
    get(key: &[u8]) -> Option<Bytes>;
    scan(range: KeyRange<'_>, limit: usize, direction: Direction) -> Vec<(Bytes, Bytes)>;
} {} }
