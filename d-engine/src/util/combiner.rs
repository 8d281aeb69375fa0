//! Flat combining: when several threads have work for the same state, one of them does it all.
//!
//! Waking a thread costs two system calls and two context switches, often more than the work itself. So a thread that
//! adds work does it inline, unless another thread holds the state. That thread checks for more work after releasing
//! it.

use std::sync::atomic::{Ordering, fence};
use std::sync::{Mutex, MutexGuard, TryLockError};

use crate::util::sync::lock;

/// State that any thread may work on, one at a time; `None` before it is there and after its end.
pub(crate) struct Combiner<T>(Mutex<Option<T>>);

impl<T> Combiner<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Waits for the state. For the one thread that does what the others leave.
    pub(crate) fn wait(&self) -> MutexGuard<'_, Option<T>> {
        lock(&self.0)
    }

    /// Takes up to `turns_max` turns on this thread, unless another thread has the state. `turn` works on it, and gives `None` to
    /// stop; `has_more` is asked after each turn, when others may have the state. Returns whether work may be left: then the
    /// caller wakes the thread that waits for the state.
    #[must_use]
    pub(crate) fn run<R>(
        &self,
        turns_max: usize,
        mut turn: impl FnMut(&mut Option<T>) -> Option<R>,
        mut has_more: impl FnMut(R) -> bool,
    ) -> bool {
        for _ in 0..turns_max {
            // One fence lies between adding work and trying for the state, one between giving it back and looking for work: at
            // least one of two threads sees what the other has done.
            fence(Ordering::SeqCst);
            let mut state = match self.0.try_lock() {
                Ok(state) => state,
                // That thread looks again.
                Err(TryLockError::WouldBlock) => return false,
                Err(TryLockError::Poisoned(state)) => state.into_inner(),
            };
            let Some(done) = turn(&mut state) else { return true };
            drop(state);
            fence(Ordering::SeqCst);
            if !has_more(done) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    #[test]
    fn no_work_is_left_behind_whichever_thread_does_it() {
        const PER_THREAD: usize = 20_000;
        let (combiner, queue) = (Combiner::new(), Mutex::new(VecDeque::new()));
        *combiner.wait() = Some(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..PER_THREAD {
                        lock(&queue).push_back(());
                        let take = |sum: &mut Option<usize>| {
                            *sum.as_mut()? += std::mem::take(&mut *lock(&queue)).len();
                            Some(())
                        };
                        assert!(!combiner.run(usize::MAX, take, |()| !lock(&queue).is_empty()));
                    }
                });
            }
        });
        assert_eq!(*combiner.wait(), Some(4 * PER_THREAD));
    }

    #[test]
    fn work_that_is_left_after_the_last_turn_is_reported() {
        let combiner = Combiner::new();
        assert!(combiner.run(1, |state: &mut Option<()>| state.take(), |()| false), "there is no state");
        *combiner.wait() = Some(());
        let mut turns = 0;
        assert!(combiner.run(
            3,
            |state| {
                turns += 1;
                *state
            },
            |()| true
        ));
        assert_eq!(turns, 3);
        assert!(!combiner.run(3, |state| *state, |()| false));
    }
}
