//! A buffer in front of an application's stream, so that the event loop neither waits for the stream nor runs its code.

use std::io;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::sync::lock;

const CAPACITY: usize = 256 << 10;

/// Accepts bytes from any thread. Dropping it drops the stream.
pub(crate) struct Outbox {
    buffer: Arc<Buffer>,
    /// Changes when a full buffer has been taken, and closes when the stream has failed.
    drained: watch::Receiver<()>,
    _task: JoinSet<io::Result<()>>,
}

#[derive(Default)]
struct Buffer {
    bytes: Mutex<Vec<u8>>,
    filled: Notify,
}

impl Outbox {
    pub(super) fn new(stream: impl AsyncWrite + Send + Unpin + 'static) -> Self {
        let (buffer, (draining, drained), mut task) = (Arc::<Buffer>::default(), watch::channel(()), JoinSet::new());
        task.spawn(drain(Arc::clone(&buffer), draining, stream));
        Self { buffer, drained, _task: task }
    }

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.drained.has_changed().map_err(|_| io::ErrorKind::BrokenPipe)?;
        let mut buffered = lock(&self.buffer.bytes);
        let len = bytes.len().min(CAPACITY - buffered.len());
        buffered.extend_from_slice(&bytes[..len]);
        drop(buffered);
        self.buffer.filled.notify_one();
        if len == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(len) }
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        let mut drained = self.drained.clone();
        let room = drained.wait_for(|()| lock(&self.buffer.bytes).len() < CAPACITY).await;
        room.map(drop).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

async fn drain(buffer: Arc<Buffer>, drained: watch::Sender<()>, mut stream: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut taken = Vec::new();
    loop {
        buffer.filled.notified().await;
        std::mem::swap(&mut taken, &mut *lock(&buffer.bytes));
        if taken.len() == CAPACITY {
            drained.send_replace(());
        }
        stream.write_all(&taken).await?;
        // A tunnel may hold small messages back indefinitely.
        stream.flush().await?;
        taken.clear();
    }
}
