//! A simulated disk that tracks what has been synced, and can produce every image that a crash may leave.
//!
//! For tests of code that does its I/O through [`Vfs`](super::Vfs). All state is in memory, all randomness comes from the seeds given, and
//! clones are handles of the same disk.
//!
//! * [`SimDisk::burn_after`] cuts the power after a number of operations. The images come from
//!   [`SimDisk::after_power_cut`], which keeps any part of the unsynced data, and [`SimDisk::after_kill`], which keeps
//!   all of it.
//! * [`SimDisk::fail`] makes operations fail. As in the operating system, a failed sync leaves pages that look clean
//!   but are not durable, so a later sync does nothing.
//! * [`SimDisk::set_full`] and [`SimDisk::set_capacity`] fill the disk. After [`SimDisk::copy_on_write`], overwrites
//!   need space too.

mod inode;
#[cfg(test)]
mod tests;
mod vfs;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

use d_engine_core::sync::lock;
use inode::{Inode, NameChange};

const SECTOR: usize = 512;
const PAGE: usize = 4096;

/// What a disk may be asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// [`VfsFile::read_exact_at`](super::VfsFile::read_exact_at).
    Read,
    /// [`VfsFile::write_all_at`](super::VfsFile::write_all_at).
    Write,
    /// [`VfsFile::sync_data`](super::VfsFile::sync_data).
    Sync,
    /// [`Vfs::open`](super::Vfs::open) and [`Vfs::create`](super::Vfs::create).
    Open,
    /// [`Vfs::rename`](super::Vfs::rename).
    Rename,
    /// [`Vfs::remove`](super::Vfs::remove).
    Remove,
    /// [`Vfs::sync_dir`](super::Vfs::sync_dir).
    SyncDir,
}

/// Operations that are going to fail.
#[derive(Debug, Clone, Copy)]
struct Fault {
    operation: Operation,
    skipped: u64,
    count: u64,
    /// The only thread that is affected, if any.
    thread: Option<ThreadId>,
}

#[derive(Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// Since the last sync of a directory; the journal keeps their order.
    changes: Vec<NameChange>,
    locked: Vec<PathBuf>,
    /// Operations that change something, until the power fails.
    fuse: Option<u64>,
    operations: u64,
    bytes_read: u64,
    faults: Vec<Fault>,
    full: bool,
    capacity: Option<u64>,
    /// Pages that a full disk of this kind still takes before it refuses to overwrite.
    copies: Option<u64>,
    refuses_names: bool,
    /// New files that cannot be opened any more.
    descriptors: Option<u64>,
}

/// A disk in memory.
#[derive(Debug, Clone, Default)]
pub struct SimDisk(Arc<Mutex<State>>);

impl SimDisk {
    /// An empty disk that works.
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// The power fails during the `operations`th change from now on: that one and all after it fail.
    pub fn burn_after(&self, operations: u64) {
        self.state().fuse = Some(operations);
    }

    /// Whether the power has failed.
    pub fn is_dead(&self) -> bool {
        self.state().fuse == Some(0)
    }

    /// How many operations that change something were asked for.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// How many bytes were read.
    pub fn bytes_read(&self) -> u64 {
        self.state().bytes_read
    }

    /// After the next `skipped` operations of this kind, `count` fail with an input/output error.
    pub fn fail(&self, operation: Operation, skipped: u64, count: u64) {
        self.state().faults.push(Fault { operation, skipped, count, thread: None });
    }

    /// Fails the calling thread's next operation of this kind. Unlike with [`SimDisk::fail`], a store's background thread cannot
    /// consume the fault.
    pub fn fail_on_this_thread(&self, operation: Operation) {
        self.state().faults.push(Fault { operation, skipped: 0, count: 1, thread: Some(thread::current().id()) });
    }

    /// While full, no file gets longer and none is made.
    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// From now on a full disk needs space to overwrite or rename a file, as btrfs does, and XFS where a file shares its bytes
    /// with a copy. It overwrites `pages_left` pages more and refuses the rest, also within one write.
    pub fn copy_on_write(&self, pages_left: u64) {
        self.state().copies = Some(pages_left);
    }

    /// Whether there is no space for a file's new name.
    pub fn refuse_names(&self, refused: bool) {
        self.state().refuses_names = refused;
    }

    /// How many more files and directories can be opened; `None`: any number.
    pub fn set_descriptors(&self, left: Option<u64>) {
        self.state().descriptors = left;
    }

    /// The most bytes that all named files together may have.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// Bytes of all named files together.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// The names of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.state().names.keys().filter(|path| path.file_name().is_some_and(|name| name != ".")).cloned().collect()
    }

    /// Changes the bytes of a file behind the back of the store, durably, as a decaying disk does.
    ///
    /// # Errors
    /// There is no such file.
    pub fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.inode(path)?;
        let inode = &mut state.inodes[inode];
        change(&mut inode.current);
        inode.durable.clone_from(&inode.current);
        Ok(())
    }

    /// What a process finds that starts after another one was killed: everything, durable or not. Another disk; this one
    /// stays as it is.
    pub fn after_kill(&self) -> SimDisk {
        let state = self.state();
        SimDisk(Arc::new(Mutex::new(State {
            inodes: state.inodes.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            changes: state.changes.clone(),
            capacity: state.capacity,
            ..State::default()
        })))
    }

    /// One of the disks that a power cut may leave, chosen by the seed: any subset of unsynced writes, torn at sectors or
    /// pages and in any order, garbage in pages that were being written, any beginning of the name changes. Another disk;
    /// this one stays as it is.
    pub fn after_power_cut(&self, seed: u64) -> SimDisk {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let state = self.state();
        // All, none, or a coin for each: the extremes are where the mistakes are.
        let odds = [0, 100, 50, 90, 10][rng.usize(..5)];
        let unit = [SECTOR, PAGE][rng.usize(..2)];
        let mut names = state.durable_names.clone();
        let survivors = match odds {
            0 => 0,
            100 => state.changes.len(),
            _ => rng.usize(..=state.changes.len()),
        };
        for change in &state.changes[..survivors] {
            change.apply(&mut names);
        }
        // Files without a name are gone: nobody will ever open them.
        let mut inodes = vec![Inode::default(); state.inodes.len()];
        for inode in names.values() {
            inodes[*inode] = state.inodes[*inode].torn(rng, odds, unit);
        }
        let capacity = state.capacity;
        let durable_names = names.clone();
        SimDisk(Arc::new(Mutex::new(State { inodes, names, durable_names, capacity, ..State::default() })))
    }
}

impl State {
    fn spend(&mut self) -> io::Result<()> {
        self.operations += 1;
        match &mut self.fuse {
            Some(0) => Err(io::Error::other("simulated power failure: the disk is offline")),
            Some(left) => {
                *left -= 1;
                if *left == 0 { Err(io::Error::other("simulated power failure during the operation")) } else { Ok(()) }
            }
            None => Ok(()),
        }
    }

    /// An error if this operation is one of those that are to fail.
    fn strike(&mut self, operation: Operation) -> io::Result<()> {
        let due = self
            .faults
            .iter_mut()
            .find(|fault| fault.operation == operation && fault.thread.is_none_or(|id| id == thread::current().id()));
        match due {
            None => return Ok(()),
            Some(Fault { skipped, .. }) if *skipped > 0 => {
                *skipped -= 1;
                return Ok(());
            }
            Some(fault) => fault.count = fault.count.saturating_sub(1),
        }
        self.faults.retain(|fault| fault.count > 0);
        Err(io::Error::other(format!("injected I/O error in a {operation:?} operation")))
    }

    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.changes.push(change);
    }

    fn inode(&self, path: &Path) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such file"))
    }

    /// One journal for all directories, as file systems have.
    fn sync_names(&mut self) -> io::Result<()> {
        self.spend()?;
        self.strike(Operation::SyncDir)?;
        self.durable_names = self.names.clone();
        self.changes.clear();
        Ok(())
    }

    fn used(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[*inode].current.len() as u64).sum()
    }

    fn has_room(&self, more: usize) -> bool {
        more == 0 || (!self.full && self.capacity.is_none_or(|capacity| self.used() + more as u64 <= capacity))
    }

    /// How many of `len` bytes at `start` can be overwritten.
    fn copyable(&mut self, start: usize, len: usize) -> usize {
        let Some(left) = self.copies.as_mut().filter(|_| self.full) else { return len };
        let pages = (start + len).div_ceil(PAGE) - start / PAGE;
        let taken = (pages as u64).min(*left);
        *left -= taken;
        ((start / PAGE + taken as usize) * PAGE).saturating_sub(start).min(len)
    }

    /// An error if there is no file descriptor left.
    fn open_one(&mut self) -> io::Result<()> {
        const EMFILE: i32 = 24;
        match &mut self.descriptors {
            Some(0) => Err(io::Error::from_raw_os_error(EMFILE)),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}
