//! The Windows counterpart of `unix.rs`. The laws that would need an unsupported call are not checked.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
pub(crate) use std::os::windows::fs::symlink_dir;
use std::path::Path;
use std::process::{Child, ChildStdout};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

pub(crate) const TEMPORARY: &str = "TMP";

/// A pipe cannot be polled, so a thread reads it until the child exits.
pub(crate) struct Output(Receiver<io::Result<Vec<u8>>>);

impl Output {
    pub(crate) fn new(mut pipe: ChildStdout) -> Self {
        let (sender, chunks) = sync_channel(16);
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            loop {
                let chunk = pipe.read(&mut buffer).map(|count| buffer[..count].to_vec());
                if chunk.as_ref().is_ok_and(Vec::is_empty) || sender.send(chunk).is_err() {
                    return;
                }
            }
        });
        Self(chunks)
    }

    pub(crate) fn read(&mut self, bytes: &mut Vec<u8>, timeout: Duration) -> io::Result<Option<usize>> {
        match self.0.recv_timeout(timeout) {
            Ok(chunk) => bytes.write(&chunk?).map(Some),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Ok(Some(0)),
        }
    }
}

pub(crate) fn write_output(bytes: &[u8]) -> io::Result<usize> {
    let mut output = io::stdout().lock();
    output.write_all(bytes).and_then(|()| output.flush()).map(|()| bytes.len())
}

pub(crate) fn kill_group(_: &Child) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn pause(_: &Child) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn resume(_: &Child) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn shut_down(_: &File) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn is_root() -> bool {
    false
}

pub(crate) fn free_bytes(_: &Path) -> Option<u64> {
    None
}
