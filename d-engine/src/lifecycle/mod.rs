//! Startup, crash recovery and shutdown of a node.

pub(crate) mod recovery;
pub(crate) mod shutdown;
pub(crate) mod start;
