//! The baseline for `d-engine-sqlite`: an `OnDiskState` for one table and one command, with none of the crate's safeguards.

mod view;
mod wal;

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use d_engine::state_machine::{Bytes, CommandInfo, Error, OnDiskState, Result};
use d_engine_sqlite::rusqlite::backup::{Backup, StepResult};
use d_engine_sqlite::rusqlite::{self, Connection, OpenFlags, OptionalExtension as _, Transaction};
use serde::{Deserialize, Serialize};

use super::items::{self, Receive};
use view::{Readers, View};
use wal::Wal;

const FILE: &str = "app.db";

/// In JSON, as is its response.
#[derive(Serialize, Deserialize)]
pub struct Command {
    pub key: Option<String>,
    pub receive: Receive,
}

pub struct Inventory {
    /// Closed before the writer.
    readers: Readers,
    wal: Wal,
}

impl OnDiskState for Inventory {
    const MACHINE_NAME: &str = "inventory";
    type Options = ();
    type Transaction<'a> = Transaction<'a>;
    type View = View;
    type Command<'a> = Command;

    fn create(dir: &Path, options: &()) -> Result<Self> {
        let schema = format!("PRAGMA auto_vacuum = INCREMENTAL; {}", super::workload::ITEMS);
        Connection::open(dir.join(FILE)).and_then(|new| new.execute_batch(&schema)).map_err(translate)?;
        Self::open(dir, options)
    }

    fn open(dir: &Path, _: &()) -> Result<Self> {
        let path = dir.join(FILE);
        let records = "CREATE TABLE IF NOT EXISTS d_engine (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID";
        Ok(Self { readers: Readers::new(path), wal: Wal::open(dir, records)? })
    }

    fn write(&self, body: impl FnOnce(&mut Transaction<'_>) -> Result<()>) -> Result<()> {
        self.wal.write(body)
    }

    fn flush(&self) -> Result<()> {
        self.wal.flush()
    }

    fn view(&self) -> Result<View> {
        self.readers.view()
    }

    fn copy(&self, view: &View, dir: &Path, check_cancelled: &dyn Fn() -> Result<()>) -> Result<()> {
        let mut copy = Connection::open(dir.join(FILE)).map_err(translate)?;
        copy.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF").map_err(translate)?;
        let backup = Backup::new(view, &mut copy).map_err(translate)?;
        while backup.step(256).map_err(translate)? != StepResult::Done {
            check_cancelled()?;
        }
        Ok(())
    }

    fn read_record(transaction: &mut Transaction<'_>, key: &[u8]) -> Result<Option<Vec<u8>>> {
        select_record(transaction, key)
    }

    fn write_record(transaction: &mut Transaction<'_>, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let written = match value {
            Some(value) => items::execute(transaction, "REPLACE INTO d_engine VALUES (?, ?)", (key, value)),
            None => items::execute(transaction, "DELETE FROM d_engine WHERE key = ?", [key]),
        };
        written.map_err(translate)
    }

    fn view_record(view: &View, key: &[u8]) -> Result<Option<Vec<u8>>> {
        select_record(view, key)
    }

    fn decode(command: &[u8]) -> Result<Command> {
        serde_json::from_slice(command).map_err(|error| Error::invalid(format!("malformed command: {error}")))
    }

    fn describe(command: &Command) -> CommandInfo {
        let mut info = CommandInfo::new().adding_data(true);
        info.id = command.key.clone().map(Bytes::from);
        info
    }

    fn apply(transaction: &mut Transaction<'_>, command: Command) -> Result<Bytes> {
        let stock = items::receive(transaction, &command.receive).map_err(translate)?;
        serde_json::to_vec(&stock).map(Bytes::from).map_err(Error::backend)
    }

    fn query(_: &View, _: &[u8]) -> Result<Bytes> {
        Err(Error::unsupported("queries; use the handle"))
    }

    fn rows(view: &View, visit: &mut dyn FnMut(&[&[u8]]) -> Result<()>) -> Result<()> {
        let mut select = view.prepare("SELECT sku, quantity FROM items ORDER BY sku").map_err(translate)?;
        let mut found = select.query_map([], |row| <(String, u32)>::try_from(row)).map_err(translate)?;
        found.try_for_each(|item| {
            let (sku, quantity) = item.map_err(translate)?;
            visit(&[sku.as_bytes(), &quantity.to_le_bytes()])
        })
    }

    fn count(view: &View) -> Result<u64> {
        view.query_row("SELECT count(*) FROM items", [], |row| row.get(0)).map(i64::unsigned_abs).map_err(translate)
    }
}

fn select_record(database: &Connection, key: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut select = database.prepare_cached("SELECT value FROM d_engine WHERE key = ?").map_err(translate)?;
    select.query_row([key], |row| row.get(0)).optional().map_err(translate)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Connects to a database that exists, and runs `sql`.
fn connect(path: &Path, sql: &str) -> Result<Connection> {
    let flags = OpenFlags::default().difference(OpenFlags::SQLITE_OPEN_CREATE);
    let connection = Connection::open_with_flags(path, flags).map_err(translate)?;
    connection.execute_batch(sql).map_err(translate)?;
    Ok(connection)
}

pub fn translate(error: rusqlite::Error) -> Error {
    Error::backend(error)
}
