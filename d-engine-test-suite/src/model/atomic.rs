//! Races a reader against one write that is too large to repeat.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use d_engine_core::Result;

use super::Checked;
use super::races::{WHY, blocking, detach};
use crate::suite::show::Show;

const PAUSE: Duration = Duration::from_micros(200);

/// An item that the write changes.
pub(crate) struct Change<K, V> {
    pub(crate) key: K,
    pub(crate) old: V,
    pub(crate) new: V,
}

/// Reads the first, middle and last change during `write`. Once one of them is visible, all must be.
pub(crate) async fn check<K: Show + Send + 'static, V: Show + PartialEq + Send + 'static>(
    changes: Vec<Change<K, V>>,
    read: impl Fn(&K) -> Result<V> + Send + 'static,
    write: impl Future<Output = Checked>,
) -> Checked {
    let picked = [0, changes.len() / 2, changes.len().saturating_sub(1)];
    let changes: Vec<_> = changes.into_iter().enumerate().filter(|(at, _)| picked.contains(at)).collect();
    let (writing, written) = mpsc::channel::<()>();
    let reader = detach(move || {
        let mut visible: Option<&K> = None;
        while visible.is_none() && written.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            for (_, Change { key, old, new }) in changes.iter().chain(changes.iter().rev()) {
                let found = WHY.ok("a read during a large write", read(key))?;
                if found == *new {
                    visible.get_or_insert(key);
                } else if let Some(other) = visible {
                    let what = format!("once a large write has changed {}, the item {}", other.show(), key.show());
                    WHY.equal(&what, &found, new)?;
                } else if found != *old {
                    WHY.equal(&format!("until a large write is visible, the item {}", key.show()), &found, old)?;
                }
            }
        }
        Ok(())
    });
    let result = write.await;
    drop(writing);
    result.and(blocking(move || reader.recv().expect("the thread always sends its result")).await)
}
