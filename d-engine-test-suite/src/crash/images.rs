//! Crash images, from the builder's simulated disk if it has one, and otherwise from a trace of system calls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::Error;

use super::synced::between_calls;
use super::{CrashLaw, Setup};
use crate::crash::subject::{History, Style, Subject, expect_whole};
use crate::suite::law::{Early, Outcome, Violation, Why, held};

/// A simulated disk that tracks which writes were synced, for stores whose file I/O can be redirected.
///
/// The store uses it like a real disk. The suite cuts the power at chosen operations and opens the states that the crash could
/// leave. Any part of the unsynced data may be lost, and writes may be torn in the middle of a sector or page.
pub trait SimulatedDisk<Store: ?Sized>: Send + Sync {
    /// Opens the store on the disk's current contents.
    ///
    /// # Errors
    /// Returns the store's error.
    fn open(&self) -> Result<Arc<Store>, Error>;

    /// Schedules a power failure. The next `operations` operations succeed, the power fails during the following one, and all
    /// later operations fail.
    fn burn_after(&self, operations: u64);

    /// Returns whether the power has failed.
    fn is_dead(&self) -> bool;

    /// Returns a new disk in a state that a power failure at this moment could leave. `seed` selects one of the possible states.
    fn after_power_cut(&self, seed: u64) -> Box<dyn SimulatedDisk<Store>>;
}

const TIME: Duration = Duration::from_millis(1200);
const HISTORIES: u64 = 200;
const LIVES: u64 = 5;
const IMAGES: u64 = 4;

/// [`SimulatedDisk`] for the handles by which a [`Subject`] knows its store.
pub(crate) trait Opens<Store> {
    fn open(&self) -> Result<Store, Error>;
    fn burn_after(&self, operations: u64);
    fn is_dead(&self) -> bool;
    fn after_power_cut(&self, seed: u64) -> Box<dyn Opens<Store>>;
}

impl<Store: ?Sized + 'static> Opens<Arc<Store>> for Box<dyn SimulatedDisk<Store>> {
    fn open(&self) -> Result<Arc<Store>, Error> {
        (**self).open()
    }

    fn burn_after(&self, operations: u64) {
        (**self).burn_after(operations);
    }

    fn is_dead(&self) -> bool {
        (**self).is_dead()
    }

    fn after_power_cut(&self, seed: u64) -> Box<dyn Opens<Arc<Store>>> {
        Box::new((**self).after_power_cut(seed))
    }
}

/// Every image of a crash opens in a state after some prefix of the calls, with all that was flushed.
pub(crate) async fn images<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::new(law).await?;
    let started = Instant::now();
    for seed in 0..HISTORIES {
        let Some(disk) = setup.subject.simulated_disk() else { return between_calls(&setup).await };
        if started.elapsed() > TIME {
            break;
        }
        one_history(&setup.subject, why, seed, disk).await?;
    }
    held()
}

async fn one_history<S: Subject>(
    subject: &S,
    why: Why,
    seed: u64,
    mut disk: Box<dyn Opens<S::Store>>,
) -> Result<(), Violation> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut possible = vec![subject.empty()];
    for life in 0..LIVES {
        let most = [6, 40, 200][random.usize(..3)];
        disk.burn_after(random.u64(1..most));
        if let Ok(store) = disk.open() {
            let shown = look(subject, why, &store, &possible, seed).await;
            if disk.is_dead() && shown.as_ref().is_ok_and(Option::is_none) {
                // The power went while it was read.
            } else if let Some(shown) = shown? {
                let durable = subject.writes_are_durable(&store);
                let mut history = History::new(subject, shown, random.u64(..), durable);
                write_until_dark(subject, &store, &mut history).await;
                possible = history.possible;
            }
        } else {
            let dead = disk.is_dead();
            why.holds(
                "the store opens on a working disk",
                dead,
                format!("opening the store failed (seed {seed}, run {life})"),
            )?;
        }
        for _ in 0..IMAGES {
            look_at_image(subject, why, &*disk.after_power_cut(random.u64(..)), &possible, seed).await?;
        }
        disk = disk.after_power_cut(random.u64(..));
    }
    Ok(())
}

async fn write_until_dark<S: Subject>(subject: &S, store: &S::Store, history: &mut History<'_, S>) {
    for _ in 0..80 {
        let (call, durable) = history.step(Style::Mixed);
        if subject.run(store, call).await.is_err() {
            return;
        }
        if durable {
            history.settle();
        }
    }
}

async fn look_at_image<S: Subject>(
    subject: &S,
    why: Why,
    image: &dyn Opens<S::Store>,
    possible: &[S::State],
    seed: u64,
) -> Result<(), Violation> {
    let store = why.ok(&format!("opening a crash image (seed {seed})"), image.open())?;
    match look(subject, why, &store, possible, seed).await? {
        Some(shown) => expect_whole(subject, store, shown, possible, why, &format!("in a crash image (seed {seed})"))
            .await
            .map(drop),
        None => Err(why.violation(format!("a crash image (seed {seed}) is readable"), "a read failed")),
    }
}

/// What an open store shows; `None` if reading fails.
async fn look<S: Subject>(
    subject: &S,
    why: Why,
    store: &S::Store,
    possible: &[S::State],
    seed: u64,
) -> Result<Option<S::State>, Violation> {
    let Ok(shown) = subject.read(store).await else { return Ok(None) };
    if let Some(state) = possible.iter().find(|state| **state == shown) {
        return Ok(Some(state.clone()));
    }
    let describe = |state: Option<&S::State>| state.map_or_else(String::new, |state| subject.describe(state));
    let expected = format!(
        "a crash image (seed {seed}) contains all flushed writes and no partial writes (any state from [{}] to [{}])",
        describe(possible.first()),
        describe(possible.last())
    );
    Err(why.violation(expected, subject.describe(&shown)))
}
