//! The etcd v3 API on a node of d-engine: gRPC, the JSON gateway, and import from etcd.
//!
//! [`serve`] opens the port with one call; [`EtcdPort`] adds TLS and advertised URLs. [`import`] copies keys and leases from etcd.
//!
//! A request goes through three folders: `server` (gRPC, JSON, the table of methods), `services` (what each method means) and
//! `backend` (the node behind its access control).

mod backend;
pub mod import;
#[doc(hidden)]
pub mod proto;
mod server;
mod services;
pub mod snapshot_file;

pub use backend::REQUEST_BYTES;
pub use server::{EtcdPort, EtcdServer, ServeError, serve};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
