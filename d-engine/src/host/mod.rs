//! The machine that a node runs on, and the resources that this process uses.

pub(crate) mod data_fit;
#[cfg(feature = "server")]
mod inspect;
pub(crate) mod memory;
pub(crate) mod room;
#[cfg(feature = "server")]
pub(crate) mod space;

#[cfg(feature = "server")]
pub use inspect::inspect_host;
#[cfg(feature = "server")]
pub(crate) use inspect::look;
