//! The node's snapshot store: a directory with one subdirectory per snapshot.
//!
//! A subdirectory's name determines its state. Each name is set by one rename, once the contents are durable:
//!
//! | name | what it is | after a crash |
//! |---|---|---|
//! | `building` | unfinished | removed |
//! | `receiving` | partly received | kept, so that the transfer can resume |
//! | `installing` | received, verified and marked for installation | startup resumes the installation |
//! | `INDEX-TERM` | a snapshot of this node's state; the newest ones are kept | kept |
//! | `replaced` | a snapshot that makes way for another one of the same entry | put back if that one is missing |
//! | `discarded`, `discarded_NAME` | being removed | removed |
//! | `damaged_INDEX_TIME` | a damaged snapshot that was set aside | ignored |
//!
//! Consensus decides what to install, send or purge, and when.

pub(crate) mod building;
pub(crate) mod check;
mod files;
mod local;
mod place;
pub(crate) mod progress;
mod receiving;
mod removal;
pub(crate) mod room;
pub(crate) mod volatile;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError, Weak};
use std::time::{Duration, Instant};

use d_engine_core::{Error, LogId, Membership, Result};
use tokio::sync::oneshot;

use files::DATA;
pub(crate) use files::Record;
pub(crate) use local::RESUME_PERIOD;
use place::Place;
use receiving::Receiving;

use super::sequence::Sequence;
use crate::util::fs::{entries, io_error};
use crate::util::sync::lock;

const BUILDING: &str = "building";
const RECEIVING: &str = "receiving";
const INSTALLING: &str = "installing";
/// The prefix of a directory that is being removed.
const DISCARDED: &str = "discarded";
const REPLACED: &str = "replaced";
/// The spare snapshot is removed if it is twice as large as the newest one, and larger by at least this many bytes.
const SHRUNK_BYTES_MIN: u64 = 16 << 20;
/// How long an offer waits for a write of an earlier transfer.
const OFFER_PATIENCE: Duration = Duration::from_secs(2);

pub(crate) struct SnapshotStore {
    dir: PathBuf,
    /// Of a node whose storage forgets everything: removed at the end.
    is_temporary: bool,
    kept_max: usize,
    // Poisoning is ignored: the data under these locks is consistent wherever their holders could panic.
    /// The apply thread and status requests read this, so it is never held while waiting for the disk.
    shelf: Mutex<Shelf>,
    /// Held while the directories and the shelf may disagree. It is taken after `receiving`, and before `shelf`.
    renaming: Mutex<()>,
    /// Beside the shelf, because a chunk is written under this lock.
    receiving: Mutex<Event>,
    /// The last index of the snapshot in `receiving`, or 0. It changes under that lock.
    partial_index: AtomicU64,
    /// The version of the state machine that new snapshots need.
    needed_version: AtomicU32,
    place: Place,
    budgets: room::Budgets,
    is_loading: AtomicBool,
    /// A new snapshot would cost less than a peer's replay of the entries after the newest one.
    pub(crate) is_stale: AtomicBool,
    demand: local::Demand,
    pub(crate) progress: progress::Progress,
}

/// A portable snapshot that stays readable until this is dropped.
pub(crate) struct Opened {
    pub(crate) record: Arc<Record>,
    sequence: Mutex<Sequence>,
    /// The files of a directory are opened one after another, so the store must keep them.
    _reader: Option<Arc<Reader>>,
}

impl Opened {
    /// Reads exactly `len` bytes. Blocks.
    pub(crate) fn read_at(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        lock(&self.sequence).read_at(offset, len)
    }
}

/// See [`SnapshotStore::begin_loading`].
pub(crate) struct Loading<'a>(&'a AtomicBool);

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A configuration and the index of its entry.
pub(crate) struct Configuration {
    pub(crate) index: u64,
    pub(crate) membership: Membership,
}

#[derive(Default)]
struct Shelf {
    /// Oldest first.
    kept: Vec<Arc<Record>>,
    /// Found damaged. They are set aside once another one is kept.
    damaged: Vec<Arc<Record>>,
    marked: Option<Marked>,
    /// Why the last build has failed.
    failure: Option<String>,
    /// The time of that failure, if it was a lack of room.
    lacked_room_at: Option<Instant>,
    /// The directories that have been [opened](Opened).
    readers: Vec<(LogId, Weak<Reader>)>,
}

/// Also keeps a temporary store from being removed.
struct Reader {
    _store: Arc<SnapshotStore>,
}

impl Shelf {
    fn is_being_read(&self, at: LogId) -> bool {
        self.readers.iter().any(|(read, reader)| *read == at && reader.strong_count() > 0)
    }

    /// Takes the `count` oldest snapshots off the shelf, except those that are being read.
    fn take_oldest(&mut self, count: usize) -> Vec<Arc<Record>> {
        let old: Vec<_> = self.kept.iter().take(count).filter(|it| !self.is_being_read(it.at())).cloned().collect();
        self.kept.retain(|record| !old.contains(record));
        old
    }
}

/// A received snapshot that is marked as being installed.
struct Marked {
    record: Arc<Record>,
    /// The state machine has it.
    is_installed: bool,
    /// The log is purged up to it.
    is_purged: bool,
    /// The sender waits for what becomes of it.
    receipt: Option<oneshot::Sender<bool>>,
}

#[derive(Default)]
struct Event {
    current: Option<Receiving>,
    /// The snapshot that an earlier run has partly received. Its files are read only if the transfer resumes.
    inherited: Option<Record>,
    turns: u64,
}

/// What becomes of a received snapshot: whether this node holds its state then. Without an answer it stays open.
pub(crate) type Receipt = oneshot::Receiver<bool>;

/// The pending response to the sender of a snapshot that has been installed.
pub(crate) struct Confirmation(Option<oneshot::Sender<bool>>);

impl Confirmation {
    pub(crate) fn send(self) {
        if let Some(receipt) = self.0 {
            // A sender that has gone asks again.
            let _ = receipt.send(true);
        }
    }
}

impl SnapshotStore {
    /// Reads what is in `dir`, which need not exist; unfinished builds are removed. Snapshots of another
    /// cluster than `cluster` (0: none yet) are left alone and do not count.
    ///
    /// # Errors
    /// The directory cannot be read, or the snapshot that was being installed is damaged.
    pub(crate) fn open(dir: &Path, kept_max: usize, cluster: u128) -> Result<Self> {
        let (mut shelf, place) = (Shelf::default(), Place::open(dir));
        let replaced = dir.join(REPLACED);
        match replaced.is_dir().then(|| Record::load(&replaced).map(|record| dir.join(name_of(record.at())))) {
            Some(Ok(named)) if !named.exists() => {
                place.rename(&replaced, &named).map_err(io_error("restoring", &named))?
            }
            // Its removal was interrupted.
            Some(Err(Error::Io { source, .. })) if source.kind() == std::io::ErrorKind::NotFound => {}
            Some(Err(error)) => return Err(error),
            Some(Ok(_)) | None => {}
        }
        let entries = match entries(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(io_error("listing", dir))?,
        };
        let mut inherited = None;
        for path in entries {
            match path.file_name().and_then(|name| name.to_str()) {
                Some(BUILDING | REPLACED) => place.remove(&path)?,
                Some(RECEIVING) => match Record::load(&path) {
                    Ok(record) if cluster != 0 && record.metadata.cluster == cluster => inherited = Some(record),
                    _ => place.remove(&path)?,
                },
                Some(name) if name.starts_with(DISCARDED) => place.remove(&path)?,
                Some(INSTALLING) => match Record::load(&path)? {
                    // Without a cluster, the start discards the snapshot.
                    record if cluster == 0 || record.metadata.cluster == cluster => {
                        shelf.marked = Some(Marked::new(Arc::new(record), None));
                    }
                    _ => tracing::warn!(path = %path.display(), "ignoring a snapshot from another cluster"),
                },
                Some(name) => shelf.kept.extend(load_named(&path, name, cluster)),
                None => {}
            }
        }
        shelf.kept.sort_by_key(|record| record.at().index);
        // Best effort, because another user may own the directory.
        #[cfg(unix)]
        let _ = d_engine_core::directory::make_private(dir);
        let store = Self::new(dir.to_path_buf(), false, kept_max, shelf, place);
        store.note_partial(inherited.as_ref());
        lock(&store.receiving).inherited = inherited;
        Ok(store)
    }

    /// An empty store that goes with the node.
    pub(crate) fn temporary(dir: PathBuf, kept_max: usize) -> Self {
        Self::new(dir.clone(), true, kept_max, Shelf::default(), Place::temporary(&dir))
    }

    fn new(dir: PathBuf, is_temporary: bool, kept_max: usize, shelf: Shelf, place: Place) -> Self {
        let records = shelf.kept.iter().chain(shelf.marked.as_ref().map(|marked| &marked.record));
        Self {
            needed_version: records.filter_map(|record| record.metadata.needed_version).max().unwrap_or(1).into(),
            dir,
            is_temporary,
            kept_max,
            shelf: Mutex::new(shelf),
            renaming: Mutex::default(),
            receiving: Mutex::default(),
            partial_index: AtomicU64::new(0),
            place,
            budgets: room::Budgets::default(),
            is_loading: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            demand: local::Demand::default(),
            progress: progress::Progress::default(),
        }
    }

    /// Fails if another directory has taken the path of this store or of the data directory. This may block.
    pub(crate) fn check_place(&self) -> std::io::Result<()> {
        self.place.check()
    }

    /// The version of the state machine that the stored snapshots need, or that has been [required](Self::require_version) since.
    pub(crate) fn needed_version(&self) -> u32 {
        self.needed_version.load(Ordering::Acquire)
    }

    /// Makes every later snapshot need at least this version of the state machine.
    pub(crate) fn require_version(&self, version: u32) {
        self.needed_version.fetch_max(version, Ordering::AcqRel);
    }

    /// The newest snapshot of this node's state.
    pub(crate) fn newest(&self) -> Option<Arc<Record>> {
        lock(&self.shelf).kept.last().cloned()
    }

    /// The last index in the newest snapshot, or 0.
    pub(crate) fn newest_index(&self) -> u64 {
        self.newest().map_or(0, |record| record.at().index)
    }

    /// Opens the newest snapshot if it is portable. Returns `None` also until a damaged one has been replaced, because a replica that
    /// got an older one would need another right after it.
    pub(crate) fn open_newest(self: &Arc<Self>) -> Result<Option<Opened>> {
        let renaming = lock(&self.renaming);
        let mut shelf = lock(&self.shelf);
        let portable = shelf.kept.last().filter(|record| record.is_portable() && shelf.damaged.is_empty());
        let Some(record) = portable.cloned() else { return Ok(None) };
        let dir = self.dir_of(record.at());
        if !record.metadata.is_directory {
            drop(shelf);
            let sequence = Mutex::new(self.place.with(&dir, |dir| record.sequence(dir))?);
            return Ok(Some(Opened { record, sequence, _reader: None }));
        }
        let reader = Arc::new(Reader { _store: Arc::clone(self) });
        shelf.readers.retain(|(_, reader)| reader.strong_count() > 0);
        shelf.readers.push((record.at(), Arc::downgrade(&reader)));
        drop((shelf, renaming));
        Ok(Some(Opened { sequence: Mutex::new(record.sequence(&dir)?), record, _reader: Some(reader) }))
    }

    /// Index of the entry that is the configuration of a snapshot; 0: not known.
    pub(crate) fn configured_at(&self, at: LogId) -> u64 {
        files::load_index(&self.dir_of(at))
    }

    /// The time since the newest snapshot was stored or, without one, since the data directory was labelled. Zero if it is unknown.
    pub(crate) fn age(&self) -> Duration {
        let label = || (!self.is_temporary).then(|| self.dir.with_file_name("ENGINE"));
        let path = self.newest().map(|record| self.dir_of(record.at()).join(DATA)).or_else(label);
        path.and_then(|path| fs::metadata(path).ok()?.modified().ok()?.elapsed().ok()).unwrap_or_default()
    }

    /// Removes all snapshots but the newest, once that has been verified. Blocks.
    fn remove_spares(&self) -> Result<()> {
        let kept = self.kept();
        let Some((newest, spares)) = kept.split_last() else { return Ok(()) };
        if spares.iter().all(|spare| lock(&self.shelf).is_being_read(spare.at())) {
            return Ok(());
        }
        self.check(newest, &mut ())?;
        let mut shelf = lock(&self.shelf);
        let count = shelf.kept.partition_point(|record| record.at().index < newest.at().index);
        let old = shelf.take_oldest(count);
        drop(shelf);
        self.remove_old(old);
        Ok(())
    }

    /// The newest snapshot and the path from which to install it, unless it is only a position.
    pub(crate) fn newest_path(&self) -> Option<(Arc<Record>, PathBuf)> {
        let record = self.newest().filter(|record| record.holds_state())?;
        let path = record.path_in(&self.dir_of(record.at()));
        Some((record, path))
    }

    fn dir_of(&self, at: LogId) -> PathBuf {
        self.dir.join(name_of(at))
    }

    /// Names a snapshot. Gives those that are not kept any more; they are removed without the lock, since that may take long.
    fn keep(&self, _renaming: &MutexGuard<'_, ()>, dir: &Path, record: Arc<Record>) -> Result<Vec<Arc<Record>>> {
        let named = self.dir_of(record.at());
        let damaged = lock(&self.shelf).damaged.clone();
        if damaged.iter().any(|damaged| damaged.at() == record.at()) {
            self.set_aside(record.at());
        }
        // The log may be purged up to this entry, so one of its snapshots must exist at all times.
        let (replaced, is_replacement) = (self.dir.join(REPLACED), named.exists());
        if is_replacement {
            self.remove_atomically(REPLACED)?;
            self.place.rename(&named, &replaced).map_err(io_error("replacing", &named))?;
        }
        if let Err(error) = self.place.rename(dir, &named) {
            // If this fails too, the next start does it.
            let _ = is_replacement.then(|| self.place.rename(&replaced, &named));
            return Err(io_error("naming", dir)(error));
        }
        self.place.sync()?;
        damaged.iter().filter(|other| other.at() != record.at()).for_each(|other| self.set_aside(other.at()));
        let mut shelf = lock(&self.shelf);
        shelf.damaged.clear();
        shelf.kept.retain(|other| other.at() != record.at());
        shelf.kept.push(record);
        shelf.kept.sort_by_key(|record| record.at().index);
        // An older local snapshot is no independent copy, and would keep the files alive that compactions have replaced.
        let has_local = shelf.kept.iter().any(|record| !record.is_portable());
        let kept_max = if has_local || self.keeps_no_copy() { 1 } else { self.kept_max.max(1) };
        let surplus = shelf.kept.len().saturating_sub(kept_max);
        let mut old = shelf.take_oldest(surplus);
        // A single spare must not keep deleted data on an idle node's disk. An operator who keeps more snapshots wants the old ones.
        if let [spare, newest] = &shelf.kept[..]
            && self.kept_max == 2
            && spare.metadata.size >= newest.metadata.size + newest.metadata.size.max(SHRUNK_BYTES_MIN)
        {
            old.extend(shelf.take_oldest(1));
        }
        Ok(old)
    }

    /// A sender offers a snapshot; gives the sender's turn and the place where it is to begin.
    ///
    /// # Errors
    /// Another one is being installed, or there is no place for it.
    pub(crate) fn begin_receiving(&self, record: Record) -> Result<(u64, u64)> {
        if let Some(at) = self.settle_marked().map(|marked| marked.at()) {
            return Err(Error::invalid(format!("another snapshot (at entry {at}) is still being installed")));
        }
        self.place.hold()?;
        let mut inbound = self.lock_for_offer()?;
        inbound.turns += 1;
        let turn = inbound.turns;
        let dir = self.dir.join(RECEIVING);
        if inbound.inherited.take().is_some_and(|inherited| inherited.is_same_file(&record)) {
            inbound.current = Receiving::resume(&self.place, dir.clone(), record.clone(), turn)
                .inspect_err(|error| tracing::info!(%error, "cannot resume the transfer of a snapshot; starting over"))
                .ok();
        }
        match &mut inbound.current {
            Some(current) if current.record.is_same_file(&record) => current.turn = turn,
            current => {
                // Its file is removed even if the new transfer is refused.
                *current = None;
                self.note_partial(Some(&record));
                *current = Some(Receiving::begin(&self.place, dir, record, turn)?);
            }
        }
        let written = inbound.current.as_ref().map_or(0, |current| current.written);
        Ok((turn, written))
    }

    /// Senders retry, so each offer that waited for a hung write would occupy another thread.
    fn lock_for_offer(&self) -> Result<MutexGuard<'_, Event>> {
        let since = Instant::now();
        while since.elapsed() < OFFER_PATIENCE {
            match self.receiving.try_lock() {
                Ok(inbound) => return Ok(inbound),
                Err(TryLockError::Poisoned(poisoned)) => return Ok(poisoned.into_inner()),
                Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(1)),
            }
        }
        Err(Error::invalid("an earlier transfer is still waiting for the receiver's disk"))
    }

    /// Takes a chunk of the snapshot that is received.
    pub(crate) fn receive(&self, turn: u64, offset: u64, chunk: &[u8]) -> Result<()> {
        let mut inbound = lock(&self.receiving);
        let Some(current) = &mut inbound.current else { return Err(Error::invalid("no snapshot is being received")) };
        let written = current.write(&self.place, turn, offset, chunk);
        if matches!(&written, Err(error) if !matches!(error, Error::Invalid { .. })) {
            // Part of the chunk may be in the file, and what a failed sync has lost no later one brings back: begin anew.
            // The part that has arrived may be what fills the disk. If it stays, the next transfer removes it.
            let _ = self.remove_partial(&mut inbound);
        }
        written
    }

    /// The last index of the snapshot that has partly arrived, if there is one. This does not block.
    pub(crate) fn partial_index(&self) -> Option<u64> {
        Some(self.partial_index.load(Ordering::Relaxed)).filter(|index| *index > 0)
    }

    fn note_partial(&self, record: Option<&Record>) {
        self.partial_index.store(record.map_or(0, |record| record.at().index), Ordering::Relaxed);
    }

    /// Removes what has arrived of the snapshot up to `index`, unless another one has taken its place.
    pub(crate) fn discard_partial(&self, index: u64) -> Result<()> {
        let mut inbound = lock(&self.receiving);
        if self.partial_index() == Some(index) { self.remove_partial(&mut inbound) } else { Ok(()) }
    }

    fn remove_partial(&self, inbound: &mut Event) -> Result<()> {
        inbound.current = None;
        inbound.inherited = None;
        self.place.remove(&self.dir.join(RECEIVING))?;
        self.note_partial(None);
        Ok(())
    }

    /// The last chunk has arrived: verifies the file and marks it as being installed, durably.
    pub(crate) fn mark_received(&self, turn: u64) -> Result<(Arc<Record>, Receipt)> {
        let mut inbound = lock(&self.receiving);
        let Some(current) = inbound.current.take_if(|current| current.turn == turn) else {
            return Err(Error::invalid("another sender has taken over the transfer of this snapshot"));
        };
        // After a failed fsync, the files must not be resumed. If they stay, the next transfer removes them.
        let record = Arc::new(current.verify(&self.place).inspect_err(|_| drop(self.remove_partial(&mut inbound)))?);
        let _renaming = lock(&self.renaming);
        if self.marked().is_some() {
            return Err(Error::invalid("another snapshot is being installed"));
        }
        // Left by a removal that failed; nothing stands for it any more.
        self.remove_atomically(INSTALLING)?;
        self.place
            .rename(&self.dir.join(RECEIVING), &self.dir.join(INSTALLING))
            .map_err(io_error("marking", &self.dir))?;
        self.note_partial(None);
        self.place.sync()?;
        let (receipt, outcome) = oneshot::channel();
        lock(&self.shelf).marked = Some(Marked::new(Arc::clone(&record), Some(receipt)));
        Ok((record, outcome))
    }

    /// The snapshot that is marked as being installed, and its file.
    pub(crate) fn marked(&self) -> Option<(Arc<Record>, PathBuf)> {
        let record = Arc::clone(&lock(&self.shelf).marked.as_ref()?.record);
        let path = record.path_in(&self.dir.join(INSTALLING));
        Some((record, path))
    }

    /// Removes a received snapshot. `has_state`: this node holds its state all the same.
    pub(crate) fn discard(&self, at: LogId, has_state: bool) {
        let _renaming = lock(&self.renaming);
        let Some(marked) = lock(&self.shelf).marked.take_if(|marked| marked.record.at() == at) else { return };
        if let Err(error) = self.remove_atomically(INSTALLING) {
            tracing::warn!(%error, "failed to remove a snapshot that is no longer needed");
        }
        if let Some(receipt) = marked.receipt {
            // A sender that has gone asks again.
            let _ = receipt.send(has_state);
        }
    }

    /// Until the guard is dropped, the state machine is loading the marked snapshot, and a read may block its thread.
    pub(crate) fn begin_loading(&self) -> Loading<'_> {
        self.is_loading.store(true, Ordering::Release);
        Loading(&self.is_loading)
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Acquire)
    }

    /// The state machine holds the marked snapshot, durably.
    pub(crate) fn installed(&self, at: LogId) -> Confirmation {
        let mut shelf = lock(&self.shelf);
        let marked = shelf.marked.as_mut().filter(|marked| marked.record.at() == at);
        Confirmation(marked.and_then(|marked| {
            marked.is_installed = true;
            marked.receipt.take()
        }))
    }

    /// The node has ended: senders that wait for the installation of a snapshot get no answer.
    pub(crate) fn forget_receipt(&self) {
        if let Some(marked) = &mut lock(&self.shelf).marked {
            marked.receipt = None;
        }
    }

    /// The log is purged up to `up_to`, durably: where that was an installation's last step but one, its mark goes.
    pub(crate) fn purged(&self, up_to: LogId) {
        if let Some(marked) = &mut lock(&self.shelf).marked {
            marked.is_purged |= marked.is_installed && marked.record.at().index <= up_to.index;
        }
        self.settle_marked();
    }

    /// Clears the mark if everything it stands for is done. Returns the snapshot that is still marked.
    fn settle_marked(&self) -> Option<Arc<Record>> {
        let finished = || {
            let shelf = lock(&self.shelf);
            shelf.marked.as_ref().filter(|it| it.is_installed && it.is_purged).map(|it| Arc::clone(&it.record))
        };
        // The log's thread calls this after every purge, so the lock is taken only to finish an installation.
        let renaming = finished().map(|_| lock(&self.renaming));
        if let Some((renaming, record)) = renaming.zip(finished()) {
            match self.keep(&renaming, &self.dir.join(INSTALLING), record) {
                Ok(old) => {
                    lock(&self.shelf).marked = None;
                    drop(renaming);
                    self.remove_old(old);
                    return None;
                }
                // The next start, or the next offer, does it again.
                Err(error) => {
                    tracing::warn!(%error, "failed to clear the installation marker of a snapshot; will retry")
                }
            }
        }
        self.marked().map(|(record, _)| record)
    }
}

impl Marked {
    fn new(record: Arc<Record>, receipt: Option<oneshot::Sender<bool>>) -> Self {
        Self { record, is_installed: false, is_purged: false, receipt }
    }
}

fn name_of(at: LogId) -> String {
    format!("{:020}-{}", at.index, at.term)
}

/// A kept snapshot; `None`, and a word about it, for what cannot be one of this node's.
fn load_named(path: &Path, name: &str, cluster: u128) -> Option<Arc<Record>> {
    name.split_once('-')?;
    match Record::load(path) {
        Ok(record) if cluster != 0 && record.metadata.cluster == cluster => Some(Arc::new(record)),
        Ok(record) => {
            let theirs = format!("{:032x}", record.metadata.cluster);
            tracing::warn!(path = %path.display(), cluster = theirs, "ignoring a snapshot from another cluster");
            None
        }
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "ignoring a corrupt snapshot; the scrub takes a new one if it is needed");
            None
        }
    }
}

impl Drop for SnapshotStore {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = files::remove(&self.dir)
        {
            tracing::warn!(%error, "failed to remove the temporary snapshots of an in-memory node");
        }
    }
}

#[cfg(test)]
mod tests;
