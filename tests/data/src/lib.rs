//! Unpacks the data of the releases, and provides the programs that wrote it. See this crate's README.
#![allow(clippy::unwrap_used, missing_docs, reason = "helpers of tests")]

pub mod binary;
pub mod journal;
pub mod notebook;
pub mod orders;
pub mod reminders;
pub mod small;
#[path = "../unpack.rs"]
mod unpacking;

use std::path::Path;
use std::time::{Duration, Instant};

use d_engine::{Node, NodeBuilder, NodeConfig};
use tempfile::TempDir;

/// The directory with one subdirectory for each release.
pub const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases");

/// The deadline for anything that a test waits for.
pub const WITHIN: Duration = Duration::from_secs(60);

/// Unpacks `releases/COMMIT/NAME.tar.zst` into a temporary directory.
pub fn unpack(commit: &str, name: &str) -> TempDir {
    unpacking::unpack(&format!("{commit}/{name}.tar.zst"))
}

pub fn config(dir: &Path) -> NodeConfig {
    NodeConfig::for_dir(dir).request_timeout_ms(60_000)
}

/// Starts a node and waits until it is ready.
pub async fn start(builder: NodeBuilder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    node
}

/// Polls until `done` returns true or the deadline passes, and returns the last result.
pub fn eventually(mut done: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + WITHIN;
    while !done() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}
