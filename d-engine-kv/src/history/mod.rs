//! Past revisions: how they are recorded, read and compacted.

pub(crate) mod change;
pub(crate) mod changed_keys;
pub(crate) mod clock;
pub(crate) mod deferred;
pub(crate) mod holds;
pub(crate) mod in_place;
pub(crate) mod past;
pub(crate) mod past_range;
pub(crate) mod recording;
pub(crate) mod replicated;
pub(crate) mod retention;
pub(crate) mod size;
