//! Races every kind of read against every kind of write, and against every other read.
//!
//! The writer publishes the states that a call passes through before it makes the call. A read must match one of the states between
//! the last call that ended before the read, and the last call that began before the read ended.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use d_engine_core::sync::lock;
use d_engine_core::{Error, Result};
use fastrand::Rng;
use tokio::runtime::Handle;

use super::Checked;
use crate::suite::law::{Why, panicked};

pub(crate) const WHY: Why =
    Why("a node reads and scrubs its stores on other threads while it writes, purges and installs snapshots");
/// How long each kind of read is raced, once it has met every kind of write twice.
const TIME: Duration = Duration::from_millis(120);
const HANG: Duration = Duration::from_secs(120);
/// Reads are judged in bursts, so that a reader spends most of its time in the store.
const BURST: usize = 8;

/// A store with its model. The methods run on threads of their own, and may block.
pub(crate) trait Raced: Send + Sync + 'static {
    type State: Clone + Send + Sync;
    type Read;
    type Answer;
    /// The number of kinds of reads, and of calls in the writer's cycle.
    const READS: usize;
    const WRITES: usize;

    /// Makes one call of the cycle, after passing its description and the states that it leads through to `begin`.
    fn write(&self, kind: usize, state: &Self::State, random: &mut Rng, begin: Begin<'_, Self::State>) -> Result<()>;
    fn choose_read(&self, kind: usize, state: &Self::State, random: &mut Rng) -> Self::Read;
    fn read(&self, read: &Self::Read) -> Checked<Self::Answer>;
    fn judge(&self, read: &Self::Read, answer: Self::Answer, states: &[&Self::State]) -> Checked;
}

pub(crate) type Begin<'a, State> = &'a mut dyn FnMut(String, Vec<State>);

/// Returns the final state.
pub(crate) async fn check<R: Raced>(store: R, mut state: R::State) -> Checked<R::State> {
    let store = Arc::new(store);
    for kind in 0..R::READS {
        let race = Arc::new(Race {
            store: Arc::clone(&store),
            states: Mutex::new(vec![Arc::new((String::new(), state))]),
            begun: 0.into(),
            ended: 0.into(),
            bursts: 0.into(),
            is_over: false.into(),
        });
        state = blocking(move || race.run(kind)).await?;
    }
    Ok(state)
}

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Checked<T> + Send + 'static) -> Checked<T> {
    WHY.ok("running a thread", tokio::task::spawn_blocking(|| caught(work)).await.map_err(Error::backend))?
}

fn caught<T>(work: impl FnOnce() -> Checked<T>) -> Checked<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(panicked(&*panic)))
}

/// Waits for a call of the store, on a thread that may block.
pub(crate) fn wait<T>(call: impl Future<Output = T>) -> T {
    Handle::current().block_on(call)
}

/// Starts a thread that is abandoned if it hangs. Whatever `work` owns is dropped before its result arrives.
pub(crate) fn detach(work: impl FnOnce() -> Checked + Send + 'static) -> mpsc::Receiver<Checked> {
    let (runtime, (sender, result)) = (Handle::current(), mpsc::channel());
    std::thread::spawn(move || {
        let _runtime = runtime.enter();
        // The receiver is gone if it has reported a hang.
        let _ = sender.send(caught(work));
    });
    result
}

struct Race<R: Raced> {
    store: Arc<R>,
    /// Each state with the call that leads to it. `begun` and `ended` are positions in this list.
    states: Mutex<Vec<Reached<R::State>>>,
    begun: AtomicUsize,
    ended: AtomicUsize,
    bursts: AtomicUsize,
    is_over: AtomicBool,
}

type Reached<State> = Arc<(String, State)>;

impl<R: Raced> Race<R> {
    fn run(self: Arc<Self>, kind: usize) -> Checked<R::State> {
        let parts: [fn(&Self, usize) -> Checked; 3] =
            [|race, kind| race.read(Some(kind)), |race, _| race.read(None), Self::write];
        let threads = parts.map(|part| {
            let race = Arc::clone(&self);
            detach(move || {
                let result = caught(|| part(&race, kind));
                race.is_over.store(true, SeqCst);
                result
            })
        });
        let mut result = Ok(());
        for thread in threads {
            let Ok(ended) = thread.recv_timeout(HANG) else {
                self.is_over.store(true, SeqCst);
                return Err(WHY.violation("concurrent calls return", format!("a deadlock during {}", self.latest().0)));
            };
            result = result.and(ended);
        }
        result.map(|()| self.latest().1.clone())
    }

    fn latest(&self) -> Reached<R::State> {
        Arc::clone(&lock(&self.states)[self.begun.load(SeqCst)])
    }

    fn write(&self, seed: usize) -> Checked {
        let (mut random, started, mut cycles) = (Rng::with_seed(seed as u64), Instant::now(), 0);
        while (cycles < 2 || started.elapsed() < TIME) && !self.is_over.load(SeqCst) {
            for kind in 0..R::WRITES {
                let begin = &mut |call, states| self.begin(call, states);
                let written = self.store.write(kind, &self.latest().1, &mut random, begin);
                self.ended.store(self.begun.load(SeqCst), SeqCst);
                WHY.ok(&format!("during concurrent reads, {}", self.latest().0), written)?;
            }
            cycles += 1;
        }
        Ok(())
    }

    /// Waits for the reader, because threads that merely start together may run one after the other.
    fn begin(&self, call: String, new: Vec<R::State>) {
        let bursts = self.bursts.load(SeqCst);
        while self.bursts.load(SeqCst) == bursts && !self.is_over.load(SeqCst) {
            std::thread::sleep(Duration::from_micros(20));
        }
        let mut states = lock(&self.states);
        states.extend(new.into_iter().map(|state| Arc::new((call.clone(), state))));
        self.begun.store(states.len() - 1, SeqCst);
    }

    /// Repeats one kind of read, or all kinds in turn.
    fn read(&self, only: Option<usize>) -> Checked {
        let mut random = Rng::with_seed(only.is_some().into());
        for kind in (0..R::READS).cycle().take_while(|_| !self.is_over.load(SeqCst)) {
            let read = self.store.choose_read(only.unwrap_or(kind), &self.latest().1, &mut random);
            self.bursts.fetch_add(only.is_some().into(), SeqCst);
            let started = Instant::now();
            let burst = (0..BURST).take_while(|at| *at == 0 || started.elapsed() < Duration::from_millis(1));
            let timed = |_| (self.ended.load(SeqCst), self.store.read(&read), self.begun.load(SeqCst));
            for (first, answer, last) in burst.map(timed).collect::<Vec<_>>() {
                let window = lock(&self.states)[first..=last].to_vec();
                let states: Vec<_> = window.iter().map(|reached| &reached.1).collect();
                answer.and_then(|answer| self.store.judge(&read, answer, &states)).map_err(|violation| {
                    let mut calls: Vec<_> = window[1..].iter().map(|reached| reached.0.as_str()).collect();
                    calls.dedup();
                    match calls.is_empty() {
                        true => violation.with_note("during", format!("other reads, after {}", window[0].0)),
                        false => violation.with_note("during", calls.join("; ")),
                    }
                })?;
            }
            // Waking up interrupts the writer in the middle of a call, even on one CPU.
            std::thread::sleep(Duration::from_micros(random.u64(1..50)));
        }
        Ok(())
    }
}
