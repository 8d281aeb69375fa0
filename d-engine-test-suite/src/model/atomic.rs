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
        let mut read_all = || -> Checked<bool> {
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
            Ok(visible.is_some())
        };
        while written.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            if read_all()? {
                // The change may have appeared only at the last read.
                return read_all().map(drop);
            }
        }
        Ok(())
    });
    let result = write.await;
    drop(writing);
    result.and(blocking(move || reader.recv().expect("the thread always sends its result")).await)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn half_a_write_is_found_at_whichever_read_it_appears() {
        for appears_at in 0..12 {
            let changes = (0..3_u64).map(|key| Change { key, old: 0_u64, new: 1 }).collect();
            let (reading, has_stopped) = mpsc::channel::<()>();
            let reads = Cell::new(0);
            let read = move |key: &u64| {
                let _held_until_the_reader_stops = &reading;
                let has_appeared = reads.replace(reads.get() + 1) >= appears_at;
                Ok(u64::from(has_appeared && *key == 0))
            };
            let write = blocking(move || {
                has_stopped.recv().unwrap_err();
                Ok(())
            });
            let found = check(changes, read, write).await.err().map(|violation| violation.to_string());
            assert!(found.is_some_and(|text| text.contains("once a large write")), "at read {appears_at}");
        }
    }
}
