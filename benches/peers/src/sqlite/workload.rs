//! The tables and statements of each workload. The program for hiqlite includes this file too, so both systems run the same SQL.

use serde::{Deserialize, Serialize};

/// The table of the workload `items`.
pub const ITEMS: &str =
    "CREATE TABLE IF NOT EXISTS items (sku TEXT PRIMARY KEY, quantity INTEGER NOT NULL) WITHOUT ROWID";
/// The tables of all workloads.
pub const SCHEMA: [&str; 8] = [
    ITEMS,
    "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, customer INTEGER, total INTEGER, code TEXT, note TEXT)",
    "CREATE INDEX IF NOT EXISTS by_customer ON orders (customer)",
    "CREATE INDEX IF NOT EXISTS by_total ON orders (total)",
    "CREATE INDEX IF NOT EXISTS by_code ON orders (code)",
    "CREATE INDEX IF NOT EXISTS by_customer_and_total ON orders (customer, total)",
    "CREATE TABLE IF NOT EXISTS lines (id INTEGER PRIMARY KEY, quantity INTEGER, note TEXT)",
    "CREATE TABLE IF NOT EXISTS files (id INTEGER PRIMARY KEY, data BLOB)",
];
const LINES_PER_TRANSACTION: i64 = 50;
const ROWS_PER_SCAN: i64 = 500;
const BLOB_BYTES: usize = 256 << 10;
/// There is one blob for this many keys.
const KEYS_PER_BLOB: u64 = 100;
const CALLS_PER_MIXED_WRITE: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Workload {
    /// Adds to one small row; reads one
    Items,
    /// Replaces a row that has four indexes; scans 500 rows
    Indexes,
    /// Replaces 50 rows with a statement each, in one transaction; sums them
    Transactions,
    /// Replaces a blob of 256 KiB; reads one
    Blobs,
    /// Like `items`, but every tenth read is a write
    Mixed,
}

/// One call of a client.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub workload: Workload,
    pub writes: bool,
    pub key: u64,
    /// Decides what is written.
    pub random: u64,
}

pub enum Request {
    /// A transaction.
    Write(Vec<Statement>),
    /// A linearizable query, which must find a row.
    Read(Statement),
}

pub type Statement = (&'static str, Vec<Value>);

pub enum Value {
    Integer(i64),
    Text(String),
    Blob(Vec<u8>),
}

impl Workload {
    /// Scales the number of keys down where a key has much data.
    pub fn keys(self, keys: u64) -> u64 {
        match self {
            Self::Items | Self::Indexes | Self::Mixed => keys,
            Self::Transactions => keys.div_ceil(LINES_PER_TRANSACTION.unsigned_abs()),
            Self::Blobs => keys.div_ceil(KEYS_PER_BLOB),
        }
    }
}

impl Call {
    pub fn sku(self) -> String {
        format!("item-{:011}", self.key)
    }

    pub fn quantity(self) -> u32 {
        1 + (self.random >> 60) as u32
    }

    pub fn request(self) -> Request {
        let is_mixed_in = self.workload == Workload::Mixed && (self.random >> 32).is_multiple_of(CALLS_PER_MIXED_WRITE);
        if self.writes || is_mixed_in { Request::Write(self.write()) } else { Request::Read(self.read()) }
    }

    fn write(self) -> Vec<Statement> {
        let key = self.key.cast_signed();
        let quantity = || Value::Integer(self.quantity().into());
        let note = || Value::Text(format!("{:0100x}", self.random));
        match self.workload {
            Workload::Items | Workload::Mixed => {
                let sql = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET quantity = quantity + ?2";
                vec![(sql, vec![Value::Text(self.sku()), quantity()])]
            }
            Workload::Indexes => {
                let customer = Value::Integer((self.random >> 52).cast_signed());
                let total = Value::Integer((self.random >> 20 & 0xf_ffff).cast_signed());
                let code = Value::Text(format!("{:016x}", self.random));
                let values = vec![Value::Integer(key), customer, total, code, note()];
                vec![("REPLACE INTO orders VALUES (?1, ?2, ?3, ?4, ?5)", values)]
            }
            Workload::Transactions => {
                let ids = key * LINES_PER_TRANSACTION..(key + 1) * LINES_PER_TRANSACTION;
                ids.map(|id| ("REPLACE INTO lines VALUES (?1, ?2, ?3)", vec![Value::Integer(id), quantity(), note()]))
                    .collect()
            }
            Workload::Blobs => {
                let mut data = vec![0; BLOB_BYTES];
                fastrand::Rng::with_seed(self.random).fill(&mut data);
                vec![("REPLACE INTO files VALUES (?1, ?2)", vec![Value::Integer(key), Value::Blob(data)])]
            }
        }
    }

    fn read(self) -> Statement {
        let key = self.key.cast_signed();
        match self.workload {
            Workload::Items | Workload::Mixed => ("SELECT * FROM items WHERE sku = ?1", vec![Value::Text(self.sku())]),
            Workload::Indexes => {
                let values = vec![Value::Integer(key), Value::Integer(ROWS_PER_SCAN)];
                ("SELECT * FROM orders WHERE id >= ?1 ORDER BY id LIMIT ?2", values)
            }
            Workload::Transactions => {
                let ids = [key, key + 1].map(|key| Value::Integer(key * LINES_PER_TRANSACTION));
                ("SELECT sum(quantity) AS total FROM lines WHERE id >= ?1 AND id < ?2 HAVING total > 0", ids.into())
            }
            Workload::Blobs => ("SELECT * FROM files WHERE id = ?1", vec![Value::Integer(key)]),
        }
    }
}
