//! Writes sled's buffer to its file at intervals, so that the file of an idle store does not end in the middle of a batch.
//!
//! sled's own flusher also moves pages. Once half of the segments are free, each one that it fills makes it move another, so it may
//! never stop writing. With this one, only writes move pages.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use sled::Db;

const INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Flusher {
    /// Dropping this ends the thread.
    running: Sender<()>,
    thread: JoinHandle<()>,
}

impl Flusher {
    pub(super) fn start(db: Db) -> io::Result<Self> {
        let (running, stopped) = mpsc::channel();
        // sled keeps the error of a failed flush, and returns it from the next write.
        let run =
            move || while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) && db.flush().is_ok() {};
        Ok(Self { running, thread: thread::Builder::new().name("sled-flush".into()).spawn(run)? })
    }

    /// Waits until the thread has dropped its handle of the database.
    pub(super) fn stop(self) {
        drop(self.running);
        // A panic has dropped the handle too.
        let _ = self.thread.join();
    }
}
