//! The metrics that a store reports about itself.

/// One measurement of a store. The node exports it with the labels `node` and `store`, which is `log` or `data`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreMetric {
    /// The Prometheus name, such as `d_engine_rocksdb_cache_bytes`. A counter's name ends with `_total`.
    pub name: &'static str,
    /// A one-line description.
    pub help: &'static str,
    /// The current value, or a counter's total since the store was opened.
    pub value: u64,
}

impl StoreMetric {
    /// Creates a measurement. It is a counter if `name` ends with `_total`, and a gauge otherwise.
    pub const fn new(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, value }
    }
}
