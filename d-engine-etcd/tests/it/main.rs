//! Integration tests of the etcd API and of the import from etcd.

#![allow(clippy::unwrap_used, reason = "tests")]

mod etcd_api;
mod import;
