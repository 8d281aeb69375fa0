//! Detects a connection whose other side has gone silent, without cutting off one that is only slow.
//!
//! A ping cannot tell the two apart, because it queues behind data. So any byte that arrives counts as a sign of life, and so does
//! a blocked write that makes progress. Written bytes may also wait in the buffers of the kernel or of a proxy, where their progress
//! is invisible, so silence is not counted until a slow link would have delivered them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// Ticks are counted instead of time, so that a process that was suspended does not blame the other side.
const TICK: Duration = Duration::from_millis(2500);
/// The bytes that a slow link delivers in one tick: 16 KiB/s.
const BYTES_PER_TICK: usize = 40 << 10;
/// Written bytes extend the timeout by two minutes at most.
const BACKLOG_MAX: usize = 48 * BYTES_PER_TICK;
/// The silent ticks that end a connection on which the other side sends at least every 3 s: 7.5 to 10 s.
pub(crate) const SILENT_TICKS: u32 = 3;
/// Turns off hyper's own timeout, which counts only the response to its ping.
pub(crate) const NO_PING_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Makes the kernel close the connection if the other host accepts none of the sent data for 30 s. A slow link keeps acknowledging,
/// so this shortens the extended timeout only for a host that is dead or has stopped reading.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has TCP_USER_TIMEOUT"))]
pub(crate) fn require_progress(socket: &TcpStream) {
    // On failure, the keep-alive timer still applies.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(socket).set_tcp_user_timeout(Some(Duration::from_secs(30)));
}

/// The timer that watches one connection.
pub(crate) struct KeepAlive {
    ticks: Interval,
    silent_ticks: u32,
    silent_ticks_max: u32,
    /// Written bytes that a slow link would not have delivered yet.
    backlog: usize,
    activity: Arc<Activity>,
}

/// What has happened on the connection since the last tick.
struct Activity {
    is_alive: AtomicBool,
    written: AtomicUsize,
}

impl KeepAlive {
    /// Watches what `stream` reads and writes. The caller polls [`tick`](KeepAlive::tick).
    pub(crate) fn watch<S>(stream: S) -> (Self, Watched<S>) {
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let activity = Arc::new(Activity { is_alive: AtomicBool::new(true), written: AtomicUsize::new(0) });
        let watched = Watched { stream, activity: Arc::clone(&activity), is_blocked: false, keep_alive: None };
        (Self { ticks, silent_ticks: 0, silent_ticks_max: SILENT_TICKS, backlog: 0, activity }, watched)
    }

    /// Waits for the next tick. Cancel safe.
    ///
    /// # Errors
    /// `TimedOut` if the other side is silent.
    pub(crate) async fn tick(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_tick(context)).await
    }

    fn poll_tick(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.ticks.poll_tick(context));
        let backlog = self.backlog.saturating_add(self.activity.written.swap(0, Ordering::Relaxed));
        self.backlog = backlog.min(BACKLOG_MAX).saturating_sub(BYTES_PER_TICK);
        let is_alive = self.activity.is_alive.swap(false, Ordering::Relaxed) || self.backlog > 0;
        self.silent_ticks = if is_alive { 0 } else { self.silent_ticks + 1 };
        if self.silent_ticks < self.silent_ticks_max {
            return Poll::Ready(Ok(()));
        }
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "keep-alive timed out")))
    }
}

/// A stream that reports its activity to a [`KeepAlive`].
pub(crate) struct Watched<S> {
    stream: S,
    activity: Arc<Activity>,
    /// The last write found no room.
    is_blocked: bool,
    /// `None`: the owner of the stream polls the timer.
    keep_alive: Option<KeepAlive>,
}

impl<S> Watched<S> {
    /// Wraps a stream so that an operation that has to wait fails after this many silent ticks.
    pub(crate) fn until_silent(stream: S, silent_ticks_max: u32) -> Self {
        let (keep_alive, watched) = KeepAlive::watch(stream);
        Self { keep_alive: Some(KeepAlive { silent_ticks_max, ..keep_alive }), ..watched }
    }

    fn unless_silent<T>(&mut self, polled: Poll<io::Result<T>>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        match &mut self.keep_alive {
            Some(keep_alive) if polled.is_pending() => loop {
                ready!(keep_alive.poll_tick(context))?;
            },
            _ => polled,
        }
    }

    fn written(&mut self, polled: Poll<io::Result<usize>>, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let was_blocked = std::mem::replace(&mut self.is_blocked, polled.is_pending());
        if let Poll::Ready(Ok(written)) = polled {
            self.activity.written.fetch_add(written, Ordering::Relaxed);
            if was_blocked {
                self.activity.is_alive.store(true, Ordering::Relaxed);
            }
        }
        self.unless_silent(polled, context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.activity.is_alive.store(true, Ordering::Relaxed);
        }
        self.unless_silent(polled, context)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(polled, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.written(polled, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.unless_silent(polled, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.unless_silent(polled, context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_ends_a_connection_within_ten_seconds_and_a_byte_prevents_it() {
        let (mut keep_alive, mut reader) = KeepAlive::watch(&[0_u8; 100][..]);
        for _ in 0..10 {
            keep_alive.tick().await.unwrap();
            reader.read_u8().await.unwrap();
        }
        let since = Instant::now();
        while keep_alive.tick().await.is_ok() {}
        assert_eq!(since.elapsed(), Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn buffered_bytes_extend_the_timeout_by_up_to_two_minutes() {
        for (written, seconds) in [(100, 10.0), (1 << 20, 70.0), (16 << 20, 125.0)] {
            let (near, _far) = duplex(written);
            let (mut near, since) = (Watched::until_silent(near, SILENT_TICKS), Instant::now());
            near.write_all(&vec![0; written]).await.unwrap();
            assert_eq!(near.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert_eq!(since.elapsed(), Duration::from_secs_f64(seconds), "{written}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_lasts_as_long_as_the_other_side_reads() {
        let (near, mut far) = duplex(1);
        let (mut near, since) = (Watched::until_silent(near, SILENT_TICKS), Instant::now());
        let reading = async {
            for _ in 0..100 {
                sleep(Duration::from_secs(6)).await;
                far.read_u8().await.unwrap();
            }
        };
        let (written, ()) = tokio::join!(near.write_all(&[0; 200]), reading);
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!((600..=610).contains(&since.elapsed().as_secs()), "{:?}", since.elapsed());
    }
}
