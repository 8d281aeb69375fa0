//! The wire layer: dialling, frames and their limits, the generated code, and its conversions to and from plain types.

pub(crate) mod channel;
mod codec;
pub(crate) mod convert;
pub(crate) mod credentials;
pub(crate) mod dial;
pub(crate) mod frame;
mod generated;
pub(crate) mod liveness;
pub(crate) mod names;
pub(crate) mod pipeline_frame;
pub(crate) mod route;
pub(crate) mod token_file;

pub(crate) use crate::api::{COMMAND_LEN_MAX, FRAME_LEN_MAX, Hello, SNAPSHOT_CHUNK_LEN_MAX};
pub(crate) use generated::{DESCRIPTORS, health, v1};

/// Builds a non-exhaustive struct of d-engine-api, for which Rust allows no struct expression here. Other fields keep their defaults.
macro_rules! filled {
    ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        let mut filled = $type::default();
        $(filled.$field = $crate::wire::filled!(@value $field $($value)?);)*
        filled
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
pub(crate) use filled;

/// Bytes after which a sender closes a frame; a single larger item is still sent.
pub(crate) const FRAME_LEN_TARGET: usize = 1 << 20;
/// HTTP/2 flow control: bytes in flight that the receiver has not read, on a stream and on a connection. Windows cost
/// memory only when used.
pub(crate) const WINDOW_LEN: u32 = 16 << 20;
/// Bytes of an HTTP/2 frame, at most: large values are sent in few frames.
pub(crate) const HTTP2_FRAME_LEN: u32 = 1 << 20;
