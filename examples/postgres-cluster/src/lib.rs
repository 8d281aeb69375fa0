//! A backend that keeps the Raft log and the data in PostgreSQL, through an async client.
//!
//! `store.rs` has the SQL, and `connection.rs` waits for it from synchronous methods.

mod connection;
pub mod server;
mod store;

use std::path::Path;

use d_engine_core::{Backend, BackendOption, BackendOptions, KvStorageEngine, Result};
pub use store::PostgresStore;

/// The [`Backend`] named `postgres`.
#[derive(Debug, Clone, Copy)]
pub struct Postgres;

impl Backend for Postgres {
    const NAME: &'static str = "postgres";
    const ABOUT: &'static str = "the log and the data in PostgreSQL";
    const OPTIONS: &'static [BackendOption] = &[BackendOption::new("url", "the connection string").secret()];

    type Log = KvStorageEngine<PostgresStore>;
    type Data = PostgresStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        KvStorageEngine::new(Self::open_data(dir, options)?)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<PostgresStore> {
        PostgresStore::open(dir, options.require("url")?)
    }
}
