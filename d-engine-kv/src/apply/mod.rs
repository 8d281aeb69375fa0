//! Executes committed commands.

mod evaluate;
mod gauges;
mod records_size;
mod run;
pub(crate) mod writer;
