//! The segment lifecycle: rotation seals a full segment, a purge removes the oldest ones, and a restart removes them
//! all.

use std::sync::Arc;

use d_engine_core::{Error, LogId, Result, Severity};

use super::{FileLogStore, Writer};
use crate::format::batch::{self, Place};
use crate::format::segment::{FIRST_BATCH, PAGE, Position, SegmentHeader, new_salt, page_up};
use crate::log::active::Active;
use crate::log::index::Segment;
use crate::log::wal::Prepared;

impl FileLogStore {
    /// Allows the next segment to be prepared twice as fast as this one fills, so that it is ready when this one is half full.
    pub(super) fn pace(&self, active: &Active, from: u64, to: u64) {
        let sixteenth = (active.length / 16).max(PAGE);
        if from / sixteenth != to / sixteenth || from == active.start {
            let part = to as f64 / active.length as f64;
            self.background.allow((2.0 * part * self.next_length(active.length) as f64) as u64, to - from);
        }
    }

    fn next_length(&self, length: u64) -> u64 {
        (length * 2).min(self.segment_bytes_max).max(FIRST_BATCH + PAGE)
    }

    pub(super) fn request_next(&self, active: &Active) {
        self.background.request(self.next_length(active.length));
    }

    /// Seals the active segment and switches to the next one, which starts with the seal and has room for a batch of
    /// `length` bytes.
    pub(super) fn rotate(&self, writer: &mut Writer, length: u64) -> Result<()> {
        let old = &writer.active;
        let (seal, previous) = {
            let index = self.index();
            let (last, term) = index.last();
            (index.seal(old.end, index.purged()).map(|seal| seal.encode()), LogId::new(term.unwrap_or(0), last))
        };
        let mut header = SegmentHeader {
            uuid: self.files.uuid(),
            sequence: old.sequence + 1,
            previous,
            previous_end: old.end,
            length: 0,
            salt: new_salt(),
            seal_length: seal.as_ref().map_or(0, |seal| batch::seal_batch_len(seal)),
            is_zero_filled: false,
        };
        let needed = page_up(page_up(header.first_batch()) + length);
        let mut prepared = self.background.take(needed)?;
        // The prepared file may be too short for a large batch, because the first segments of a log are small.
        self.files.wal.allocate_prepared(&mut prepared, needed)?;
        (header.length, header.is_zero_filled) = (prepared.length, prepared.is_zero_filled);
        self.files.sync(old.file.as_ref(), old.position())?;
        let place = Place { position: FIRST_BATCH, previous_end: FIRST_BATCH, synced: old.position() };
        // This fsync acknowledges the last page, even if the new segment is then refused.
        writer.group_open = false;
        writer.buffer.clear();
        if let Some(seal) = &seal {
            batch::encode_seal(seal, &header.seed(), place, &mut writer.buffer);
        }
        let prepared = self.begin_segment(prepared, &header, &writer.buffer)?;
        let prepared = self.name_segment(prepared, header.sequence)?;
        self.index_mut().push_segment(header.sequence, Arc::clone(&prepared.file), header.previous_end);
        self.begin(writer, Active::new(&header, prepared.file, header.first_batch()));
        self.background.rotated();
        Ok(())
    }

    /// Writes a segment's header and initial content.
    fn begin_segment(&self, prepared: Prepared, header: &SegmentHeader, content: &[u8]) -> Result<Prepared> {
        let begun = self.files.wal.begin_segment(&prepared, header, content);
        self.or_give_back(prepared, begun)
    }

    fn name_segment(&self, prepared: Prepared, sequence: u64) -> Result<Prepared> {
        let named = self.files.wal.name(&prepared, sequence);
        self.or_give_back(prepared, named)
    }

    /// If the operation failed, for example for lack of space, keeps the prepared file for the next attempt.
    fn or_give_back(&self, prepared: Prepared, done: Result<()>) -> Result<Prepared> {
        match done {
            Ok(()) => Ok(prepared),
            Err(error) => {
                self.background.give_back(prepared);
                Err(self.files.fail(error))
            }
        }
    }

    /// Makes a segment the active one. It must already have its final name.
    fn begin(&self, writer: &mut Writer, active: Active) {
        self.files.set_synced(active.position());
        self.background.began(active.sequence, &active.file);
        writer.active = active;
        writer.group_open = false;
        self.request_next(&writer.active);
    }

    /// Discards the whole log, which then starts after `floor`. One write of the state file is the commit point.
    pub(super) fn restart(&self, writer: &mut Writer, floor: LogId) -> Result<()> {
        // This purge may be what frees a full disk. The background thread forgets a request that failed, so the retry
        // asks for the smallest possible segment.
        let prepared = match self.background.take_short(FIRST_BATCH + PAGE) {
            Err(Error::NoSpace { .. }) => self.background.take_short(FIRST_BATCH + PAGE)?,
            taken => taken?,
        };
        let header = SegmentHeader {
            uuid: self.files.uuid(),
            sequence: writer.active.sequence + 1,
            previous: floor,
            previous_end: 0,
            length: prepared.length,
            salt: new_salt(),
            seal_length: 0,
            is_zero_filled: prepared.is_zero_filled,
        };
        let prepared = self.begin_segment(prepared, &header, &[])?;
        let before = self.files.state();
        let saved = self.files.save_state(|state| {
            state.first_segment = header.sequence;
            state.purged = floor;
            state.synced = Position::new(header.sequence, 0);
        });
        if let Err(error) = saved {
            self.background.give_back(prepared);
            return Err(error);
        }
        let prepared = self.name_segment(prepared, header.sequence).inspect_err(|_| {
            // Roll back: while the state file refers to a segment that does not exist, no other segment may be written.
            if let Err(error) = self.files.save_state(|state| *state = before) {
                self.files.poison(error);
            }
        })?;
        let file = Arc::clone(&prepared.file);
        self.begin(writer, Active::new(&header, prepared.file, FIRST_BATCH));
        // The restart is complete. If the synced position is not saved, the next open only does a little more work.
        match self.files.save_state(|_| {}) {
            Err(error) if error.severity() != Severity::Retryable => return Err(error),
            _ => {}
        }
        let removed = self.update(|index| {
            let removed = index.restart(floor);
            index.push_segment(header.sequence, file, 0);
            removed
        });
        self.remove(removed)
    }

    /// Purges a prefix of the log.
    pub(super) fn purge_front(&self, writer: &mut Writer, up_to: LogId) -> Result<()> {
        writer.group_open = false;
        self.files.sync(writer.active.file.as_ref(), writer.active.position())?;
        let first_segment = self.index().first_live_sequence(up_to.index).unwrap_or(writer.active.sequence);
        self.files.save_state(|state| {
            state.first_segment = first_segment;
            state.purged = up_to;
        })?;
        let removed = self.update(|index| index.purge(up_to));
        self.remove(removed)
    }

    /// Removes or recycles segments that the state file no longer refers to, oldest first.
    fn remove(&self, segments: Vec<Segment>) -> Result<()> {
        let mut removed = Vec::new();
        for mut segment in segments {
            if segment.is_damaged {
                // If the file keeps its name, the next open removes it.
                let _ = self.files.wal.set_aside(segment.sequence);
                removed.push(segment);
                continue;
            }
            // A reader that still holds a recycled file would see another segment's bytes. No new reader can obtain the
            // file.
            let unused = Arc::get_mut(&mut segment.file).is_some();
            if unused && self.background.wants_spare() && segment.is_short(self.segment_bytes_max) {
                match self.files.wal.retire(segment.sequence, &segment.file) {
                    Ok(spare) => {
                        self.background.add_spare(spare);
                        continue;
                    }
                    // On a full disk, the space is more useful than a spare file.
                    Err(error) if error.severity() == Severity::Retryable => {}
                    Err(error) => return Err(self.files.poison(error)),
                }
            }
            self.files.wal.remove(segment.sequence).map_err(|error| self.files.poison(error))?;
            removed.push(segment);
        }
        self.background.close(removed);
        Ok(())
    }
}
