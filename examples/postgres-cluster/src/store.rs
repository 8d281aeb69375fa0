//! An ordered map in a schema of its own.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use d_engine_core::directory::{FileLock, create_durably, create_file, sync_dir};
use d_engine_core::{
    Bytes, Direction, Error, KeyRange, KvStore, Result, StoreLimits, StoreMetric, WriteBatch, WriteOp,
};
use tokio_postgres::Config;
use tokio_postgres::types::Type;

use crate::connection::{Connection, Parameters};

/// The file with the schema's name. The name is random, because the node moves directories, and expects a new one to be empty.
const SCHEMA: &str = "SCHEMA";
const PREFIX: &str = "d_engine_v1_";
/// An entry of a B-tree index must fit in a third of a page.
const KEY_BYTES_MAX: usize = 2_600;
/// `replace_all` sends this much at once.
const PART_BYTES: usize = 1 << 20;

/// A [`KvStore`] in PostgreSQL. Every write is committed on return, and lost connections are opened again.
pub struct PostgresStore {
    config: Config,
    id: i64,
    /// Identifies this opening of the store in the table `state`.
    owner: i64,
    writer: Mutex<Writer>,
    reader: Mutex<Arc<Connection>>,
    reconnects: AtomicU64,
    _lock: FileLock,
}

struct Writer {
    /// Holds the advisory lock. A new session gets the lock only once the old one has ended, so no old write can commit late.
    connection: Connection,
    /// The database has committed at least this many writes since the store was opened.
    commits: i64,
}

impl PostgresStore {
    /// Opens the schema that `dir` names, or creates one.
    ///
    /// # Errors
    /// Fails if the server is unreachable or lacks the schema, or if the store is open elsewhere.
    pub fn open(dir: &Path, url: &str) -> Result<Self> {
        let config =
            url.parse().map_err(|_| Error::invalid("storage.options.url is not a PostgreSQL connection string"))?;
        create_durably(dir)?;
        let (_lock, path) = (FileLock::of_directory(dir)?, dir.join(SCHEMA));
        let id = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => create(&config, dir)?,
            name => name?
                .trim()
                .strip_prefix(PREFIX)
                .and_then(|id| id.parse().ok())
                .ok_or_else(|| Error::corrupt(format!("{} does not name a schema", path.display())))?,
        };
        let (connection, owner) = (connect_and_lock(&config, id)?, random()?);
        if connection.query("SELECT WHERE to_regclass('state') IS NOT NULL", &[])?.is_empty() {
            return Err(Error::invalid(format!(
                "the database has no schema {}; check storage.options.url",
                schema(id)
            )));
        }
        connection.query("UPDATE state SET owner = $1, commits = 0", &[(&owner, Type::INT8)])?;
        let reader = Mutex::new(Arc::new(Connection::open(&config, &schema(id))?));
        let writer = Mutex::new(Writer { connection, commits: 0 });
        Ok(Self { config, id, owner, writer, reader, reconnects: AtomicU64::new(0), _lock })
    }

    fn writer(&self) -> Result<MutexGuard<'_, Writer>> {
        let mut writer = self.writer.lock().map_err(|_| Error::Poisoned { why: "a write panicked".into() })?;
        if writer.connection.is_closed() {
            let connection = connect_and_lock(&self.config, self.id)?;
            let expected: &Parameters<'_> = &[(&self.owner, Type::INT8), (&writer.commits, Type::INT8)];
            if connection.query("SELECT FROM state WHERE owner = $1 AND commits >= $2", expected)?.is_empty() {
                return Err(Error::corrupt(format!(
                    "{}: committed writes are lost, or another node has used the schema",
                    schema(self.id)
                )));
            }
            writer.connection = connection;
            self.reconnects.fetch_add(1, Ordering::Relaxed);
        }
        Ok(writer)
    }

    fn read(&self, sql: &str, parameters: &Parameters<'_>) -> Result<Vec<(Bytes, Bytes)>> {
        let mut shared = self.reader.lock().unwrap_or_else(PoisonError::into_inner);
        if shared.is_closed() {
            // The writer checks that the server still has everything.
            drop(self.writer()?);
            *shared = Arc::new(Connection::open(&self.config, &schema(self.id))?);
        }
        let reader = Arc::clone(&shared);
        drop(shared);
        let rows = reader.query(sql, parameters)?;
        Ok(rows.iter().map(|row| (Bytes::copy_from_slice(row.get(0)), Bytes::copy_from_slice(row.get(1)))).collect())
    }
}

impl KvStore for PostgresStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self
            .read("SELECT key, value FROM pairs WHERE key = $1", &[(&key, Type::BYTEA)])?
            .pop()
            .map(|(_, value)| value))
    }

    /// Without this method, applying a batch would cost one round trip per key.
    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let slices: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        let found = self.read("SELECT key, value FROM pairs WHERE key = ANY($1)", &[(&slices, Type::BYTEA_ARRAY)])?;
        let found = BTreeMap::from_iter(found);
        Ok(keys.iter().map(|key| found.get(key).cloned()).collect())
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(
        &self,
        range: KeyRange<'_>,
        limit: usize,
        bytes: usize,
        direction: Direction,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let order = if direction == Direction::Forward { "ASC" } else { "DESC" };
        let sql = format!(
            "WITH page AS (SELECT key, value, length(key) + length(value) AS size FROM pairs
                           WHERE key >= $1 AND ($2 IS NULL OR key < $2) ORDER BY key {order} LIMIT $3),
                  summed AS (SELECT key, value, sum(size) OVER (ORDER BY key {order}) - size AS before FROM page)
             SELECT key, value FROM summed WHERE before < $4 ORDER BY key {order}"
        );
        let (start, end) = half_open(range);
        let [limit, bytes] = [limit, bytes.max(1)].map(|number| i64::try_from(number).unwrap_or(i64::MAX));
        self.read(&sql, &[(&start, Type::BYTEA), (&end, Type::BYTEA), (&limit, Type::INT8), (&bytes, Type::INT8)])
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut writer = self.writer()?;
        writer.commits = apply(&writer.connection, &batch)?;
        Ok(())
    }

    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        let (sql, (start, end)) = ("DELETE FROM pairs WHERE key >= $1 AND ($2 IS NULL OR key < $2)", half_open(range));
        self.writer()?.connection.query(sql, &[(&start, Type::BYTEA), (&end, Type::BYTEA)]).map(drop)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        let Writer { connection, commits } = &mut *self.writer()?;
        let replace = || {
            // TRUNCATE would block readers until the commit.
            connection.execute("BEGIN; DELETE FROM pairs")?;
            let (mut part, mut bytes) = (WriteBatch::new(), 0);
            for pair in sorted {
                let (key, value) = pair?;
                bytes += key.len() + value.len();
                part.put(key, value);
                if bytes >= PART_BYTES {
                    apply(connection, &std::mem::take(&mut part))?;
                    bytes = 0;
                }
            }
            let commits = apply(connection, &part)?;
            connection.execute("COMMIT").map(|()| commits)
        };
        // If the rollback fails, the connection is gone, and the transaction with it.
        *commits = replace().inspect_err(|_| drop(connection.execute("ROLLBACK")))?;
        Ok(())
    }

    /// With `synchronous_commit` on, every write is durable already.
    fn flush(&self) -> Result<()> {
        Ok(())
    }

    fn store_metrics(&self) -> Vec<StoreMetric> {
        let reconnects = self.reconnects.load(Ordering::Relaxed);
        vec![StoreMetric::new("postgres_reconnects_total", "reconnects of the writing session", reconnects)]
    }

    fn store_limits(&self) -> StoreLimits {
        StoreLimits::FULL.with_key_bytes(KEY_BYTES_MAX)
    }
}

/// Writes a batch in one statement, and returns the new number of commits.
fn apply(connection: &Connection, batch: &WriteBatch) -> Result<i64> {
    // A statement can change each row only once.
    let mut latest = BTreeMap::new();
    for op in &batch.ops {
        match op {
            WriteOp::Put(key, value) => latest.insert(&key[..], Some(&value[..])),
            WriteOp::Delete(key) => latest.insert(&key[..], None),
        };
    }
    let (keys, values): (Vec<_>, Vec<_>) = latest.into_iter().unzip();
    let sql = "WITH batch (key, value) AS (SELECT * FROM unnest($1, $2)),
                    deleted AS (DELETE FROM pairs WHERE key = ANY(ARRAY(SELECT key FROM batch WHERE value IS NULL))),
                    put AS (INSERT INTO pairs SELECT * FROM batch WHERE value IS NOT NULL
                            ON CONFLICT (key) DO UPDATE SET value = excluded.value)
               UPDATE state SET commits = commits + 1 RETURNING commits";
    let rows = connection.query(sql, &[(&keys, Type::BYTEA_ARRAY), (&values, Type::BYTEA_ARRAY)])?;
    rows.first().map(|row| row.get(0)).ok_or_else(|| Error::corrupt("PostgreSQL: the table state is empty"))
}

/// Creates the schema before its file, so that a missing schema is always an error.
fn create(config: &Config, dir: &Path) -> Result<i64> {
    let id = random()?;
    let (name, temporary) = (schema(id), dir.join(SCHEMA).with_extension("tmp"));
    // An identifier cannot be a parameter. This one consists of a constant and a number.
    Connection::open(config, &name)?.execute(&format!(
        "SET LOCAL synchronous_commit = on;
         CREATE SCHEMA {name};
         CREATE TABLE pairs (key bytea PRIMARY KEY, value bytea NOT NULL);
         CREATE TABLE state AS SELECT 0::bigint AS owner, 0::bigint AS commits"
    ))?;
    let mut file = create_file(&temporary)?;
    writeln!(file, "{name}").and_then(|()| file.sync_all())?;
    std::fs::rename(temporary, dir.join(SCHEMA)).and_then(|()| sync_dir(dir))?;
    Ok(id)
}

/// The lock is in the database, because a copy of the directory names the same schema.
fn connect_and_lock(config: &Config, id: i64) -> Result<Connection> {
    let connection = Connection::open(config, &schema(id))?;
    connection.query("SELECT FROM pg_advisory_lock($1)", &[(&id, Type::INT8)])?;
    Ok(connection)
}

/// Returns an inclusive start and an exclusive end. The successor of a key is that key with a zero byte.
fn half_open(range: KeyRange<'_>) -> (Vec<u8>, Option<Vec<u8>>) {
    let key = |bound: Bound<&[u8]>, included: &[u8], excluded: &[u8]| match bound {
        Bound::Included(key) => Some([key, included].concat()),
        Bound::Excluded(key) => Some([key, excluded].concat()),
        Bound::Unbounded => None,
    };
    (key(range.start, &[], &[0]).unwrap_or_default(), key(range.end, &[0], &[]))
}

fn schema(id: i64) -> String {
    format!("{PREFIX}{id}")
}

fn random() -> Result<i64> {
    getrandom::u64().map(|number| (number >> 1) as i64).map_err(|error| Error::backend(error.to_string()))
}
