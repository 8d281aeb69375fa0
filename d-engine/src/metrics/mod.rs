//! Node metrics, reported through the [`metrics`](https://docs.rs/metrics) crate.
//!
//! If your program installs a recorder before it starts its nodes, the recorder receives these metrics automatically. Otherwise, enable the
//! `prometheus` feature and call `install`; each node then serves `/metrics` in Prometheus format, as the `d-engine` binary does.
//!
//! All metric names start with `d_engine_`. Per-node metrics carry the node id in the `node` label, which distinguishes several nodes in
//! one process. Nodes update their metrics every five seconds and whenever `/metrics` is scraped. The manual lists all metrics.

mod histogram;
mod process;
#[cfg(feature = "prometheus")]
mod recorder;
mod storage;
mod work;

pub(crate) use process::report_process;
#[cfg(feature = "prometheus")]
pub(crate) use recorder::text;
#[cfg(feature = "prometheus")]
pub use recorder::{RecorderError, install};
pub(crate) use storage::{StorageSizes, StoreMetrics};
pub(crate) use work::{Failure, Work};
