//! The files and directory entries of the simulated disk: their durable and unsynced state, and the effect of a power cut.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::PAGE;

#[derive(Debug, Clone, Default)]
pub(super) struct Inode {
    pub(super) durable: Vec<u8>,
    pub(super) current: Vec<u8>,
    /// Writes since the last sync, in order.
    pub(super) pending: Vec<(usize, Vec<u8>)>,
}

#[derive(Debug, Clone)]
pub(super) enum NameChange {
    Link(PathBuf, usize),
    Unlink(PathBuf),
}

impl NameChange {
    pub(super) fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Self::Link(path, inode) => {
                names.retain(|_, held| held != inode);
                names.insert(path.clone(), *inode);
            }
            Self::Unlink(path) => {
                names.remove(path);
            }
        }
    }
}

impl Inode {
    pub(super) fn torn(&self, rng: &mut fastrand::Rng, odds: u8, unit: usize) -> Inode {
        let mut bytes = self.durable.clone();
        for (offset, data) in &self.pending {
            let mut at = *offset;
            let end = offset + data.len();
            while at < end {
                let stop = ((at / unit + 1) * unit).min(end);
                if rng.u8(..100) < odds {
                    put(&mut bytes, at, &data[at - offset..stop - offset]);
                }
                at = stop;
            }
            // The page that was being written when the power went may hold anything.
            if rng.u8(..100) < 10 && (1..100).contains(&odds) {
                let page = (offset + rng.usize(..data.len().max(1))) / PAGE * PAGE;
                let garbage: Vec<u8> = std::iter::repeat_with(|| rng.u8(..)).take(PAGE).collect();
                put(&mut bytes, page, &garbage);
            }
        }
        Inode { durable: bytes.clone(), current: bytes, pending: Vec::new() }
    }
}

pub(super) fn put(bytes: &mut Vec<u8>, at: usize, data: &[u8]) {
    if bytes.len() < at + data.len() {
        // In the dev profile, `resize` writes byte by byte, which would take half of the time of the crash tests.
        bytes.append(&mut vec![0; at + data.len() - bytes.len()]);
    }
    bytes[at..at + data.len()].copy_from_slice(data);
}
