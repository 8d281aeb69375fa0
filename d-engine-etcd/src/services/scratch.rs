//! A large temporary file that is discarded in the background.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::runtime::Handle;

/// On a file system that discards freed blocks, freeing a large file at once would stall the log's fsyncs.
const FREE_STEP: u64 = 4 << 20;
const FREE_PAUSE: Duration = Duration::from_millis(5);

/// Empties and closes its file on the blocking pool when it is dropped, because freeing a large file blocks the thread.
pub(super) struct Scratch(Option<File>);

impl Scratch {
    /// Creates an unnamed file. It prefers `directory`, because a container may have no other writable one, but an in-memory node has none.
    pub(super) fn create(directory: &Path) -> io::Result<(File, Self)> {
        let file = tempfile::tempfile_in(directory).or_else(|_| tempfile::tempfile())?;
        Ok((file.try_clone()?, Self(Some(file))))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let (Some(file), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            // If this fails, closing the file still frees its space.
            runtime.spawn_blocking(move || empty(&file));
        }
    }
}

fn empty(file: &File) -> io::Result<()> {
    for step in (0..file.metadata()?.len().div_ceil(FREE_STEP)).rev() {
        file.set_len(step * FREE_STEP)?;
        std::thread::sleep(FREE_PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[tokio::test]
    async fn dropping_the_guard_empties_the_file() {
        let ((file, scratch), began) = (Scratch::create(Path::new("missing")).unwrap(), Instant::now());
        file.set_len(2 * FREE_STEP + 100).unwrap();
        drop(scratch);
        while file.metadata().unwrap().len() > 0 {
            assert!(began.elapsed().as_secs() < 120, "the file was not emptied");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
