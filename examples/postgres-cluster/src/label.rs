//! A store's label, with which the node decides which directory owns the store. It is the only row of the table `label`.

use d_engine_core::{Error, Result};
use tokio_postgres::types::Type;

use crate::connection::Connection;
use crate::schema::{BEGIN, DURABLE, Schema};

pub(crate) fn read(connection: &Connection, schema: Schema) -> Result<Option<String>> {
    if !has_table(connection, schema)? {
        return Ok(None);
    }
    Ok(connection.query(&format!("SELECT text FROM {schema}.label"), &[])?.pop().map(|row| row.get("text")))
}

pub(crate) fn replace(connection: &Connection, schema: Schema, expected: Option<&str>, new: &str) -> Result<bool> {
    if !has_table(connection, schema)? {
        create_table(connection, schema)?;
    }
    let sql = format!(
        "WITH inserted AS (INSERT INTO {schema}.label (text) SELECT $2 WHERE $1 IS NULL ON CONFLICT DO NOTHING RETURNING 1),
              updated AS (UPDATE {schema}.label SET text = $2 WHERE text = $1 RETURNING 1)
         SELECT {DURABLE} FROM (TABLE inserted UNION ALL TABLE updated) AS changed"
    );
    Ok(!connection.query(&sql, &[(&expected, Type::TEXT), (&new, Type::TEXT)])?.is_empty())
}

fn has_table(connection: &Connection, schema: Schema) -> Result<bool> {
    schema.check_exists(connection)?;
    holds(connection, &format!("to_regclass('{schema}.label') IS NOT NULL"))
}

/// The table is created with the first label, because the schemas of version 0.3.5 and earlier lack it.
fn create_table(connection: &Connection, schema: Schema) -> Result<()> {
    if !holds(connection, &format!("has_schema_privilege('{schema}', 'CREATE')"))? {
        return Err(Error::unsupported(format!("labelling {schema} requires the CREATE privilege on that schema")));
    }
    // Without the lock, one of two concurrent creations would fail.
    connection.execute(&format!(
        "{BEGIN}; SELECT pg_advisory_xact_lock(hashtext('{schema}'), 0);
         CREATE TABLE IF NOT EXISTS {schema}.label (id boolean PRIMARY KEY DEFAULT true, text text NOT NULL); COMMIT"
    ))
}

fn holds(connection: &Connection, condition: &str) -> Result<bool> {
    Ok(!connection.query(&format!("SELECT WHERE {condition}"), &[])?.is_empty())
}
