//! Executes committed commands.

mod evaluate;
mod gauges;
pub(crate) mod records_size;
mod run;
pub(crate) mod writer;
