//! Opens a data directory: selects its backend, and opens the stores that the builder was not given.

#[cfg(feature = "embedded")]
mod check;
mod directory;
pub(crate) mod repair;
mod stores;

#[cfg(feature = "embedded")]
pub(crate) use check::problems;
pub use directory::engine_of;
pub use repair::open_repaired;
pub(crate) use stores::Parts;
