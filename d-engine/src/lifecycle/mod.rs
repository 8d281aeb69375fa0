//! Start, recovery and shutdown of a node.

pub(crate) mod aside;
pub(crate) mod contents;
#[cfg(feature = "server")]
pub(crate) mod lobby;
pub(crate) mod marker;
pub(crate) mod names;
pub(crate) mod recovery;
pub(crate) mod renewed;
pub(crate) mod shutdown;
pub(crate) mod start;
