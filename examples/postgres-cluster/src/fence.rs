//! Checks in every statement that this handle still owns its schema, and that the server has all acknowledged writes.
//!
//! The table `state` has one row: `owner` identifies the handle that was opened last, and `commits` is the number of the last write.
//! A check after each reconnect would not be enough, because a pooler can switch servers while the connection stays open.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use d_engine_core::{Error, Result, Severity};
use tokio_postgres::Row;

use crate::connection::{Connection, Parameters};
use crate::schema::{DURABLE, Schema, random};

pub(crate) struct Fence {
    dir: PathBuf,
    schema: Schema,
    owner: i64,
    /// `owner` is another handle, and this one works only until that writes.
    is_read_only: bool,
    /// The number of the last write that was sent. A retry gets a new number.
    sent: AtomicI64,
    /// The number of the last write that is known to be committed.
    acknowledged: AtomicI64,
    /// The first error that cannot be retried.
    failure: OnceLock<Error>,
}

impl Fence {
    /// Takes the schema over from any other handle, such as that of a killed process or of a copy of the directory.
    pub(crate) fn claim(connection: &Connection, schema: Schema, dir: &Path) -> Result<Self> {
        let owner = random()?;
        let commits = schema.claim(connection, owner)?;
        Ok(Self::new(schema, dir, owner, commits))
    }

    /// Notes the current state, and leaves the schema to its owner.
    pub(crate) fn observe(connection: &Connection, schema: Schema, dir: &Path) -> Result<Self> {
        let (owner, commits) = schema.state(connection)?;
        Ok(Self { is_read_only: true, ..Self::new(schema, dir, owner, commits) })
    }

    fn new(schema: Schema, dir: &Path, owner: i64, commits: i64) -> Self {
        Self {
            dir: dir.into(),
            schema,
            owner,
            is_read_only: false,
            sent: commits.into(),
            acknowledged: commits.into(),
            failure: OnceLock::new(),
        }
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.is_read_only { Err(Error::unsupported("the store is open read-only")) } else { Ok(()) }
    }

    /// Runs `call`, unless an earlier one has failed with an error that cannot be retried.
    pub(crate) fn unless_failed<T>(&self, call: impl FnOnce() -> Result<T>) -> Result<T> {
        if let Some(failure) = self.failure.get() {
            return Err(repeat(failure));
        }
        call().map_err(|error| match error.severity() {
            Severity::Retryable => error,
            _ => repeat(self.failure.get_or_init(|| error)),
        })
    }

    /// Runs `select`, which returns the columns `key` and `value`, and sorts the rows by key in `order`.
    pub(crate) fn read(
        &self,
        connection: &Connection,
        select: &str,
        order: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>> {
        let schema = self.schema;
        let acknowledged = self.acknowledged.load(SeqCst);
        let sql = format!(
            "SELECT * FROM (SELECT owner, commits FROM {schema}.state LIMIT 1) AS state
             LEFT JOIN ({select}) AS found ON true ORDER BY key {order}"
        );
        let mut rows = connection.query(&sql, parameters)?;
        self.check(&rows, acknowledged)?;
        rows.retain(|row| row.get::<_, Option<&[u8]>>("key").is_some());
        Ok(rows)
    }

    /// Runs `changes`, a list of `WITH` queries that must change nothing unless `EXISTS (TABLE fence)`.
    ///
    /// A write on a lost connection can still reach the server. If it arrives after a later write, its number is too low. If it
    /// commits during a later write, which cannot see its rows, `commits` no longer matches, and the later write is retried.
    pub(crate) fn write(&self, connection: &Connection, changes: &str, parameters: &Parameters<'_>) -> Result<()> {
        let Self { schema, owner, .. } = self;
        let acknowledged = self.acknowledged.load(SeqCst);
        let number = self.sent.fetch_add(1, SeqCst) + 1;
        let sql = format!(
            "WITH seen AS (SELECT owner, commits FROM {schema}.state LIMIT 1),
                  fence AS (UPDATE {schema}.state SET commits = {number}
                            WHERE owner = {owner} AND commits >= {acknowledged} AND commits < {number}
                              AND commits = (SELECT commits FROM seen)
                            RETURNING 1),
                  {changes}
             SELECT owner, commits, EXISTS (TABLE fence) AS is_written, {DURABLE} FROM seen"
        );
        let rows = connection.query(&sql, parameters)?;
        match self.check(&rows, acknowledged)?.get("is_written") {
            true => Ok(()),
            false => Err(Error::unavailable("PostgreSQL", "another transaction changed the store during this write")),
        }
    }

    /// Records that the last write is committed.
    pub(crate) fn acknowledge(&self) {
        self.acknowledged.store(self.sent.load(SeqCst), SeqCst);
    }

    /// Checks the state in the first row, and returns that row.
    fn check<'a>(&self, rows: &'a [Row], acknowledged: i64) -> Result<&'a Row> {
        // This check comes first, because old data also has an old owner.
        let state = rows.first().filter(|state| state.get::<_, i64>("commits") >= acknowledged);
        let state = state.ok_or_else(|| Error::backend(format!("{}: committed writes are lost", self.schema)))?;
        let has_changed = self.is_read_only && state.get::<_, i64>("commits") != acknowledged;
        if has_changed || state.get::<_, i64>("owner") != self.owner {
            return Err(Error::Locked { path: self.dir.display().to_string() });
        }
        Ok(state)
    }
}

/// Copies an error, and keeps the kinds that decide what the node does next.
fn repeat(failure: &Error) -> Error {
    match failure {
        Error::Corrupt { place, .. } => Error::corrupt(place),
        Error::Locked { path } => Error::Locked { path: path.clone() },
        Error::Backend(cause) => Error::backend(cause.to_string()),
        other => Error::backend(other.to_string()),
    }
}
