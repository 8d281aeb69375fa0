//! Reads the intact entries of a log that is too damaged to open. Never writes.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_core::{Entry, EntryKind, Error, HardState, Membership, Result};

use crate::format::batch;
use crate::format::segment::{FIRST_BATCH, PAGE, SegmentHeader, owner_of, sequence_of};
use crate::log::state::{self, LogState};
use crate::log::wal::WalDir;
use crate::meta_store::FileMetaStore;
use crate::slot_file::SlotFile;
use crate::vfs::ReadOnlyDisk;
use crate::{HARD_STATE, LOG_STATE};

/// The remains of a damaged log: every entry whose own checksum and whose batch and segment headers are intact.
///
/// There may be gaps, and the last entries may never have been acknowledged. The directory is not locked, so make sure that no node has it
/// open.
#[derive(Debug)]
pub struct LogRemains {
    wal: WalDir,
    hard_state: Option<HardState>,
    memberships: Vec<(u64, Membership)>,
    last_index: u64,
    /// In ascending order of indexes.
    runs: Vec<Run>,
    /// The segment that was read last.
    loaded: Option<(u64, Bytes)>,
}

/// Consecutive intact entries in one batch.
#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    last: u64,
    segment: SegmentHeader,
    offset: u64,
}

impl LogRemains {
    /// Scans the directory of a [`FileStorageEngine`](crate::FileStorageEngine). Whatever cannot be read is left out.
    pub fn read(dir: impl AsRef<Path>) -> Self {
        let dir = dir.as_ref();
        let hard_state = FileMetaStore::read(&ReadOnlyDisk, &dir.join(HARD_STATE)).ok().and_then(|(_, state)| state);
        let state = SlotFile::open(&ReadOnlyDisk, &dir.join(LOG_STATE), state::TAG);
        let state = state.and_then(|(_, payload)| LogState::decode(&payload)).ok();
        let wal = WalDir::new(Arc::new(ReadOnlyDisk), dir);
        let names = wal.disk.list(wal.path()).unwrap_or_default();
        let mut sequences: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
        sequences.retain(|sequence| state.is_none_or(|state| *sequence >= state.first_segment));
        sequences.sort_unstable();
        let last_index = state.map_or(0, |state| state.purged.index);
        let mut remains = Self { wal, hard_state, memberships: Vec::new(), last_index, runs: Vec::new(), loaded: None };
        for sequence in sequences {
            remains.scan(sequence, state.map(|state| state.uuid));
        }
        remains
    }

    /// Returns the hard state, if it is readable.
    pub fn hard_state(&self) -> Option<HardState> {
        self.hard_state
    }

    /// Returns the intact membership entries with their indexes, in order.
    pub fn memberships(&self) -> &[(u64, Membership)] {
        &self.memberships
    }

    /// Returns the last index that the log is known to have had. If its end is damaged, it may have had more.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Returns some consecutive entries starting at `first`, or none if that entry is damaged or missing.
    ///
    /// # Errors
    /// Returns `Io` if a segment that was readable during the scan no longer is.
    pub fn entries(&mut self, first: u64) -> Result<Vec<Entry>> {
        let run = self.runs.get(self.runs.partition_point(|run| run.last < first)).filter(|run| run.first <= first);
        let Some(Run { last, segment, offset, .. }) = run.copied() else { return Ok(Vec::new()) };
        let bytes = self.load(segment.sequence)?;
        let found = batch::salvage(&bytes, offset, &segment.seed()).map(|batch| batch.change.entries);
        Ok(found.into_iter().flatten().filter(|entry| (first..=last).contains(&entry.index)).collect())
    }

    fn scan(&mut self, sequence: u64, uuid: Option<u128>) {
        let Ok(bytes) = self.load(sequence) else { return };
        let Some(page) = bytes.get(..PAGE as usize) else { return };
        let uuid = uuid.or_else(|| owner_of(page).map(|(uuid, _)| uuid)).unwrap_or_default();
        let Ok(segment) = SegmentHeader::decode(page, uuid, sequence) else { return };
        if segment.previous_end == 0 {
            // The log was restarted here.
            self.truncate(0);
        }
        self.truncate(segment.previous.index + 1);
        let (seed, mut offset) = (segment.seed(), FIRST_BATCH);
        while offset < bytes.len() as u64 {
            let Some(found) = batch::salvage(&bytes, offset, &seed) else {
                offset += 8;
                continue;
            };
            // A batch that starts early implies a truncation, even if the record of it is lost.
            if let Some(from) = found.indexes.as_ref().map(|indexes| *indexes.start()).or(found.change.truncate_from) {
                self.truncate(from);
            }
            for run in found.change.entries.chunk_by(|entry, next| entry.index + 1 == next.index) {
                self.runs.push(Run { first: run[0].index, last: run[run.len() - 1].index, segment, offset });
            }
            let memberships = found.change.entries.iter().filter(|entry| entry.kind == EntryKind::Membership);
            self.memberships.extend(memberships.filter_map(|it| Some((it.index, Membership::decode(&it.data).ok()?))));
            self.last_index = found.indexes.map_or(self.last_index, |indexes| *indexes.end());
            offset = found.end;
        }
    }

    /// Removes the entry at `from` and all later ones.
    fn truncate(&mut self, from: u64) {
        self.last_index = from.saturating_sub(1);
        self.runs.truncate(self.runs.partition_point(|run| run.first < from));
        if let Some(run) = self.runs.last_mut() {
            run.last = run.last.min(self.last_index);
        }
        self.memberships.retain(|(index, _)| *index < from);
    }

    fn load(&mut self, sequence: u64) -> Result<Bytes> {
        if let Some((_, bytes)) = self.loaded.as_ref().filter(|(loaded, _)| *loaded == sequence) {
            return Ok(bytes.clone());
        }
        self.loaded = None;
        let path = self.wal.segment_path(sequence);
        let failed = |error| Error::io(format!("reading {}", path.display()), error);
        let file = self.wal.disk.open(&path).map_err(failed)?;
        let mut bytes = vec![0; file.len().map_err(failed)? as usize];
        if file.read_exact_at(&mut bytes, 0).is_err() {
            for (offset, page) in (0..).step_by(PAGE as usize).zip(bytes.chunks_mut(PAGE as usize)) {
                // A bad sector costs only the entries in it, whose checksums then fail.
                let _ = file.read_exact_at(page, offset);
            }
        }
        Ok(self.loaded.insert((sequence, bytes.into())).1.clone())
    }
}
