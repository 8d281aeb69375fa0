//! One state machine on redb, written twice: for `OnDisk`, and by hand. They share the database and the logic.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine::state_machine::{
    ApplyResult, Bytes, CommandInfo, Entry, Error, LogId, OnDiskState, Result, SnapshotChecksum, SnapshotMetadata,
    StateMachine, async_trait,
};
use redb::{Database, Durability, ReadTransaction, TableDefinition, WriteTransaction};
use redb::{ReadableDatabase as _, ReadableTable as _, ReadableTableMetadata as _};

type Table = TableDefinition<'static, &'static [u8], &'static [u8]>;
const ITEMS: Table = TableDefinition::new("items");
const RECORDS: Table = TableDefinition::new("records");
const FILE: &str = "items.redb";

/// A command is an 8-byte key and a value, which is empty for a deletion. It has no ID, and its response is the old value's length.
pub(super) struct Items(Database);

impl OnDiskState for Items {
    const MACHINE_NAME: &str = "items";
    type Options = ();
    type Transaction<'a> = WriteTransaction;
    type View = ReadTransaction;
    type Command<'a> = (&'a [u8], &'a [u8]);

    fn create(dir: &Path, _: &()) -> Result<Self> {
        let items = Self(Database::create(dir.join(FILE)).map_err(Error::backend)?);
        for table in [ITEMS, RECORDS] {
            items.write(|transaction| transaction.open_table(table).map(drop).map_err(Error::backend))?;
        }
        Ok(items)
    }

    fn open(dir: &Path, _: &()) -> Result<Self> {
        Database::open(dir.join(FILE)).map(Self).map_err(Error::backend)
    }

    fn write(&self, body: impl FnOnce(&mut WriteTransaction) -> Result<()>) -> Result<()> {
        let mut transaction = self.0.begin_write().map_err(Error::backend)?;
        transaction.set_durability(Durability::None).map_err(Error::backend)?;
        body(&mut transaction)?;
        transaction.commit().map_err(Error::backend)
    }

    fn flush(&self) -> Result<()> {
        self.0.begin_write().map_err(Error::backend)?.commit().map_err(Error::backend)
    }

    fn view(&self) -> Result<ReadTransaction> {
        self.0.begin_read().map_err(Error::backend)
    }

    fn copy(&self, _: &ReadTransaction, _: &Path, _: &dyn Fn() -> Result<()>) -> Result<()> {
        Err(no_peers())
    }

    fn read_record(transaction: &mut WriteTransaction, key: &[u8]) -> Result<Option<Vec<u8>>> {
        get(&transaction.open_table(RECORDS).map_err(Error::backend)?, key)
    }

    fn write_record(transaction: &mut WriteTransaction, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        set(transaction, RECORDS, key, value).map(drop)
    }

    fn view_record(view: &ReadTransaction, key: &[u8]) -> Result<Option<Vec<u8>>> {
        get(&view.open_table(RECORDS).map_err(Error::backend)?, key)
    }

    fn decode(command: &[u8]) -> Result<(&[u8], &[u8])> {
        command.split_at_checked(8).ok_or_else(|| Error::invalid("a command begins with a key of 8 bytes"))
    }

    fn describe((_, value): &(&[u8], &[u8])) -> CommandInfo {
        CommandInfo::new().adding_data(!value.is_empty())
    }

    fn apply(transaction: &mut WriteTransaction, (key, value): (&[u8], &[u8])) -> Result<Bytes> {
        Ok(set(transaction, ITEMS, key, Some(value).filter(|value| !value.is_empty()))?.to_string().into())
    }

    fn query(view: &ReadTransaction, key: &[u8]) -> Result<Bytes> {
        Ok(get(&view.open_table(ITEMS).map_err(Error::backend)?, key)?.unwrap_or_default().into())
    }

    fn rows(view: &ReadTransaction, visit: &mut dyn FnMut(&[&[u8]]) -> Result<()>) -> Result<()> {
        view.open_table(ITEMS).map_err(Error::backend)?.iter().map_err(Error::backend)?.try_for_each(|pair| {
            let (key, value) = pair.map_err(Error::backend)?;
            visit(&[b"items", key.value(), value.value()])
        })
    }

    fn count(view: &ReadTransaction) -> Result<u64> {
        view.open_table(ITEMS).map_err(Error::backend)?.len().map_err(Error::backend)
    }
}

/// Does no more for a command than a state machine must. It always starts empty.
pub(super) struct ByHand {
    items: Items,
    applied: Mutex<LogId>,
}

impl ByHand {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        Ok(Self { items: Items::create(dir, &())?, applied: Mutex::default() })
    }

    fn applied(&self) -> std::sync::MutexGuard<'_, LogId> {
        self.applied.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

#[async_trait]
impl StateMachine for ByHand {
    fn machine_name(&self) -> Option<&str> {
        Some(Items::MACHINE_NAME)
    }

    fn describe_command(&self, command: &[u8]) -> Result<CommandInfo> {
        Ok(Items::describe(&Items::decode(command)?))
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        let Some(last) = chunk.last().map(Entry::id) else { return Ok(Vec::new()) };
        let mut results = Vec::with_capacity(chunk.len());
        self.items.write(|transaction| {
            for entry in &chunk {
                results.push(ApplyResult::new(entry.index, Items::apply(transaction, Items::decode(&entry.data)?)?));
            }
            let marker = [last.term, last.index].map(u64::to_le_bytes);
            set(transaction, RECORDS, b"marker", Some(marker.as_flattened())).map(drop)
        })?;
        *self.applied() = last;
        Ok(results)
    }

    fn last_applied(&self) -> LogId {
        *self.applied()
    }

    fn has_durable_state(&self) -> bool {
        true
    }

    fn flush(&self) -> Result<()> {
        self.items.flush()
    }

    async fn generate_snapshot_data(&self, _: PathBuf, _: LogId) -> Result<SnapshotChecksum> {
        Err(no_peers())
    }

    async fn apply_snapshot_from_file(&self, _: &SnapshotMetadata, _: PathBuf) -> Result<()> {
        Err(no_peers())
    }
}

fn get(table: &impl redb::ReadableTable<&'static [u8], &'static [u8]>, key: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(table.get(key).map_err(Error::backend)?.map(|value| value.value().to_vec()))
}

/// Returns the length of the old value.
fn set(transaction: &WriteTransaction, table: Table, key: &[u8], value: Option<&[u8]>) -> Result<usize> {
    let mut table = transaction.open_table(table).map_err(Error::backend)?;
    let old = match value {
        Some(value) => table.insert(key, value),
        None => table.remove(key),
    };
    Ok(old.map_err(Error::backend)?.map_or(0, |old| old.value().len()))
}

fn no_peers() -> Error {
    Error::unsupported("snapshots of the benchmark's single node")
}
