//! What the author of a replicated database implements.

use std::path::Path;

use crate::{Bytes, CommandInfo, LogId, Result, record};

/// A database and the logic of its commands, which `d_engine::state_machine::OnDisk` turns into a state machine.
///
/// "Replicating your own database" in the manual has a complete example. All methods may block, except [`decode`](Self::decode),
/// [`describe`](Self::describe) and [`check_command`](Self::check_command). There is one [`write`](Self::write) at a time, but any other
/// method may run during it. Dropping the value must close the database.
///
/// # Errors
///
/// An error means that the storage has failed. A command that fails, for example on a constraint, says so in its response.
///
/// | Error | Use it if | The node |
/// |---|---|---|
/// | [`NoSpace`](crate::Error::NoSpace) | The disk is full, nothing has changed, and the database still works | Waits, and retries |
/// | [`corrupt`](crate::Error::corrupt) | The database reports damage, or one of its files is missing | Stops, and needs a repair |
/// | [`backend`](crate::Error::backend), or an I/O error | Anything else fails | Stops |
///
/// By default, every error of [`flush`](Self::flush) stops the node. So does one of [`reclaim_space`](Self::reclaim_space) or of a
/// [checkpoint](Self::COPY_IS_CHECKPOINT), at the next write, unless it is `NoSpace` or comes from `check_cancelled`.
///
/// # Records
///
/// `OnDisk` keeps the last applied entry, its cluster and the responses to retries as *records* in one table of the database. That table
/// maps keys of 1 to 32 bytes to values, which have up to 5 KiB, or a few bytes more than a response. Use it for nothing else.
pub trait OnDiskState: Sized + Send + Sync + 'static {
    /// The [name](crate::StateMachine::machine_name) of this kind of state machine, which stays the same in every version.
    const MACHINE_NAME: &'static str;

    /// The highest [version](CommandInfo::version) of the commands that this program can apply.
    const MACHINE_VERSION: u32 = 1;

    /// Raise this when [`rows`](Self::rows) changes its output for the same data. Only digests of one scheme are compared.
    const DIGEST_SCHEME: u32 = 1;

    /// Whether [`copy`](Self::copy) takes a checkpoint of the live database, instead of reading the view. No commands are applied
    /// meanwhile, so it must be quick, as with hard links.
    const COPY_IS_CHECKPOINT: bool = false;

    /// Whether the node may retry a [`flush`](Self::flush) that has returned `NoSpace`. That is safe only if the database keeps the data in
    /// memory and writes all of it again, as RocksDB does with its memtables. Repeating an fsync is not enough.
    const FLUSH_SURVIVES_FULL_DISK: bool = false;

    /// The settings of one node, such as the size of a cache, or `()`. They must not affect the contents of the database. Pass them to
    /// `OnDisk::open_with` or `OnDiskHandle::opener_with`.
    type Options: Clone + Default + Send + Sync + 'static;

    /// A write transaction. Its reads must see its own writes.
    type Transaction<'a>;

    /// A read transaction, which later writes do not affect. It is dropped before the database, and may be open for minutes.
    type View: Send + 'static;

    /// A decoded command, which may borrow from its bytes.
    type Command<'a>;

    // The database.

    /// Creates a database with its initial schema in the empty directory `dir`, and opens it. Every member must create the same
    /// contents.
    fn create(dir: &Path, options: &Self::Options) -> Result<Self>;

    /// Opens the database in `dir`, and adds the table of [records](Self#records) if it is missing. Fails if there is no database.
    ///
    /// Keep every file in `dir`, and do not store that path in them: the directory is renamed while the database is closed.
    /// This also runs for copies, and in a start that is then refused, so change nothing else.
    fn open(dir: &Path, options: &Self::Options) -> Result<Self>;

    /// Begins a transaction, and calls `body`. Commits if that succeeds, and otherwise rolls back and returns its error.
    ///
    /// The commit needs no fsync, because the node replays its log. A crash may lose the latest transactions, but never part of one.
    fn write(&self, body: impl FnOnce(&mut Self::Transaction<'_>) -> Result<()>) -> Result<()>;

    /// Makes every transaction durable that was committed before the call, including those that `open` has recovered. It must not wait
    /// for open views.
    ///
    /// Every error stops the node, [by default](Self::FLUSH_SURVIVES_FULL_DISK) even `NoSpace`: after a failed fsync, the next one can
    /// succeed although data was lost.
    fn flush(&self) -> Result<()>;

    /// Begins a read transaction that sees every committed write. It is enough if its first read fixes its contents.
    fn view(&self) -> Result<Self::View>;

    /// Writes what `view` sees, including the records, into the empty directory `dir`, as a closed database that [`open`](Self::open)
    /// accepts. It needs no fsync. Call `check_cancelled()?` about once per megabyte.
    fn copy(&self, view: &Self::View, dir: &Path, check_cancelled: &dyn Fn() -> Result<()>) -> Result<()>;

    /// Reads a [record](Self#records) in a transaction.
    fn read_record(transaction: &mut Self::Transaction<'_>, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Inserts or replaces a [record](Self#records), or deletes it if `value` is `None`.
    fn write_record(transaction: &mut Self::Transaction<'_>, key: &[u8], value: Option<&[u8]>) -> Result<()>;

    /// Reads a [record](Self#records) in a view.
    fn view_record(view: &Self::View, key: &[u8]) -> Result<Option<Vec<u8>>>;

    // The application.

    /// Decodes and validates a command, without looking at the state. An error rejects a proposal. For a command that is already
    /// committed, it stops this replica until it is upgraded, so keep accepting whatever an earlier version has accepted.
    fn decode(command: &[u8]) -> Result<Self::Command<'_>>;

    /// Says whether a command adds data, which version it needs, and what its [key](CommandInfo::id) is. The key of a
    /// command must be the same in every version.
    fn describe(_command: &Self::Command<'_>) -> CommandInfo {
        CommandInfo::new()
    }

    /// Executes a command deterministically, and returns its response. Several commands share a transaction, so one that fails must
    /// not leave half of its changes: check first, or use a savepoint.
    ///
    /// The response is stored for retries, so it must be the same, byte for byte, on every member and in every version.
    fn apply(transaction: &mut Self::Transaction<'_>, command: Self::Command<'_>) -> Result<Bytes>;

    /// Answers a query of `Node::read` or `Client::read`. Return [`Error::invalid`](crate::Error::invalid) for a malformed one.
    fn query(view: &Self::View, query: &[u8]) -> Result<Bytes>;

    /// Passes every row to `visit`, as the name of its table followed by its fields, for the digest and the scrub. Equal states must
    /// give the same rows in the same order. Include the indexes that your code maintains, and leave out the records.
    ///
    /// During long work that yields no rows, pass an empty slice for about each kilobyte that it reads, so that the node can pace and
    /// cancel it. That does not affect the digest.
    fn rows(view: &Self::View, visit: &mut dyn FnMut(&[&[u8]]) -> Result<()>) -> Result<()>;

    /// Returns the number of items, such as the rows of the main table. The laws use it, and the node calls it when it starts and stops.
    fn count(view: &Self::View) -> Result<u64>;

    // Optional.

    /// Rejects a proposal before it is decoded. A committed command is applied regardless, so unlike [`decode`](Self::decode), this may
    /// enforce a limit that earlier versions lacked.
    fn check_command(_command: &[u8]) -> Result<()> {
        Ok(())
    }

    /// Implements [`StateMachine::get`](crate::StateMachine::get). By default, `key` is a query, and an empty response means `None`.
    fn get(view: &Self::View, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let response = Self::query(view, key)?;
        Ok((!response.is_empty()).then(|| response.into()))
    }

    /// Returns whether the database never changes this file of a copy. An installation then links it instead of copying it.
    fn is_immutable(_file: &Path) -> bool {
        false
    }

    /// Returns the space of deleted rows to the file system, while commands are applied. The node calls this after deletions on a disk
    /// that is short of space. Call `check_cancelled()?` between steps.
    fn reclaim_space(&self, _check_cancelled: &dyn Fn() -> Result<()>) -> Result<()> {
        Ok(())
    }

    /// Reads the ID of the last applied entry. `None` means that the database has never been replicated.
    ///
    /// Override this and [`write_marker`](Self::write_marker) only to keep the format of a state machine that was
    /// written by hand.
    fn read_marker(view: &Self::View) -> Result<Option<LogId>> {
        record::read_marker::<Self>(view)
    }

    /// Stores the ID of the last applied entry, as the last step of every transaction. In a new database it is `LogId::default()`.
    fn write_marker(transaction: &mut Self::Transaction<'_>, applied: LogId) -> Result<()> {
        record::write_marker::<Self>(transaction, applied)
    }
}
