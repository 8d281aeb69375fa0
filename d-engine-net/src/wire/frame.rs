//! The framing between two nodes, on a TCP connection to the port that also serves gRPC.
//!
//! Each side starts with [`PREAMBLE`], whose first byte differs from that of any HTTP/2 connection. Each frame is a
//! four-byte little-endian length followed by a `PeerFrame`.
//!
//! A gRPC stream would wake four tasks per message. Here, the thread that runs the sender's event loop writes to the
//! socket, and the task that reads from it runs the receiver's event loop.

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use prost::Message as _;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::wire::v1::peer_frame::Frame;
use crate::wire::{FRAME_LEN_MAX, v1};

/// Begins each direction of a connection; the last byte is the version of the framing.
pub(crate) const PREAMBLE: [u8; 8] = *b"\xdeENGINE\x01";
/// Bytes of a Hello or a Refusal, at most: a node that is not known yet gets no larger buffer.
const GREETING_LEN_MAX: usize = 64 << 10;
/// Bytes of the read buffer.
const READ_LEN: usize = 64 << 10;
const HEADER_LEN: usize = 4;
/// The minimum time and bytes between two reports of an incomplete frame. The bytes keep a link that has all but stopped from
/// counting as alive.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_LEN: usize = 4 << 10;

/// Time for a refused connection to be ended by the other side, before this node ends it.
pub(crate) const REFUSED_TIMEOUT: Duration = Duration::from_millis(500);
/// A peer that vanishes without ending its connection is noticed within this time, by the sender and by the receiver.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
const KEEPALIVE_TIME: Duration = Duration::from_secs(3);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Sets the options of a socket between nodes: small messages leave at once, and a broken connection is noticed.
pub(crate) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    // Without it, TCP resends unacknowledged bytes for a quarter of an hour.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    Ok(())
}

/// Appends a frame to `to`.
pub(crate) fn put_frame(to: &mut Vec<u8>, frame: Frame) {
    let frame = v1::PeerFrame { frame: Some(frame) };
    let len = frame.encoded_len();
    to.reserve(HEADER_LEN + len);
    // Senders close a frame before it holds FRAME_LEN_MAX bytes.
    to.extend_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes());
    // It fails only for want of room, which a vector makes.
    let _ = frame.encode(to);
}

/// Why no frame was read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{0}")]
    Broken(#[from] io::Error),
    #[error("malformed frame: {0}")]
    Malformed(String),
}

impl ReadError {
    /// The peer has ended the connection between two frames.
    pub(crate) fn is_end(&self) -> bool {
        matches!(self, Self::Broken(error) if error.kind() == io::ErrorKind::UnexpectedEof)
    }
}

/// Reads the [`PREAMBLE`] of the other side.
pub(crate) async fn read_preamble(from: &mut (impl AsyncRead + Unpin)) -> Result<(), ReadError> {
    let mut preamble = [0; PREAMBLE.len()];
    from.read_exact(&mut preamble).await?;
    if preamble == PREAMBLE {
        return Ok(());
    }
    Err(ReadError::Malformed(if preamble[..PREAMBLE.len() - 1] == PREAMBLE[..PREAMBLE.len() - 1] {
        format!(
            "the peer uses framing version {}, but this node uses version {}; upgrade the older node",
            preamble[7], PREAMBLE[7]
        )
    } else {
        "the server at this address is not a d-engine node".to_owned()
    }))
}

/// Reads a Hello or a Refusal. `None`: a frame of an unknown kind.
pub(crate) async fn read_greeting(from: &mut (impl AsyncRead + Unpin)) -> Result<Option<Frame>, ReadError> {
    read_frame(from, GREETING_LEN_MAX, || ()).await
}

async fn read_frame(
    from: &mut (impl AsyncRead + Unpin),
    len_max: usize,
    mut on_progress: impl FnMut(),
) -> Result<Option<Frame>, ReadError> {
    let mut header = [0; HEADER_LEN];
    from.read_exact(&mut header).await?;
    let len = u32::from_le_bytes(header) as usize;
    if len > len_max {
        return Err(ReadError::Malformed(format!("the frame length of {len} bytes exceeds the maximum of {len_max}")));
    }
    // One allocation for all entries of a frame, which are slices of it.
    let mut bytes = Vec::with_capacity(len);
    let mut reported = None;
    while bytes.len() < len {
        let filled = bytes.len();
        if filled > 0 {
            let (at, since) = *reported.get_or_insert_with(|| (0, Instant::now()));
            if filled - at >= PROGRESS_LEN && since.elapsed() >= PROGRESS_INTERVAL {
                reported = Some((filled, Instant::now()));
                on_progress();
            }
        }
        read_more(from, &mut bytes, len).await?;
    }
    let frame = v1::PeerFrame::decode(Bytes::from(bytes)).map_err(|error| ReadError::Malformed(error.to_string()))?;
    Ok(frame.frame)
}

/// Reads at least one more byte of a frame of `len` bytes into `bytes`, without zeroing the space first.
pub(super) async fn read_more(from: &mut (impl AsyncRead + Unpin), bytes: &mut Vec<u8>, len: usize) -> io::Result<()> {
    let missing = len - bytes.len();
    match from.read_buf(&mut bytes.limit(missing)).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Reads frames through a buffer.
pub(crate) struct FrameReader<R> {
    from: BufReader<R>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(from: R) -> Self {
        Self { from: BufReader::with_capacity(READ_LEN, from) }
    }

    /// Waits for a frame, and calls `on_progress` repeatedly while it arrives slowly. Returns `None` for an unknown kind of frame.
    pub(crate) async fn read(&mut self, on_progress: impl FnMut()) -> Result<Option<Frame>, ReadError> {
        read_frame(&mut self.from, FRAME_LEN_MAX, on_progress).await
    }

    /// Whether the next frame is in the buffer as a whole.
    pub(crate) fn has_frame(&self) -> bool {
        let buffered = self.from.buffer();
        buffered.first_chunk().is_some_and(|header: &[u8; HEADER_LEN]| {
            buffered.len() - HEADER_LEN >= u32::from_le_bytes(*header) as usize
        })
    }

    /// The socket; what is buffered is lost.
    pub(crate) fn into_inner(self) -> R {
        self.from.into_inner()
    }
}

/// Sends the last bytes of a connection that is refused, and reads until the other side ends it: to close a socket with
/// unread input discards what was sent.
pub(crate) async fn send_last(mut reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin, bytes: &[u8]) {
    let sent = async {
        writer.write_all(bytes).await?;
        writer.shutdown().await?;
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
    };
    // An error or a timeout: the other side has gone, or does not end the connection.
    let _ = timeout(REFUSED_TIMEOUT, sent).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(why: &str) -> Frame {
        Frame::Refusal(v1::Refusal { why: why.to_owned(), ..Default::default() })
    }

    #[tokio::test]
    async fn frames_are_read_as_they_were_put_however_they_arrive() {
        let (mut sender, receiver) = tokio::io::duplex(1000);
        let mut reader = FrameReader::new(receiver);
        let mut bytes = Vec::new();
        let whys = ["a".to_owned(), String::new(), "b".repeat(3 * READ_LEN)];
        for why in &whys {
            put_frame(&mut bytes, refusal(why));
        }
        let writer = tokio::spawn(async move {
            for piece in bytes.chunks(700) {
                sender.write_all(piece).await.unwrap();
            }
        });
        for why in &whys {
            assert_eq!(reader.read(|| ()).await.unwrap(), Some(refusal(why)));
        }
        assert!(!reader.has_frame());
        writer.await.unwrap();
        assert!(reader.read(|| ()).await.unwrap_err().is_end());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_frame_reports_progress_unless_it_has_all_but_stopped() {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, refusal(&"a".repeat(10 * PROGRESS_LEN)));
        for (piece_len, pause, expected) in [(PROGRESS_LEN, 0, 0), (PROGRESS_LEN, 100, 9), (64, 100, 9)] {
            let (mut sender, receiver) = tokio::io::duplex(READ_LEN);
            let (mut reader, mut reports) = (FrameReader::new(receiver), 0);
            let sending = async {
                for piece in bytes.chunks(piece_len) {
                    sender.write_all(piece).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
            };
            let (frame, ()) = tokio::join!(reader.read(|| reports += 1), sending);
            assert!(frame.unwrap().is_some());
            assert_eq!(reports, expected, "{piece_len} bytes every {pause} ms");
        }
    }

    #[tokio::test]
    async fn a_frame_that_has_arrived_is_seen_before_it_is_read() {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, refusal("one"));
        put_frame(&mut bytes, refusal("two"));
        let mut reader = FrameReader::new(&bytes[..]);
        reader.read(|| ()).await.unwrap();
        assert!(reader.has_frame());
        let mut reader = FrameReader::new(&bytes[..bytes.len() - 1]);
        reader.read(|| ()).await.unwrap();
        assert!(!reader.has_frame());
    }

    #[tokio::test]
    async fn lengths_that_cannot_be_and_bytes_that_are_no_frame_are_malformed() {
        for bytes in [&u32::MAX.to_le_bytes()[..], &[2, 0, 0, 0, 0xff, 0xff]] {
            assert!(matches!(FrameReader::new(bytes).read(|| ()).await, Err(ReadError::Malformed(_))));
        }
    }

    #[tokio::test]
    async fn another_protocol_is_named() {
        let mut other = &b"HTTP/1.1 400 Bad Request"[..];
        assert!(read_preamble(&mut other).await.unwrap_err().to_string().contains("not a d-engine node"));
        let mut newer = PREAMBLE;
        newer[7] = 2;
        assert!(read_preamble(&mut &newer[..]).await.unwrap_err().to_string().contains("version 2"));
        read_preamble(&mut &PREAMBLE[..]).await.unwrap();
        let mut long = &(1_u32 << 20).to_le_bytes()[..];
        assert!(matches!(read_greeting(&mut long).await, Err(ReadError::Malformed(_))));
    }
}
