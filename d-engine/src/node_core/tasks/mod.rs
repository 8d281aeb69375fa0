//! The node's background tasks.

pub(super) mod addresses;
pub(super) mod admin_recovery;
pub(super) mod checks;
pub(super) mod clocks;
pub(super) mod cluster_watch;
pub(super) mod credentials;
pub(super) mod priority;
pub(super) mod promotion;
pub(super) mod rejoin;
pub(super) mod revision_bump;
pub(crate) mod scrub;
