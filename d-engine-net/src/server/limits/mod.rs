//! Limits on what clients may send and hold.

pub(super) mod deadline;
pub(super) mod limited;
pub(super) mod paced;
pub(super) mod partial;
pub(super) mod quota;
pub(super) mod rate;
pub(super) mod unread;
