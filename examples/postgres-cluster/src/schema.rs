//! The schema of one store, and the file that names it.

use std::fmt;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use d_engine_core::directory::{create_file, sync_dir};
use d_engine_core::{Error, Result};

use crate::connection::Connection;

/// The file with the schema's name. The name is random, because the node moves directories, and expects a new one to be empty.
pub(crate) const FILE: &str = "SCHEMA";
const PREFIX: &str = "d_engine_v1_";

/// An expression that makes its transaction durable. It keeps stronger settings, such as `remote_apply`.
pub(crate) const DURABLE: &str =
    "CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END";
/// Starts a transaction whose locks the server releases if the client vanishes.
pub(crate) const BEGIN: &str =
    "BEGIN; SET LOCAL lock_timeout = '10s'; SET LOCAL idle_in_transaction_session_timeout = '60s';
    SET LOCAL tcp_keepalives_idle = 5; SET LOCAL tcp_keepalives_interval = 1";

/// Displays as the schema's name, which is safe to use in SQL: it consists of a constant and a number.
#[derive(Clone, Copy)]
pub(crate) struct Schema(i64);

impl Schema {
    /// Returns the schema that `dir` names, if any.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(FILE);
        let name = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            name => name?,
        };
        let schema = Self::parse(String::from_utf8_lossy(&name).trim());
        schema.map(Some).ok_or_else(|| Error::corrupt(format!("{} does not name a schema", path.display())))
    }

    /// Accepts only the spelling that `Display` produces, so that two names never mean the same schema.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let schema = Self(name.strip_prefix(PREFIX)?.parse().ok()?);
        (schema.0 >= 0 && schema.to_string() == name).then_some(schema)
    }

    pub(crate) fn all(connection: &Connection) -> Result<Vec<Self>> {
        let rows = connection.query("SELECT nspname::text FROM pg_namespace", &[])?;
        Ok(rows.iter().filter_map(|row| Self::parse(row.get(0))).collect())
    }

    pub(crate) fn create(connection: &Connection) -> Result<Self> {
        let schema = Self(random()?);
        connection.execute(&format!(
            "SELECT {DURABLE};
             CREATE SCHEMA {schema};
             CREATE TABLE {schema}.pairs (key bytea PRIMARY KEY, value bytea NOT NULL);
             CREATE TABLE {schema}.state AS SELECT 0::bigint AS owner, 0::bigint AS commits"
        ))?;
        Ok(schema)
    }

    /// Records the name in `dir`. The schema is created first, so that a missing schema is always an error.
    pub(crate) fn save(self, dir: &Path) -> std::io::Result<()> {
        let temporary = dir.join(FILE).with_extension("tmp");
        let mut file = create_file(&temporary)?;
        writeln!(file, "{self}")?;
        file.sync_all()?;
        std::fs::rename(temporary, dir.join(FILE))?;
        sync_dir(dir)
    }

    /// Makes `owner` the only handle that can use the schema, and returns the number of this commit.
    pub(crate) fn claim(self, connection: &Connection, owner: i64) -> Result<i64> {
        let holds = |condition: String| {
            connection.query(&format!("SELECT WHERE {condition}"), &[]).map(|rows| !rows.is_empty())
        };
        connection.execute(BEGIN)?;
        self.check_exists(connection)?;
        // A published table cannot be updated without a replica identity. Setting it at every start would wait for pg_dump.
        if holds(format!(
            "(SELECT relreplident = 'd' AND pg_has_role(relowner, 'USAGE') FROM pg_class
                           WHERE oid = '{self}.state'::regclass)"
        ))? {
            connection.execute(&format!("ALTER TABLE {self}.state REPLICA IDENTITY FULL"))?;
        }
        let sql =
            format!("UPDATE {self}.state SET owner = {owner}, commits = commits + 1 RETURNING commits, {DURABLE}");
        let state =
            connection.query(&sql, &[])?.pop().ok_or_else(|| Error::corrupt(format!("{self}.state is empty")))?;
        connection.execute("COMMIT")?;
        Ok(state.get("commits"))
    }

    /// Returns the current owner and the number of the last commit.
    pub(crate) fn state(self, connection: &Connection) -> Result<(i64, i64)> {
        self.check_exists(connection)?;
        let state = connection.query(&format!("TABLE {self}.state"), &[])?.pop();
        let state = state.ok_or_else(|| Error::corrupt(format!("{self}.state is empty")))?;
        Ok((state.get("owner"), state.get("commits")))
    }

    pub(crate) fn check_exists(self, connection: &Connection) -> Result<()> {
        if connection.query(&format!("SELECT WHERE to_regnamespace('{self}') IS NOT NULL"), &[])?.is_empty() {
            return Err(Error::invalid(format!("the database has no schema {self}; check storage.options.url")));
        }
        Ok(())
    }

    pub(crate) fn remove(self, connection: &Connection) -> Result<()> {
        connection.execute(&format!("{BEGIN}; SELECT {DURABLE}; DROP SCHEMA IF EXISTS {self} CASCADE; COMMIT"))
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", self.0)
    }
}

pub(crate) fn random() -> Result<i64> {
    getrandom::u64().map(|number| (number >> 1) as i64).map_err(|error| Error::backend(error.to_string()))
}
