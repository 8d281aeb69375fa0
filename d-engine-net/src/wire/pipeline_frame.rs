//! The frames of a pipeline that has a connection to itself, without HTTP/2.
//!
//! Each side begins with [`PREAMBLE`]. A frame is `kind u8 | length u32, big-endian | bytes`; those of kind [`BATCH`] are the
//! messages of the gRPC call `Pipeline/Open` as gRPC frames them.
//!
//! * The client sends its credentials, and waits. The node accepts with an empty batch, or refuses with [`END`].
//! * Each side sends an empty batch at every tick of its [`KeepAlive`](super::liveness::KeepAlive).
//! * A node that does not know these frames, or does not admit the connection, answers something else or nothing. The client then
//!   uses gRPC.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::frame::read_more;

/// The last byte is the version. No connection of a peer, of TLS or of HTTP begins with the first.
pub(crate) const PREAMBLE: [u8; 8] = *b"\xddENGINE\x01";

/// A `RequestBatch` or a `ResponseBatch`.
pub(crate) const BATCH: u8 = 0;
/// The client's first frame: its metadata, a line `name: value` for each entry.
pub(crate) const CREDENTIALS: u8 = 2;
/// The node's last frame: why the pipeline ends, in UTF-8.
pub(crate) const END: u8 = 3;

const HEADER_LEN: usize = 5;
/// A batch without requests or responses.
pub(crate) const EMPTY_BATCH: [u8; HEADER_LEN] = [BATCH, 0, 0, 0, 0];

/// Whether a connection with these first bytes means to speak frames.
pub(crate) fn is_framed(begun: &[u8]) -> bool {
    begun.first() == PREAMBLE.first()
}

/// Appends the header of a frame of `len` bytes.
pub(crate) fn put_header(to: &mut Vec<u8>, kind: u8, len: usize) {
    to.reserve(HEADER_LEN + len);
    to.push(kind);
    // Senders close a frame long before that.
    to.extend_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
}

/// Appends a frame.
pub(crate) fn put_frame(to: &mut Vec<u8>, kind: u8, bytes: &[u8]) {
    put_header(to, kind, bytes.len());
    to.extend_from_slice(bytes);
}

/// Whether the other side begins with [`PREAMBLE`].
pub(crate) async fn has_preamble(from: &mut (impl AsyncRead + Unpin)) -> bool {
    let mut preamble = [0; PREAMBLE.len()];
    from.read_exact(&mut preamble).await.is_ok() && preamble == PREAMBLE
}

/// Reads the kind and the bytes of a frame. Not cancel safe.
pub(crate) async fn read_frame(from: &mut (impl AsyncRead + Unpin), len_max: usize) -> io::Result<(u8, Bytes)> {
    let mut header = [0; HEADER_LEN];
    from.read_exact(&mut header).await?;
    let [kind, len @ ..] = header;
    let len = u32::from_be_bytes(len) as usize;
    if len > len_max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a frame of {len} bytes exceeds the maximum of {len_max}"),
        ));
    }
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        read_more(from, &mut bytes, len).await?;
    }
    Ok((kind, bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn version_1_has_these_bytes() {
        let mut bytes = PREAMBLE.to_vec();
        put_frame(&mut bytes, CREDENTIALS, b"a: b\n");
        put_frame(&mut bytes, BATCH, b"");
        put_frame(&mut bytes, END, b"why");
        assert_eq!(bytes, b"\xddENGINE\x01\x02\0\0\0\x05a: b\n\0\0\0\0\0\x03\0\0\0\x03why");
        let mut from = &bytes[..];
        assert!(has_preamble(&mut from).await);
        assert_eq!(read_frame(&mut from, 5).await.unwrap(), (CREDENTIALS, "a: b\n".into()));
        assert_eq!(read_frame(&mut from, 0).await.unwrap(), (BATCH, Bytes::new()));
        assert_eq!(read_frame(&mut from, 2).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
