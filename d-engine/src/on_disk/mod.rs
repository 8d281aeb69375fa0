//! Turns a database with transactions into a state machine.

mod directory;
mod generation;
mod handle;
#[cfg(feature = "test-suite")]
mod laws;
mod records;
mod shared;
mod tree;
mod view;

use std::any::Any;
use std::cell::Cell;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use d_engine_api::command_in;
use d_engine_core::{
    ApplyResult, Bytes, CommandInfo, DigestView, Entry, Error, LogId, OnDiskState, Result, Scrubber, SnapshotChecksum,
    SnapshotMetadata, SnapshotView, StateMachine, async_trait,
};

use crate::ids::{BeforeStamps, Table, check_key};
use crate::util::sync::lock;
use directory::{Directory, Place};
use generation::Generation;
use handle::Attachment;
pub use handle::OnDiskHandle;
#[cfg(feature = "test-suite")]
pub use laws::{OnDiskBuilder, OnDiskLaws};
use records::{InTransaction, write_stamp};
use shared::{Cluster, Shared};
use tree::Tree;
use view::{DATABASE, Frozen, create_database_dir, len_of, rows, unless_cancelled};

/// The [`StateMachine`] of an [`OnDiskState`]. Pass `OnDisk::<S>::open`, or the [opener of a handle](OnDiskHandle::opener), to
/// [`NodeBuilder::open_state_machine`](crate::NodeBuilder::open_state_machine).
///
/// It applies each chunk in one transaction together with the ID of its last entry, writes snapshots, installs them atomically, and
/// computes the digest. The state is [durable](StateMachine::has_durable_state), so the node keeps no second copy of it.
/// It has no watches or [timed commands](StateMachine::due).
///
/// It applies a [retried](crate::state_machine#retries) command once. The IDs and their responses are stored in the same transaction.
///
/// # An existing database
///
/// A database that you put into the directory has no marker. A node refuses it until it has been adopted, which leaves its files in
/// place. An installed snapshot moves them, and any other files next to them, into the subdirectory `d-engine.adopted`, where they
/// stay until you delete them.
pub struct OnDisk<S: OnDiskState> {
    /// Dropped first, because it waits for the queries that use the other fields.
    attachment: Option<Attachment<S>>,
    shared: Arc<Shared<S>>,
    directory: Arc<Directory>,
    /// Held during whatever changes the database, or needs it to stay unchanged.
    writing: Mutex<()>,
}

impl<S: OnDiskState> OnDisk<S> {
    /// Opens the database in `dir`, or creates one.
    ///
    /// # Errors
    /// If the directory is in use or cannot be written, or the database is damaged.
    pub fn open(dir: &Path) -> Result<Self> {
        Self::open_with(dir, &S::Options::default())
    }

    /// Like [`open`](Self::open), with other than the default [options](OnDiskState::Options).
    ///
    /// # Errors
    /// Same as `open`.
    pub fn open_with(dir: &Path, options: &S::Options) -> Result<Self> {
        let directory = Directory::lock(dir)?;
        let recorded = directory.cluster()?;
        let shared = Arc::new(Shared::new(Generation::<S>::open_current(&directory, options)?, recorded));
        Ok(Self { attachment: None, shared, directory: Arc::new(directory), writing: Mutex::default() })
    }

    /// Calls `query` with a view of the current state. Once a node owns the state machine, use an [`OnDiskHandle`].
    ///
    /// # Errors
    /// Those of `query` and of the database.
    pub fn read_local<T>(&self, query: impl FnOnce(&S::View) -> Result<T>) -> Result<T> {
        query(&self.freeze()?.view)
    }

    /// Returns a view of the current state. Until it is dropped, it keeps its database open and the directory locked, even if a snapshot
    /// replaces that database.
    ///
    /// # Errors
    /// Those of the database.
    pub fn view_local(&self) -> Result<impl Deref<Target = S::View> + Send + use<S>> {
        self.freeze()
    }

    fn current(&self) -> Arc<Generation<S>> {
        self.shared.current()
    }

    fn freeze(&self) -> Result<Frozen<S>> {
        Frozen::of(self.current())
    }

    /// Returns the last applied entry, or refuses a database that no log accounts for.
    fn adopted(&self) -> Result<LogId> {
        self.current().applied().ok_or_else(|| {
            Error::invalid(format!(
                "{} holds a database that is not replicated yet, and other members would never get its rows. To found a cluster \
                 on it, adopt it with the `adopt` command or `d_engine::recovery::adopt`. To join a cluster, move it away",
                self.directory.path.display()
            ))
        })
    }

    fn decode(command: &[u8]) -> Result<(S::Command<'_>, CommandInfo)> {
        let command = S::decode(command)?;
        let info = S::describe(&command);
        if info.version > S::MACHINE_VERSION {
            return Err(Error::unsupported(format!(
                "the command needs version {} of {}, but this member runs version {}",
                info.version,
                S::MACHINE_NAME,
                S::MACHINE_VERSION
            )));
        }
        Ok((command, check_key(info)?))
    }

    /// Skipping a committed command would make this replica differ from those that can decode it. `None`: the entry opens a session.
    fn decode_committed(entry: &Entry) -> Result<Option<(S::Command<'_>, CommandInfo)>> {
        command_in(&entry.data).and_then(|command| command.map(Self::decode).transpose()).map_err(|error| {
            let why = match error {
                Error::Unsupported { what: why } | Error::Invalid { why } => why,
                other => other.to_string(),
            };
            Error::unsupported(format!("the command in entry {}: {why}; upgrade this member", entry.index))
        })
    }

    /// Runs `body` in a transaction that also moves the marker to `applied`. The caller holds `writing`.
    fn commit(&self, applied: LogId, body: impl FnOnce(&mut S::Transaction<'_>) -> Result<()>) -> Result<()> {
        let generation = self.current();
        let mut is_complete = false;
        self.shared.check_failure()?;
        let mut written = generation.state.write(|transaction| {
            body(transaction)?;
            S::write_marker(transaction, applied)?;
            is_complete = true;
            Ok(())
        });
        if written.is_ok() && !is_complete {
            written =
                Err(Error::backend("OnDiskState::write succeeded although its body has failed or was not called"));
        }
        if let Err(error @ (Error::Io { .. } | Error::Backend(_))) = &written {
            self.shared.poison(error);
        }
        written.map(|()| generation.set_applied(applied))
    }

    /// Records the cluster that the node has named. The caller holds `writing`.
    fn record_cluster(&self) -> Result<()> {
        let Cluster { recorded, named } = *lock(&self.shared.cluster);
        if let Some(cluster) = named.filter(|_| named != recorded) {
            self.directory.record_cluster(cluster)?;
            lock(&self.shared.cluster).recorded = named;
        }
        Ok(())
    }

    /// Stamps the database with the cluster that the node has named. The caller holds `writing`.
    fn stamp(&self) -> Result<()> {
        let generation = self.current();
        let unstamped = self.shared.named_cluster().filter(|named| *lock(&generation.stamped) != Some(*named));
        let (Some(cluster), Some(applied)) = (unstamped, generation.applied()) else { return Ok(()) };
        let found = generation.read_stamp()?;
        if found != Some(cluster) {
            self.commit(applied, |transaction| write_stamp::<S>(transaction, cluster))?;
        }
        if self.directory.stamp_of(generation.place)? != Some(cluster) {
            // A crash must not bring back another cluster's stamp once the directory vouches for this one.
            if found.is_some() {
                self.flush_database(&generation)?;
            }
            self.directory.record_stamp(generation.place, cluster)?;
        }
        *lock(&generation.stamped) = Some(cluster);
        Ok(())
    }

    fn flush_database(&self, generation: &Generation<S>) -> Result<()> {
        self.shared.check_failure()?;
        let Err(error) = generation.state.flush() else { return Ok(()) };
        if S::FLUSH_SURVIVES_FULL_DISK && matches!(error, Error::NoSpace { .. }) {
            return Err(error);
        }
        self.shared.poison(&error);
        // The node would retry after other kinds, and a second fsync can succeed although data was lost.
        let is_fatal = matches!(error, Error::Io { .. } | Error::Corrupt { .. } | Error::Backend(_));
        Err(if is_fatal { error } else { Error::backend(format!("the flush has failed: {error}")) })
    }

    /// Switches to the database that `add` makes the current one on disk.
    fn replace(&self, add: impl FnOnce(&Generation<S>) -> Result<Place>) -> Result<()> {
        let _writing = lock(&self.writing);
        self.adopted()?;
        self.shared.check_failure()?;
        self.record_cluster()?;
        let old = self.current();
        let place = add(&old)?;
        let opened = Generation::<S>::open(&self.directory, place, &old.options);
        let new = opened.and_then(|new| new.make_durable(&self.directory).map(|()| new)).map_err(|error| {
            // The next start would discard the old database, and other errors would claim that it is still in effect.
            let error = Error::backend(format!("cannot open the database that was just installed: {error}"));
            self.shared.poison(&error);
            error
        })?;
        // A repair may install an older state.
        if let Some(attachment) = &self.attachment {
            attachment.remember_applied();
        }
        *lock(&self.shared.current) = Arc::new(new);
        old.remove_when_closed(&self.directory);
        // An error would claim that the old database is still in effect.
        if let Err(error) = self.stamp() {
            tracing::warn!(%error, "cannot record the cluster in the new database; the next command tries again");
        }
        Ok(())
    }
}

#[async_trait]
impl<S: OnDiskState> StateMachine for OnDisk<S> {
    fn machine_name(&self) -> Option<&str> {
        Some(S::MACHINE_NAME)
    }

    fn machine_version(&self) -> u32 {
        S::MACHINE_VERSION
    }

    fn start(&self) -> Result<()> {
        self.shared.is_running.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn stop(&self) -> Result<()> {
        self.shared.is_running.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn is_running(&self) -> bool {
        self.shared.is_running()
    }

    fn check_command(&self, command: &[u8]) -> Result<()> {
        S::check_command(command)
    }

    fn describe_command(&self, command: &[u8]) -> Result<CommandInfo> {
        Ok(Self::decode(command)?.1)
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        if !chunk.is_sorted_by(|one, next| one.index < next.index) {
            return Err(Error::invalid("the indexes of a chunk must increase"));
        }
        let _writing = lock(&self.writing);
        let applied = self.adopted()?;
        let (skipped, new) = chunk.split_at(chunk.partition_point(|entry| entry.index <= applied.index));
        let mut results: Vec<_> = skipped.iter().map(|entry| ApplyResult::new(entry.index, Bytes::new())).collect();
        let Some(last) = new.last() else { return Ok(results) };
        let commands = new.iter().map(Self::decode_committed).collect::<Result<Vec<_>>>()?;
        self.record_cluster()?;
        self.stamp()?;
        self.commit(last.id(), |transaction| {
            let mut records = InTransaction::<S>(transaction);
            let mut table = Table::new(BeforeStamps::BoundsKeysInBytes);
            for (entry, decoded) in new.iter().zip(commands) {
                let (command, info) = decoded.unzip();
                let response = table.apply(&mut records, &entry.data, info.as_ref(), |records| {
                    let applied = command.map_or(Ok(Bytes::new()), |command| S::apply(records.0, command));
                    applied.map_err(|error| in_entry(entry.index, error))
                })?;
                results.push(ApplyResult::new(entry.index, response));
            }
            table.save(&mut records)
        })?;
        Ok(results)
    }

    fn last_applied(&self) -> LogId {
        lock(&self.shared.current).applied().unwrap_or_default()
    }

    fn read_at(&self, query: Bytes) -> Result<(Bytes, LogId)> {
        let frozen = self.freeze()?;
        Ok((S::query(&frozen.view, &query)?, frozen.applied))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.read_local(|view| S::get(view, key))
    }

    fn len(&self) -> usize {
        let count = || {
            self.read_local(S::count).inspect_err(|error| tracing::warn!(%error, "cannot count the database's items"))
        };
        // This method cannot return an error, and one failed read must not make the database look empty.
        count().or_else(|_| count()).map_or(0, |count| count as usize)
    }

    fn has_durable_state(&self) -> bool {
        true
    }

    fn flush(&self) -> Result<()> {
        let generation = self.current();
        if generation.applied().is_none() {
            return Ok(());
        }
        self.flush_database(&generation)?;
        // A write that is failing right now may have received the error of this fsync.
        let _writing = lock(&self.writing);
        self.shared.check_failure()
    }

    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>> {
        if S::COPY_IS_CHECKPOINT { Ok(None) } else { Ok(Some(Box::new(self.freeze()?))) }
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        let writing = S::COPY_IS_CHECKPOINT.then(|| lock(&self.writing));
        self.adopted()?;
        let frozen = self.freeze()?;
        if frozen.applied != last_included {
            return Err(Error::invalid(format!("the state is at entry {}, not {last_included}", frozen.applied)));
        }
        if !S::COPY_IS_CHECKPOINT {
            return frozen.write_snapshot(&dir, &|| false);
        }
        // A checkpoint may flush the live database. Commands wait for it, so the node fsyncs its files afterwards.
        self.shared.check_failure()?;
        let database = create_database_dir(&dir)?;
        let copied = self.current().state.copy(&frozen.view, &database, &|| Ok(()));
        copied.inspect_err(|error| self.shared.poison_unless_clean(error))?;
        drop(writing);
        let checkpoint = Tree::list(&database)?;
        frozen.verify_checkpoint(&checkpoint, &dir)?;
        Ok(checkpoint.checksum())
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let database = path.join(DATABASE);
        if path.is_file() || !database.try_exists()? {
            return Err(Error::corrupt(format!("the snapshot {} has no directory `{DATABASE}`", path.display())));
        }
        let snapshot = Tree::list(&database)?;
        if snapshot.checksum() != metadata.checksum {
            return Err(Error::corrupt(format!("{}: checksum mismatch", database.display())));
        }
        let at = metadata.last_included;
        let read = |view: &S::View| {
            if self.shared.node.accepts_unread_snapshots() {
                return Ok(());
            }
            rows::<S>(view, &mut |_| Ok(())).map_err(|error| match error {
                // That kind would stop the node, whose own database has not failed.
                Error::Backend(why) => Error::invalid(format!("cannot read the snapshot's database: {why}")),
                other => other,
            })
        };
        self.replace(|old| Generation::<S>::install(&self.directory, old.place, &snapshot, at, &old.options, read))
    }

    async fn reset(&self) -> Result<()> {
        self.replace(|old| Generation::<S>::create(&self.directory, Some(old.place), &old.options))
    }

    fn begin_digest(&self) -> Result<Option<Box<dyn DigestView>>> {
        Ok(Some(Box::new(self.freeze()?)))
    }

    fn scrub(&self, scrubber: &mut dyn Scrubber) -> Result<()> {
        self.freeze()?.rows(&mut |row| scrubber.pace(len_of(row)))
    }

    fn reclaim_space(&self, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.shared.check_failure()?;
        let was_cancelled = Cell::new(false);
        let check_cancelled =
            || unless_cancelled(is_cancelled, "reclaiming space").inspect_err(|_| was_cancelled.set(true));
        let reclaimed = self.current().state.reclaim_space(&check_cancelled);
        match reclaimed {
            Err(Error::Backend(_)) if was_cancelled.get() => Ok(()),
            result => result.inspect_err(|error| self.shared.poison_unless_clean(error)),
        }
    }

    fn node_link(&self) -> Option<&dyn Any> {
        Some(&self.shared.node)
    }

    fn recorded_cluster(&self) -> Result<Option<u128>> {
        // A database without commands is the same in every cluster.
        let has_commands = self.adopted()?.index > 0;
        let recorded = lock(&self.shared.cluster).recorded.filter(|_| has_commands);
        let generation = self.current();
        if recorded.is_some() && self.directory.stamp_of(generation.place)? == recorded {
            return Ok(generation.read_stamp()?.or(recorded));
        }
        Ok(recorded)
    }

    fn set_cluster(&self, cluster: u128) {
        lock(&self.shared.cluster).named = Some(cluster).filter(|cluster| *cluster != 0);
    }

    /// Adopts the database at this position.
    fn persist_last_applied(&self, last_applied: LogId) -> Result<()> {
        let writing = lock(&self.writing);
        self.commit(last_applied, |_| Ok(()))?;
        drop(writing);
        // The marker comes first, because a database that has a cluster and no marker counts as damaged.
        self.flush()?;
        let _writing = lock(&self.writing);
        self.record_cluster()?;
        self.stamp()
    }
}

/// Names the command for which [`OnDiskState::apply`] has failed, because the node knows only its chunk.
fn in_entry(index: u64, error: Error) -> Error {
    let named = |why: &dyn std::fmt::Display| format!("the command in entry {index} has failed: {why}");
    match error {
        Error::Backend(why) => Error::backend(named(&why)),
        Error::Invalid { why } => Error::invalid(named(&why)),
        Error::Unsupported { what } => Error::unsupported(named(&what)),
        Error::Corrupt { place, indexes } => Error::Corrupt { place: named(&place), indexes },
        other => other,
    }
}

impl<S: OnDiskState> std::fmt::Debug for OnDisk<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OnDisk").field("dir", &self.directory.path).finish_non_exhaustive()
    }
}
