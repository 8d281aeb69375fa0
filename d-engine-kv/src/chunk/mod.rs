//! The changes and outcomes of the entries being applied, before they are written. Commands and applications share them.

pub(crate) mod budget;
pub(crate) mod outcome_buffer;
pub(crate) mod overlay;
