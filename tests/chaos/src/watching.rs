//! Watches of all keys. A watch must deliver each change once, in the order of revisions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use d_engine_net::{Client, ClientError, KvChange, Reason, Watch, Watched};
use d_engine_test_suite::history::Change;
use tokio::time::sleep;

use crate::load::{PREFIX, key_of, number};

/// The events that one watch delivered.
#[derive(Default)]
pub(crate) struct WatchLog {
    /// All changes up to this revision were delivered or have been compacted.
    pub(crate) revision: AtomicU64,
    state: Mutex<State>,
    /// How often the server had compacted changes that the watch had not delivered yet.
    pub(crate) compacted: AtomicU64,
}

#[derive(Default)]
struct State {
    changes: Vec<Change>,
    /// A revision whose changes are delivered in several events, until the last one.
    unfinished: Option<u64>,
    violations: Vec<String>,
}

impl WatchLog {
    pub(crate) fn take(&self) -> (Vec<Change>, Vec<String>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        (std::mem::take(&mut state.changes), std::mem::take(&mut state.violations))
    }

    fn accept(&self, revision: u64, changes: &[KvChange], more: bool) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.revision.load(Ordering::Acquire);
        // Every revision changes a watched key, so the watch must not skip one.
        if revision != before + 1 && !(before == 0 && state.changes.is_empty()) {
            state.violations.push(format!("a watch delivered revision {revision} after {before}"));
        }
        for change in changes {
            let value = match change {
                KvChange::Put { record, .. } => Some(number(&record.value)),
                _ => None,
            };
            let change = Change { revision, key: key_of(change.key()), value };
            if state.unfinished == Some(revision) && state.changes.contains(&change) {
                state.violations.push(format!("a watch delivered {change:?} twice"));
            }
            state.changes.push(change);
        }
        state.unfinished = more.then_some(revision);
        if !more {
            self.revision.store(revision, Ordering::Release);
        }
    }

    /// Continues after a compaction, which removed the changes before `first_revision`.
    fn skip_to(&self, first_revision: u64) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        // The rest of a revision that was delivered in part is lost: drop that part.
        if let Some(unfinished) = state.unfinished.take() {
            state.changes.retain(|change| change.revision != unfinished);
        }
        self.compacted.fetch_add(1, Ordering::Relaxed);
        self.revision.fetch_max(first_revision.saturating_sub(1), Ordering::AcqRel);
    }
}

/// Watches all keys until the future is dropped.
pub(crate) async fn watch(client: Client, log: Arc<WatchLog>) {
    loop {
        let since = log.revision.load(Ordering::Acquire) + 1;
        let opened = client.watch(Watch::prefix(PREFIX).since(since)).await;
        let mut watcher = match opened {
            Ok(watcher) => watcher,
            Err(error) => {
                pause_or_skip(&log, &error).await;
                continue;
            }
        };
        loop {
            match watcher.next().await {
                Ok(Watched::Changes { revision, changes, more }) => log.accept(revision, &changes, more),
                Ok(_) => {}
                Err(error @ ClientError::Rejected { .. }) => {
                    pause_or_skip(&log, &error).await;
                    break;
                }
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

async fn pause_or_skip(log: &WatchLog, error: &ClientError) {
    if let ClientError::Rejected { why: Reason::Compacted { first_revision } } = error {
        log.skip_to(*first_revision);
    }
    sleep(Duration::from_millis(50)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delete(key: &'static str) -> KvChange {
        KvChange::Delete { key: key.into(), prev: None }
    }

    #[test]
    fn a_repeated_and_a_missing_event_are_found() {
        let log = WatchLog::default();
        log.accept(1, &[delete("chaos/1")], false);
        log.accept(2, &[delete("chaos/1")], true);
        log.accept(2, &[delete("chaos/2")], false);
        assert_eq!(log.take().1, Vec::<String>::new());
        log.accept(2, &[delete("chaos/2")], false);
        assert!(log.take().1[0].contains("revision 2 after 2"));
        log.accept(4, &[delete("chaos/2")], false);
        assert!(log.take().1[0].contains("revision 4 after 2"));
        log.accept(5, &[delete("chaos/1")], true);
        log.accept(5, &[delete("chaos/1")], false);
        assert!(log.take().1[0].contains("twice"));
    }

    #[test]
    fn compacted_changes_are_no_violation() {
        let log = WatchLog::default();
        log.accept(1, &[delete("chaos/1")], false);
        log.accept(2, &[delete("chaos/1")], true);
        log.skip_to(9);
        log.accept(9, &[delete("chaos/1")], false);
        let (changes, violations) = log.take();
        assert_eq!((changes.iter().map(|c| c.revision).collect::<Vec<_>>(), violations), (vec![1, 9], vec![]));
    }
}
