//! Executes committed commands.

pub(crate) mod evaluate;
pub(crate) mod records_size;
pub(crate) mod run;
