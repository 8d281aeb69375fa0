//! What a tick does when the store fails.

use std::sync::Arc;

use d_engine_core::{Direction, Entry, EntryKind, KeyRange, KvView, Result, StateMachine as _, WriteBatch};
use d_engine_mem::MemKvStore;
use d_engine_types::command::{KeySpan, KvDelete};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::*;
use crate::KvStateMachine;

#[tokio::test]
async fn a_failed_removal_is_logged_once_and_retried() {
    let is_down = Arc::new(AtomicBool::new(false));
    let store = Unreliable { store: MemKvStore::new(), is_down: Arc::clone(&is_down) };
    let machine = KvStateMachine::new(store).unwrap().with_direct_deletions_max(0).with_tick_budget(Duration::ZERO);
    let puts = (1..=5).map(|key| KvCommand::Put { key: vec![key].into(), value: "v".into() });
    let delete = KvCommand::DeleteRange(KvDelete::new(KeySpan::ALL, false));
    for (index, command) in (1..).zip(puts.chain([delete])) {
        machine.apply(vec![Entry::new(index, 1, EntryKind::Command, command.encode())]).await.unwrap();
    }
    let warnings = Arc::new(Warnings::default());
    let _logging = tracing::subscriber::set_default(Arc::clone(&warnings));
    let tick = || machine.leadership(false, Duration::ZERO);

    // The second outage is logged only if a retry has succeeded in between.
    for outage in 1..=2 {
        is_down.store(true, Ordering::Relaxed);
        (0..3).for_each(|_| tick());
        let logged = lock(&warnings.0).clone();
        assert!(logged.len() == outage && logged[outage - 1].contains("the cable is out"), "{logged:?}");
        is_down.store(false, Ordering::Relaxed);
        tick();
    }
}

struct Unreliable {
    store: MemKvStore,
    is_down: Arc<AtomicBool>,
}

impl KvStore for Unreliable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        KvStore::get(&self.store, key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        KvStore::scan(&self.store, range, limit, direction)
    }

    fn with_view(&self, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<bool> {
        self.store.with_view(f)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::backend("the cable is out"));
        }
        self.store.write(batch)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.store.replace_all(sorted)
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }
}

#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        lock(&self.0).push(format!("{event:?}"));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
