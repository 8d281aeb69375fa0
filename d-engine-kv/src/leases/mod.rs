//! Leases: the replicated table, and the clock with which the leader expires them.

mod ages;
mod checkpoints;
pub(crate) mod clock;
mod pace;
pub(crate) mod size;
pub(crate) mod table;
