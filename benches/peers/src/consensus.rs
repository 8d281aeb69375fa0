//! Compares consensus without disk, network or encoding, in the style of openraft's own benchmark: three nodes in one
//! process, with in-memory messages and logs, a counting state machine and commands of a few bytes.

use std::path::Path;

use cluster_bench::Work;

use crate::Result;
use crate::alternate::{self, Rounds};
use crate::cluster::Data;
use crate::subject::Measure;

mod core;
#[cfg(feature = "openraft")]
mod openraft;
mod ours;

/// In the order of the report.
const SYSTEMS: &[&str] = &["consensus", "core", "openraft"];
/// Every system takes a snapshot after this many entries, as in openraft's own benchmark, so that logs stay bounded.
const SNAPSHOT_ENTRIES: u64 = 500_000;

/// Starts the system with this name in this process; `None` if there is no such system.
pub async fn start(name: &str) -> Option<Result<Vec<Box<dyn Measure>>>> {
    Some(match name {
        "consensus" => ours::start().await,
        "core" => core::start(),
        #[cfg(feature = "openraft")]
        "openraft" => openraft::start().await,
        _ => return None,
    })
}

/// Compares writes.
pub fn measure(dir: &Path, rounds: &Rounds) -> Result<()> {
    let data = Data { keys: 1, value_bytes: 0 };
    alternate::measure(SYSTEMS, dir, data, &[(Work::Put, rounds.clients.clone())], rounds)
}
