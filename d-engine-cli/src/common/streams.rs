//! Standard output and standard error. Writing to them never panics, and never blocks or stops a node.
//!
//! A command writes immediately and remembers whether that failed. A process that runs nodes calls [`never_wait`]
//! first. Each stream is then written by its own thread, and lines are dropped if the reader is too slow.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Lines queued for each stream, at most; further ones are dropped.
const QUEUED_MAX: usize = 4096;
/// Between two attempts to write to a non-blocking stream that is full.
const PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    Output,
    Error,
}

/// The reader has closed the pipe, as `head` does: it has what it wanted.
static IS_UNREAD: AtomicBool = AtomicBool::new(false);
/// Why standard output could not be written, except for a closed pipe.
static FAILURE: OnceLock<String> = OnceLock::new();
/// Standard output is for [`data`]: answers go to standard error.
static IS_FOR_DATA: AtomicBool = AtomicBool::new(false);
/// Of standard output and standard error.
static QUEUES: OnceLock<[Queue; 2]> = OnceLock::new();

/// Writes an answer; nothing after the first failure.
pub(crate) fn answer(bytes: &[u8]) {
    if IS_FOR_DATA.load(Ordering::Relaxed) {
        return write(Stream::Error, bytes);
    }
    write(Stream::Output, bytes);
}

/// Writes to a stream, by its thread if it has one.
pub(crate) fn write(stream: Stream, bytes: &[u8]) {
    if let Some(queues) = QUEUES.get() {
        return queues[stream as usize].push(bytes);
    }
    match stream {
        // There is nowhere left to report that standard error is closed.
        Stream::Error => drop(write_all(stream, bytes)),
        Stream::Output if is_open() => drop(data(bytes)),
        Stream::Output => {}
    }
}

/// Writes to standard output and remembers a failure.
///
/// # Errors
/// What the system says.
pub(crate) fn data(bytes: &[u8]) -> io::Result<()> {
    write_all(Stream::Output, bytes).inspect_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => IS_UNREAD.store(true, Ordering::Relaxed),
        _ => drop(FAILURE.set(error.to_string())),
    })
}

/// From now on standard output is for [`data`] alone.
pub(crate) fn keep_output_for_data() {
    IS_FOR_DATA.store(true, Ordering::Relaxed);
}

/// Whether answers can still be written. Commands that run until Ctrl-C end when they cannot.
pub(crate) fn is_open() -> bool {
    !IS_UNREAD.load(Ordering::Relaxed) && FAILURE.get().is_none()
}

/// Why the answer could not be written, if it could not.
pub(crate) fn failure() -> Option<&'static str> {
    FAILURE.get().map(String::as_str)
}

/// From now on one thread for each stream writes, so that a full pipe, a full disk or a closed stream neither blocks nor ends
/// the process. `lost` gives the line that stands in place of dropped ones.
pub(crate) fn never_wait(lost: fn(u64) -> String) {
    let queue = |stream| Queue::new(move |bytes| write_all(stream, bytes), lost);
    QUEUES.get_or_init(|| [Stream::Output, Stream::Error].map(queue));
}

/// Waits until everything is written, or until this time has passed.
pub(crate) fn flush(within: Duration) {
    let until = Instant::now() + within;
    QUEUES.get().into_iter().flatten().for_each(|queue| queue.flush(until));
}

/// Bypasses the buffer of the standard library, which would keep what a full disk refuses and try it again later.
fn write_all(stream: Stream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = match stream {
            Stream::Output => write_unbuffered(io::stdout(), bytes),
            Stream::Error => write_unbuffered(io::stderr(), bytes),
        };
        match written {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Another process that shares the terminal or pipe may have made it non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(unix)]
fn write_unbuffered(stream: impl std::os::fd::AsFd, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::io::write(stream, bytes)?)
}

/// Goes through the standard library, which converts text for a console.
#[cfg(windows)]
fn write_unbuffered(mut stream: impl io::Write, bytes: &[u8]) -> io::Result<usize> {
    stream.write_all(bytes).and_then(|()| stream.flush()).map(|()| bytes.len())
}

enum Job {
    Write(Vec<u8>),
    /// Answers once everything before it is written.
    Flush(SyncSender<()>),
}

/// One stream's lines, and the thread that writes them.
struct Queue {
    jobs: SyncSender<Job>,
    lost: Arc<AtomicU64>,
}

impl Queue {
    fn new(write: impl Fn(&[u8]) -> io::Result<()> + Send + 'static, lost_line: fn(u64) -> String) -> Self {
        let (jobs, waiting) = sync_channel(QUEUED_MAX);
        let lost = Arc::new(AtomicU64::new(0));
        let thread = std::thread::Builder::new().name("d-engine-output".to_owned());
        let lines_lost = Arc::clone(&lost);
        // Without the thread every line is dropped: a node is worth more than its log.
        let _ = thread.spawn(move || perform(&waiting, write, &lines_lost, lost_line));
        Self { jobs, lost }
    }

    fn push(&self, bytes: &[u8]) {
        if let Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) = self.jobs.try_send(Job::Write(bytes.into()))
        {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn flush(&self, until: Instant) {
        let (done, written) = sync_channel(1);
        let mut job = Job::Flush(done);
        while let Err(TrySendError::Full(back)) = self.jobs.try_send(job) {
            if Instant::now() >= until {
                return;
            }
            job = back;
            std::thread::sleep(PAUSE);
        }
        let _ = written.recv_timeout(until.saturating_duration_since(Instant::now()));
    }
}

fn perform(
    jobs: &Receiver<Job>,
    write: impl Fn(&[u8]) -> io::Result<()>,
    lost: &AtomicU64,
    lost_line: fn(u64) -> String,
) {
    for job in jobs {
        match job {
            Job::Write(bytes) => {
                // What a full disk or a closed stream refuses is dropped; the next line may succeed.
                let _ = write(&bytes);
                let count = lost.swap(0, Ordering::Relaxed);
                if count > 0 {
                    let _ = write(lost_line(count).as_bytes());
                }
            }
            Job::Flush(done) => drop(done.send(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_stream_without_a_reader_blocks_no_writer_and_counts_dropped_lines() {
        let (begin, begun) = channel::<()>();
        let (written, lines) = channel();
        let queue = Queue::new(
            move |bytes| {
                // Blocks, like a full pipe, until the test drops `begin`.
                let _ = begun.recv();
                written.send(String::from_utf8_lossy(bytes).into_owned()).map_err(io::Error::other)
            },
            |count| format!("{count} lost"),
        );
        for line in 0..QUEUED_MAX + 10 {
            queue.push(line.to_string().as_bytes());
        }
        queue.flush(Instant::now());
        drop(begin);
        queue.flush(Instant::now() + Duration::from_secs(30));
        let lines: Vec<String> = lines.try_iter().collect();
        let lost: usize = lines[1].trim_end_matches(" lost").parse().unwrap_or(0);
        assert_eq!((lines[0].as_str(), lines.len() - 1 + lost), ("0", QUEUED_MAX + 10), "{:?}", &lines[..3]);
    }
}
