//! A slow consistency check during writes. It enlarges redb's file, which the node then replaces with a smaller copy.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use d_engine_net::Txn;

use super::setup::{BALLAST_KEYS, ballast};
use super::site::Site;
use crate::network::Id;

/// At this rate, hashing the ballast takes 9 s, and three times as long during writes.
const SLOW_CHECKS: &[&str] = &["repair.scrub_bytes_per_s=131072"];
/// A node also reclaims space two seconds after its start, which must not be what shrinks the file.
const AFTER_START: Duration = Duration::from_secs(3);
/// The time allowed for starting a check. `verify` would wait for its end, but the writes must overlap it.
const CHECK_START: Duration = Duration::from_secs(2);
/// A file of this size is worth copying.
const GROWN_BYTES: u64 = 20 << 20;

/// Returns while the check is still running, so that the copy coincides with the other accident of a pair.
pub(super) fn grow_file(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        site.machine(node).reconfigure(SLOW_CHECKS)?;
    }
    site.attempt("a start", |site| nodes.iter().all(|node| site.is_ready(*node)))?;
    site.pass(AFTER_START)?;
    let inodes = Vec::from_iter(nodes.iter().map(|node| file(site, *node).map(|file| file.ino())));
    site.call(async |client| Ok(tokio::time::timeout(CHECK_START, client.verify()).await));
    site.attempt("the growth of the file", |site| {
        // One request, so that even a busy machine writes enough before the check ends.
        site.call(async |client| client.txn((0..BALLAST_KEYS).map(ballast).fold(Txn::new(), Txn::then)).await);
        // If the check ends first, the node may copy a file that is still a little smaller.
        let has_grown = |(node, inode): (&Id, &Option<u64>)| {
            file(site, *node).is_none_or(|file| bytes(&file) > GROWN_BYTES || Some(file.ino()) != *inode)
        };
        nodes.iter().all(|node| site.make_snapshot(*node)) && nodes.iter().zip(&inodes).all(has_grown)
    })
    .map(drop)
}

/// Waits for the copy, and restarts the nodes on it.
pub(super) fn restart_on_copy(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    site.attempt("a copy of the file", |site| {
        nodes.iter().all(|node| file(site, *node).is_none_or(|file| bytes(&file) < GROWN_BYTES / 2))
    })?;
    nodes.iter().try_for_each(|node| site.machine(*node).reconfigure(&[]))
}

/// redb's file, or `None` on another engine.
fn file(site: &Site, node: Id) -> Option<Metadata> {
    site.machines[&node].data().join("kv/store").metadata().ok().filter(Metadata::is_file)
}

fn bytes(file: &Metadata) -> u64 {
    file.blocks() * 512
}
