//! Waits for the end of a disk fault that has stopped the node.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use d_engine::Node;
use d_engine::cluster::FailureKind;
use d_engine::storage::directory::OpenDirectory;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::log::warn;

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A full disk often still has room for a small file.
const PROBE_BYTES: usize = 1 << 20;
const EIO: i32 = 5;

/// Completes once the disk of a failed node has been seen to recover, and returns what the data directory is again. Never completes
/// if the failure has another cause. `stores` are its subdirectories, as they were while it ran.
pub(super) async fn until_over(node: &Node, stores: [OpenDirectory; 3]) -> &'static str {
    let dir = node.data_directory();
    match node.report().failure_kind {
        Some(FailureKind::ReadOnly | FailureKind::DiskFull) => {
            warn(format_args!("node {} will restart when its data directory is writable again", node.id()));
            until_ok(move || dir.check().and_then(|()| write_in(dir.path()))).await;
            return "writable";
        }
        Some(FailureKind::Damaged | FailureKind::Other) => {
            let stores = ["log", "snapshots", "kv"].map(|name| dir.path().join(name));
            if let Ok(Some(file)) = spawn_blocking(move || stores.iter().find_map(|store| unreadable(store))).await {
                warn(format_args!("node {} will restart when {} is readable again", node.id(), file.display()));
                until_ok(move || dir.check().and_then(|()| read(&file))).await;
                return "readable";
            }
        }
        Some(FailureKind::DirectoryReplaced) => {
            // The node's own verdict may concern a directory that was replaced before `stores` were opened.
            let check = move || dir.check().and_then(|()| stores.iter().try_for_each(OpenDirectory::check));
            if matches!(spawn_blocking(check.clone()).await, Ok(Err(_))) {
                until_ok(check).await;
                return "in place";
            }
        }
        _ => {}
    }
    std::future::pending().await
}

async fn until_ok(probe: impl Fn() -> io::Result<()> + Clone + Send + 'static) {
    loop {
        sleep(RETRY_AFTER).await;
        if matches!(spawn_blocking(probe.clone()).await, Ok(Ok(()))) {
            return;
        }
    }
}

fn write_in(dir: &Path) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(&vec![1; PROBE_BYTES])?;
    file.as_file().sync_all()
}

/// Returns a file at or below `path` that the device fails to read.
fn unreadable(path: &Path) -> Option<PathBuf> {
    let metadata = fs::metadata(path).ok()?;
    if metadata.is_dir() {
        return fs::read_dir(path).ok()?.flatten().find_map(|entry| unreadable(&entry.path()));
    }
    // Lock files are empty, and closing one would release its POSIX lock.
    let has_failed =
        cfg!(unix) && metadata.len() > 0 && read(path).is_err_and(|error| error.raw_os_error() == Some(EIO));
    has_failed.then(|| path.to_owned())
}

fn read(file: &Path) -> io::Result<()> {
    io::copy(&mut File::open(file)?, &mut io::sink()).map(drop)
}
