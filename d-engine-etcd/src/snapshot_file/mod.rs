//! etcd's snapshot file: a bbolt database, followed by its SHA-256.
//!
//! `etcdctl snapshot save` writes such a file; `member/snap/db` in etcd's data directory is one without the hash. `page`,
//! `tree_reader` and `tree_writer` know bbolt and nothing of etcd; `schema` says what etcd keeps in it. All calls block.

mod contents;
mod error;
mod io_at;
mod page;
mod reader;
mod restore;
mod schema;
mod spool;
mod tree_reader;
mod tree_writer;
mod writer;

pub(crate) use contents::Contents;
pub use error::ReadError;
pub use reader::{KeyEntry, Reader};
pub use writer::Writer;
