//! A replicated store of JSON documents with an index of their tags: an [`OnDiskState`] on RocksDB.

pub mod command;
mod database;
mod migration;
mod reclaim;
mod transaction;
mod view;

use std::path::Path;
use std::sync::Arc;

use d_engine::state_machine::{Bytes, CommandInfo, LogId, OnDisk, OnDiskState, Result};

use command::{Change, Query, Write};
use database::{Database, META, record_key};
pub use migration::migrate;
use transaction::Transaction;
pub use view::View;

/// Opens the store in `dir`, or creates it. Unlike [`OnDisk::open`], this also accepts a directory of version 0.3.5.
///
/// # Errors
/// If the store is in use or damaged, or cannot be written.
pub fn open<const VERSION: u32>(dir: &Path) -> Result<OnDisk<Store<VERSION>>> {
    migrate(dir)?;
    OnDisk::open(dir)
}

/// The database of one node. `Store<1>` cannot [rename](command::Header::rename), so that one build can rehearse an upgrade.
pub struct Store<const VERSION: u32 = 2>(Arc<Database>);

impl<const VERSION: u32> OnDiskState for Store<VERSION> {
    const MACHINE_NAME: &str = "documents";
    const MACHINE_VERSION: u32 = VERSION;
    const COPY_IS_CHECKPOINT: bool = true;
    const FLUSH_SURVIVES_FULL_DISK: bool = true;
    type Options = ();
    type Transaction<'a> = Transaction<'a>;
    type View = View;
    type Command<'a> = Write<'a>;

    // The database.

    fn create(dir: &Path, _: &()) -> Result<Self> {
        Ok(Self(Arc::new(Database::open(dir, true)?)))
    }

    fn open(dir: &Path, _: &()) -> Result<Self> {
        Ok(Self(Arc::new(Database::open(dir, false)?)))
    }

    fn write(&self, body: impl FnOnce(&mut Transaction<'_>) -> Result<()>) -> Result<()> {
        let mut transaction = Transaction::new(&self.0);
        body(&mut transaction)?;
        transaction.commit()
    }

    fn flush(&self) -> Result<()> {
        self.0.flush()
    }

    fn view(&self) -> Result<View> {
        Ok(View::new(&self.0))
    }

    fn copy(&self, _: &View, dir: &Path, _: &dyn Fn() -> Result<()>) -> Result<()> {
        self.0.checkpoint(dir)
    }

    fn is_immutable(file: &Path) -> bool {
        file.extension() == Some("sst".as_ref())
    }

    fn reclaim_space(&self, check_cancelled: &dyn Fn() -> Result<()>) -> Result<()> {
        self.0.reclaim_space(check_cancelled)
    }

    fn read_record(transaction: &mut Transaction<'_>, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(transaction.get(META, record_key(key))?.map(Vec::from))
    }

    fn write_record(transaction: &mut Transaction<'_>, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        transaction.set(META, record_key(key), value.map(Bytes::copy_from_slice));
        Ok(())
    }

    fn view_record(view: &View, key: &[u8]) -> Result<Option<Vec<u8>>> {
        view.get_in(META, record_key(key))
    }

    // The marker stays where version 0.3.5 has it, so that both versions install each other's snapshots and have equal digests.

    fn read_marker(view: &View) -> Result<Option<LogId>> {
        Ok(Some(view.applied()))
    }

    fn write_marker(transaction: &mut Transaction<'_>, applied: LogId) -> Result<()> {
        transaction.progress.applied = applied;
        Ok(())
    }

    // The application.

    fn check_command(command: &[u8]) -> Result<()> {
        command::check_tag_count(command)
    }

    fn decode(command: &[u8]) -> Result<Write<'_>> {
        Write::decode(command)
    }

    fn describe(Write { change, .. }: &Write<'_>) -> CommandInfo {
        CommandInfo::new().adding_data(!matches!(change, Change::Delete)).needing_version(change.version())
    }

    fn apply(transaction: &mut Transaction<'_>, command: Write<'_>) -> Result<Bytes> {
        transaction.apply(command)
    }

    fn query(view: &View, query: &[u8]) -> Result<Bytes> {
        let response = match Query::decode(query)? {
            Query::Get(id) => view.get(id)?.unwrap_or_default(),
            Query::Find { tag, after, limit } => command::to_json(&view.find(&tag, &after, limit)?),
            Query::Count => command::to_json(&view.count()),
        };
        Ok(response.into())
    }

    fn get(view: &View, id: &[u8]) -> Result<Option<Vec<u8>>> {
        view.get(id)
    }

    /// This also serves as the scrub, because RocksDB verifies the checksum of each block that it reads.
    fn rows(view: &View, visit: &mut dyn FnMut(&[&[u8]]) -> Result<()>) -> Result<()> {
        view.for_each_pair(|family, key, value| visit(&[family.as_bytes(), key, value]))
    }

    fn count(view: &View) -> Result<u64> {
        Ok(view.count())
    }
}
