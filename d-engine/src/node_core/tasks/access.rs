//! The background work of access control.

pub(crate) mod admin_recovery;
pub(super) mod credentials;
pub(super) mod floor;
