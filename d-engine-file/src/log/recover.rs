//! Log recovery: makes the replayed entries durable, and finds the position of the next write.
//!
//! Nothing is written until replay has succeeded. Batches that may never have reached the disk (they were in the page
//! cache when the process died, or an fsync failed) are copied to a new segment. The old bytes are left unchanged.

use std::path::Path;
use std::sync::Arc;

use d_engine_core::{Error, LogId, Result};

use crate::FileStorageOptions;
use crate::format::batch::{self, Batch, Place};
use crate::format::segment::{FIRST_BATCH, PAGE, Position, SegmentHeader, new_salt, page_up, sequence_of};
use crate::log::active::Active;
use crate::log::files::LogFiles;
use crate::log::index::LogIndex;
use crate::log::replay::{LastSegment, check_follows, replay};
use crate::log::state::{self, LogState};
use crate::log::tail::Tail;
use crate::log::wal::{Prepared, STEP, WalDir};
use crate::slot_file::SlotFile;

/// An opened log.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) files: LogFiles,
    pub(crate) index: LogIndex,
    pub(crate) active: Active,
    /// Files to recycle.
    pub(crate) spares: Vec<Prepared>,
}

/// Opens the log whose state file is at `state_path`.
pub(crate) fn open_log(wal: WalDir, state_path: &Path, options: &FileStorageOptions) -> Result<Opened> {
    let (mut file, payload) = SlotFile::open(wal.disk.as_ref(), state_path, state::TAG)?;
    let mut state = LogState::decode(&payload).map_err(|error| file.name(error))?;
    let listing = |e| Error::io(format!("listing {}", wal.path().display()), e);
    let names = wal.disk.list(wal.path()).map_err(listing)?;
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
    sequences.sort_unstable();
    let leftovers = sequences.partition_point(|sequence| *sequence < state.first_segment);
    let replayed = replay(&wal, &state, &sequences[leftovers..], options.tail_cache_bytes)?;

    file.settle(&payload)?;
    let tail = replayed.last.as_ref().map_or(Tail::Clean, |last| last.tail);
    if tail == Tail::Damaged && !state.is_in_doubt {
        // The next segment hides the damaged bytes from every later open.
        state.is_in_doubt = true;
        file.save(&state.encode())?;
    }
    for sequence in &sequences[..leftovers] {
        wal.remove(*sequence)?;
    }
    let mut spares = wal.leftovers(&names, options.spare_segments_max)?;
    wal.sync().map_err(|e| Error::io(format!("syncing the directory {}", wal.path().display()), e))?;
    let mut index = replayed.index;
    let active = match replayed.last {
        None => first_segment(&wal, &state, &mut index, options)?,
        Some(last) if last.unproven.is_empty() && tail == Tail::Clean => {
            Active::new(&last.header, last.file, last.proven)
        }
        Some(last) => {
            log_discarded_tail(&wal, &last);
            fresh_segment(&wal, last, &mut index, &mut spares)?
        }
    };
    let files = LogFiles::new(wal, state, file, active.position());
    files.save_state(|_| {})?;
    Ok(Opened { files, index, active, spares })
}

fn log_discarded_tail(wal: &WalDir, last: &LastSegment) {
    let segment = wal.segment_path(last.header.sequence);
    let (segment, offset) = (segment.display(), last.unproven.last().map_or(last.proven, |batch| batch.end));
    match last.tail {
        Tail::Clean => {}
        Tail::Torn => {
            tracing::warn!(%segment, offset, "discarding the tail of the log: a crash interrupted the last write")
        }
        Tail::Damaged => tracing::error!(
            %segment,
            offset,
            "discarding the tail of the log: the last batch is damaged, and may have been acknowledged. Its entries are lost \
             unless another member has them"
        ),
    }
}

fn first_segment(wal: &WalDir, state: &LogState, index: &mut LogIndex, options: &FileStorageOptions) -> Result<Active> {
    let mut prepared = wal.begin_prepared()?;
    wal.extend_prepared(&mut prepared, options.segment_bytes_min)?;
    let header = SegmentHeader {
        uuid: state.uuid,
        sequence: state.first_segment,
        previous: state.purged,
        previous_end: 0,
        length: prepared.length,
        salt: new_salt(),
        seal_length: 0,
        is_zero_filled: true,
    };
    wal.begin_segment(&prepared, &header, &[])?;
    wal.name(&prepared, header.sequence)?;
    index.push_segment(header.sequence, Arc::clone(&prepared.file), 0);
    Ok(Active::new(&header, prepared.file, FIRST_BATCH))
}

/// Creates a segment that continues from the proven end of the last one. It holds that segment's seal and unproven
/// batches.
fn fresh_segment(wal: &WalDir, last: LastSegment, index: &mut LogIndex, spares: &mut Vec<Prepared>) -> Result<Active> {
    let (last_index, last_term) = index.last();
    let seal = index.seal(last.proven, index.purged()).map(|seal| seal.encode()).unwrap_or_default();
    let mut header = SegmentHeader {
        uuid: last.header.uuid,
        sequence: last.header.sequence + 1,
        previous: LogId::new(last_term.unwrap_or(0), last_index),
        previous_end: last.proven,
        length: 0,
        salt: new_salt(),
        seal_length: batch::seal_batch_len(&seal),
        is_zero_filled: true,
    };
    let needed: u64 = last.unproven.iter().map(|batch| batch.change.encoded_len()).sum();
    let needed = page_up(header.first_batch() + needed);
    let prepared = match new_file(wal, needed.max(last.header.length)) {
        // On a full disk, give up the spare files and create a short segment, so that the node can start and wait for
        // space.
        Err(Error::NoSpace { .. }) => {
            spares.drain(..).for_each(|spare| wal.discard(&spare));
            new_file(wal, needed + PAGE)?
        }
        made => made?,
    };
    header.length = prepared.length;
    index.push_segment(header.sequence, Arc::clone(&prepared.file), header.previous_end);

    let synced = Position::new(last.header.sequence, last.proven);
    let mut content = Vec::new();
    let place = Place { position: FIRST_BATCH, previous_end: FIRST_BATCH, synced };
    batch::encode_seal(&seal, &header.seed(), place, &mut content);
    let end = rewrite(wal, &prepared, &header, synced, last.unproven, index)?;
    wal.begin_segment(&prepared, &header, &content)?;
    wal.name(&prepared, header.sequence)?;
    Ok(Active::new(&header, prepared.file, end))
}

fn new_file(wal: &WalDir, length: u64) -> Result<Prepared> {
    let mut prepared = wal.begin_prepared()?;
    wal.extend_prepared(&mut prepared, length)?;
    Ok(prepared)
}

/// Writes the batches to the segment of `header`, after the seal. Returns their end offset.
fn rewrite(
    wal: &WalDir,
    prepared: &Prepared,
    header: &SegmentHeader,
    synced: Position,
    batches: Vec<Batch>,
    index: &mut LogIndex,
) -> Result<u64> {
    let seed = header.seed();
    let mut bytes = Vec::new();
    let mut gathered: Vec<u8> = Vec::new();
    let mut end = header.first_batch();
    for Batch { change, header: old, .. } in batches {
        check_follows(index, &change).map_err(|why| {
            let path = wal.segment_path(header.sequence - 1);
            Error::corrupt(format!("{} offset {}: {why}{}", path.display(), old.place.position, crate::RECOVERY))
        })?;
        let body = change.encode(&seed, Place { position: end, previous_end: end, synced }, None, &mut bytes);
        gathered.extend_from_slice(&bytes);
        end += bytes.len() as u64;
        index.apply(change, body, false);
        if gathered.len() as u64 >= STEP {
            let at = end - gathered.len() as u64;
            prepared.file.write_all_at(&gathered, at).map_err(|e| writing(wal, header, e))?;
            gathered.clear();
        }
    }
    let at = end - gathered.len() as u64;
    prepared.file.write_all_at(&gathered, at).map_err(|e| writing(wal, header, e))?;
    Ok(end)
}

fn writing(wal: &WalDir, header: &SegmentHeader, error: std::io::Error) -> Error {
    Error::refused(format!("rewriting the tail of the log to {}", wal.segment_path(header.sequence).display()), error)
}
