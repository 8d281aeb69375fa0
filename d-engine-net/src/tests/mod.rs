//! End-to-end tests over real sockets on 127.0.0.1, with a fake node behind the server.

mod access;
mod calls;
pub(crate) mod certificates;
pub(crate) mod clock;
mod fake;
mod frames;
mod health;
mod http;
mod limits;
mod links;
mod listeners;
// Only Linux has several IPv4 loopback addresses.
#[cfg(target_os = "linux")]
mod names;
mod network;
mod sessions;
mod snapshots;
mod tls;
mod unary;
mod watches;
