//! The gRPC services, which the framed protocol shares.

pub(super) mod access_service;
mod admission;
mod app;
pub(super) mod cluster;
pub(super) mod framed;
pub(super) mod health;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod pipeline;
pub(super) mod reflection;
pub(super) mod services;
pub(super) mod snapshots;
pub(super) mod traced;
pub(super) mod watch;
