//! The workload `items` as a command, for the state machine that is written by hand and for typed commands.

use d_engine_sqlite::rusqlite::{Connection, OptionalExtension as _, Params, Result};
use serde::{Deserialize, Serialize};

use super::workload::Call;

/// Adds to the stock of an item, which need not exist.
#[derive(Serialize, Deserialize)]
pub struct Receive {
    pub sku: String,
    pub quantity: u32,
}

impl From<Call> for Receive {
    fn from(call: Call) -> Self {
        Self { sku: call.sku(), quantity: call.quantity() }
    }
}

#[derive(Serialize, Deserialize)]
pub struct Stock {
    quantity: u32,
}

pub fn receive(database: &Connection, Receive { sku, quantity }: &Receive) -> Result<Stock> {
    let quantity = get(database, sku)?.map_or(0, |stock| stock.quantity).saturating_add(*quantity);
    let upsert = "INSERT INTO items (sku, quantity) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET quantity = ?2";
    execute(database, upsert, (sku, quantity)).map(|()| Stock { quantity })
}

pub fn get(database: &Connection, sku: &str) -> Result<Option<Stock>> {
    let mut select = database.prepare_cached("SELECT quantity FROM items WHERE sku = ?")?;
    select.query_row([sku], |row| Ok(Stock { quantity: row.get(0)? })).optional()
}

pub fn execute(database: &Connection, sql: &str, params: impl Params) -> Result<()> {
    database.prepare_cached(sql)?.execute(params).map(drop)
}
