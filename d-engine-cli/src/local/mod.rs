//! `up` and `demo`: local clusters with one process per node.

mod cluster;
pub(crate) mod demo;
pub(crate) mod up;
