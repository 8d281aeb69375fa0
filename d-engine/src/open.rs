//! Opens a data directory: selects its backend, and opens the stores that the builder was not given.

#[cfg(feature = "embedded")]
mod check;
mod sealed;
mod stores;

#[cfg(feature = "embedded")]
pub(crate) use check::problems;
pub(crate) use stores::Parts;
