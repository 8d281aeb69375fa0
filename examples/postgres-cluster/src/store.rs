//! An ordered map in a schema of its own.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;

use d_engine_core::directory::{FileLock, create_durably};
use d_engine_core::{
    Bytes, Direction, Error, KeyRange, KvStore, Result, StoreLimits, StoreMetric, WriteBatch, WriteOp,
};
use tokio_postgres::types::Type;

use crate::connection::{Connection, Parameters};
use crate::fence::Fence;
use crate::pool::Pool;
use crate::schema::{BEGIN, Schema};

/// An entry of a B-tree index must fit in a third of a page.
const KEY_BYTES_MAX: usize = 2_600;
/// `replace_all` sends this much at once.
const PART_BYTES: usize = 1 << 20;

/// A [`KvStore`] in PostgreSQL. Every write is committed on return, and lost connections are opened again.
pub struct PostgresStore {
    pool: Pool,
    schema: Schema,
    fence: Fence,
    _lock: FileLock,
}

impl PostgresStore {
    /// Opens the schema that `dir` names, or creates one. If a copy of `dir` is open, every later call of that store fails.
    ///
    /// # Errors
    /// Returns `Locked` if `dir` is open, `Invalid` if the server lacks the schema, and [`Error::unavailable`] if it is unreachable.
    pub fn open(dir: &Path, url: &str) -> Result<Self> {
        let pool = Pool::new(url)?;
        create_durably(dir)?;
        let _lock = FileLock::of_directory(dir)?;
        let existing = Schema::load(dir)?;
        let schema = existing.map_or_else(|| pool.with_writer(Schema::create), Ok)?;
        if existing.is_none() {
            schema.save(dir).map_err(|error| Error::refused("saving the schema's name", error))?;
        }
        let fence = pool.with_writer(|connection| Fence::claim(connection, schema, dir))?;
        Ok(Self { pool, schema, fence, _lock })
    }

    /// Opens the schema that `dir` names, without changing it. Once its owner writes, every read fails with `Locked`.
    ///
    /// # Errors
    /// Returns the errors of [`open`](Self::open), and `Invalid` if `dir` names no schema.
    pub fn open_read_only(dir: &Path, url: &str) -> Result<Self> {
        let pool = Pool::new(url)?;
        let schema = Schema::load(dir)?.ok_or_else(|| Error::invalid(format!("{} names no schema", dir.display())))?;
        let _lock = FileLock::of_directory(dir)?;
        let fence = pool.with_reader(|connection| Fence::observe(connection, schema, dir))?;
        Ok(Self { pool, schema, fence, _lock })
    }

    fn read(&self, select: &str, order: &str, parameters: &Parameters<'_>) -> Result<Vec<(Bytes, Bytes)>> {
        let read = |connection: &Connection| self.fence.read(connection, select, order, parameters);
        let rows = self.fence.unless_failed(|| self.pool.with_reader(read))?;
        let copy = Bytes::copy_from_slice;
        Ok(rows.iter().map(|row| (copy(row.get("key")), copy(row.get("value")))).collect())
    }

    fn with_writer<T>(&self, work: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.fence.check_writable()?;
        self.fence.unless_failed(|| self.pool.with_writer(work))
    }

    /// Writes a batch in one statement.
    fn apply(&self, connection: &Connection, batch: &WriteBatch) -> Result<()> {
        // A statement can change each row only once.
        let mut latest = BTreeMap::new();
        for op in &batch.ops {
            match op {
                WriteOp::Put(key, value) => latest.insert(&key[..], Some(&value[..])),
                WriteOp::Delete(key) => latest.insert(&key[..], None),
            };
        }
        let (keys, values): (Vec<_>, Vec<_>) = latest.into_iter().unzip();
        let schema = self.schema;
        let changes = format!(
            "batch (key, value) AS (SELECT * FROM unnest($1, $2) WHERE EXISTS (TABLE fence)),
             deleted AS (DELETE FROM {schema}.pairs WHERE key = ANY(ARRAY(SELECT key FROM batch WHERE value IS NULL))),
             put AS (INSERT INTO {schema}.pairs SELECT * FROM batch WHERE value IS NOT NULL
                     ON CONFLICT (key) DO UPDATE SET value = excluded.value)"
        );
        self.fence.write(connection, &changes, &[(&keys, Type::BYTEA_ARRAY), (&values, Type::BYTEA_ARRAY)])
    }

    fn delete(&self, connection: &Connection, range: KeyRange<'_>) -> Result<()> {
        let (start, end) = half_open(range);
        let changes = format!(
            "deleted AS (DELETE FROM {}.pairs WHERE key >= $1 AND ($2 IS NULL OR key < $2) AND EXISTS (TABLE fence))",
            self.schema
        );
        self.fence.write(connection, &changes, &[(&start, Type::BYTEA), (&end, Type::BYTEA)])
    }
}

impl KvStore for PostgresStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let sql = format!("SELECT key, value FROM {}.pairs WHERE key = $1", self.schema);
        Ok(self.read(&sql, "ASC", &[(&key, Type::BYTEA)])?.pop().map(|(_, value)| value))
    }

    /// Without this method, applying a batch would cost one round trip per key.
    fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let slices: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        let sql = format!("SELECT key, value FROM {}.pairs WHERE key = ANY($1)", self.schema);
        let found = self.read(&sql, "ASC", &[(&slices, Type::BYTEA_ARRAY)])?;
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
        let schema = self.schema;
        let order = if direction == Direction::Forward { "ASC" } else { "DESC" };
        let sql = format!(
            "WITH page AS (SELECT key, value, length(key) + length(value) AS size FROM {schema}.pairs
                           WHERE key >= $1 AND ($2 IS NULL OR key < $2) ORDER BY key {order} LIMIT $3),
                  summed AS (SELECT key, value, sum(size) OVER (ORDER BY key {order}) - size AS before FROM page)
             SELECT key, value FROM summed WHERE before < $4"
        );
        let (start, end) = half_open(range);
        let [limit, bytes] = [limit, bytes.max(1)].map(|number| i64::try_from(number).unwrap_or(i64::MAX));
        self.read(
            &sql,
            order,
            &[(&start, Type::BYTEA), (&end, Type::BYTEA), (&limit, Type::INT8), (&bytes, Type::INT8)],
        )
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.with_writer(|connection| self.apply(connection, &batch).map(|()| self.fence.acknowledge()))
    }

    fn delete_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.with_writer(|connection| self.delete(connection, range).map(|()| self.fence.acknowledge()))
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        let mut sorted = sorted.fuse();
        // An error in the input is not a failure of the store.
        let mut input = Ok(());
        self.with_writer(|connection| {
            connection.execute(BEGIN)?;
            // TRUNCATE would block readers until the commit.
            self.delete(connection, KeyRange::ALL)?;
            loop {
                match next_part(&mut sorted) {
                    Ok(part) if part.ops.is_empty() => break,
                    Ok(part) => self.apply(connection, &part)?,
                    Err(error) => {
                        input = Err(error);
                        return connection.execute("ROLLBACK");
                    }
                }
            }
            connection.execute("COMMIT").map(|()| self.fence.acknowledge())
        })?;
        input
    }

    /// Every write is durable already.
    fn flush(&self) -> Result<()> {
        self.fence.unless_failed(|| Ok(()))
    }

    fn store_metrics(&self) -> Vec<StoreMetric> {
        let reconnects = self.pool.reconnects();
        vec![StoreMetric::new("postgres_reconnects_total", "reconnects of the writing session", reconnects)]
    }

    fn store_limits(&self) -> StoreLimits {
        StoreLimits::FULL.with_key_bytes(KEY_BYTES_MAX)
    }
}

fn next_part(pairs: impl Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<WriteBatch> {
    let mut part = WriteBatch::new();
    let mut bytes = 0;
    for pair in pairs {
        let (key, value) = pair?;
        bytes += key.len() + value.len();
        part.put(key, value);
        if bytes >= PART_BYTES {
            break;
        }
    }
    Ok(part)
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
