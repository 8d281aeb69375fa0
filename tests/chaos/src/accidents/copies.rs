//! An operator moves data directories file by file, or puts older copies back.
//!
//! With stores on a server, both need `store take-over`, and `housekeeping.rs` checks that a copy is refused.

use std::path::{Path, PathBuf};
use std::{fs, io};

use d_engine_core::directory::copy_dir;

use super::rig::storage_options;
use super::scripts::{LastBatch, witnesses, write_last_batch};
use super::site::{NODES, Site};
use crate::network::Id;

/// Stops the nodes together, and replaces each directory with a copy of itself.
pub(super) fn move_directories(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    if storage_options().next().is_some() {
        return Ok(());
    }
    for &node in nodes {
        site.machine(node).stop()?;
        let copy = save(site, node)?;
        replace(site, node, &copy)?;
    }
    site.attempt("the return of the moved nodes", |site| site.ailment().is_none()).map(drop)
}

/// Puts the victims back to the moment before a write that only nodes 1 and 2 have, unless all are victims. A node that still has the
/// write stays off.
pub(super) fn put_back(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    if storage_options().next().is_none() {
        roll_back_last_write(site, nodes)?;
    }
    witnesses(nodes).try_for_each(|node| site.machine(node).power_off())
}

fn roll_back_last_write(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    let _paused = site.clients.as_ref().map(|clients| site.rig.runtime.block_on(clients.pause()));
    NODES.into_iter().try_for_each(|node| site.machine(node).freeze(true))?;
    let copies: Vec<PathBuf> = nodes.iter().map(|node| save(site, *node)).collect::<io::Result<_>>()?;
    NODES.into_iter().try_for_each(|node| site.machine(node).freeze(false))?;
    let lagging = Some(3).filter(|node| !nodes.contains(node));
    lagging.iter().try_for_each(|node| site.machine(*node).power_off())?;
    let LastBatch { key, is_written, .. } = write_last_batch(site)?;
    if is_written && site.circumstances.keeps_last_write {
        site.ledger.acknowledge(&key);
    }
    NODES.into_iter().try_for_each(|node| site.machine(node).kill())?;
    nodes.iter().zip(&copies).try_for_each(|(node, copy)| replace(site, *node, copy))?;
    lagging.iter().try_for_each(|node| site.machine(*node).power_on())
}

fn save(site: &mut Site, node: Id) -> io::Result<PathBuf> {
    let copy = site.machine(node).log().with_file_name("copy");
    copy_dir(&site.machine(node).data(), &copy).map(|()| copy)
}

fn replace(site: &mut Site, node: Id, copy: &Path) -> io::Result<()> {
    let data = site.machine(node).data();
    fs::remove_dir_all(&data)?;
    copy_dir(copy, &data)?;
    fs::remove_dir_all(copy)
}

/// Copies a directory as a snapshot of its volume does, so that the node cannot tell the result from the original.
pub(super) fn copy_blocks(from: &Path, to: &Path) -> io::Result<()> {
    copy_dir(from, to)?;
    d_engine::internal::trust_copy(to).map_err(io::Error::other)
}
