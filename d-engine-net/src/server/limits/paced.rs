//! Holds back the events of watches while clients have many responses left to read.
//!
//! One large value would otherwise be copied for all its watchers at once, and the limit on unread responses would close them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Sleep, sleep};

use super::unread::Reader;

/// Events are sent in pieces, so that a client that is still reading a large one shows progress.
const PIECE_BYTES: usize = 64 << 10;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Paced {
    pub(super) pieces: VecDeque<Bytes>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Paced {
    pub(super) fn of_path(path: &str) -> Option<Box<Self>> {
        (path.contains(".Watch") || path.ends_with("/watch")).then(Box::default)
    }

    pub(super) fn poll_room(&mut self, reader: &Reader, context: &mut Context<'_>) -> Poll<()> {
        while reader.must_wait() {
            ready!(self.pause.get_or_insert_with(|| Box::pin(sleep(PAUSE))).as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(())
    }

    /// Counts `data` as unread, and returns its first piece.
    pub(super) fn split(&mut self, reader: &Arc<Reader>, data: &Bytes) -> Bytes {
        self.pieces.extend(data.chunks(PIECE_BYTES).map(|piece| reader.count(data.slice_ref(piece), 0)));
        self.pieces.pop_front().unwrap_or_default()
    }
}
