//! The queue of changes that are waiting for the command. It keeps a few in memory and spills the rest to a temporary file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};

use bytes::Bytes;
use d_engine::command::WatchMessage;
use d_engine_net::KvChange;

/// Bytes of changes in memory, or a single larger one.
const MEMORY_MAX: usize = 4 << 20;

/// A change and its revision.
pub(super) type Change = (u64, KvChange);

/// First in, first out: from the file, if it holds any, go those that have waited longest but for those in memory.
pub(super) struct Backlog {
    memory: VecDeque<Change>,
    /// Of the changes in memory.
    bytes: usize,
    memory_max: usize,
    file: Option<Spill>,
    /// What the file did not take, as on a full disk, and what has come after it.
    refused: VecDeque<Change>,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { memory: VecDeque::new(), bytes: 0, memory_max: MEMORY_MAX, file: None, refused: VecDeque::new() }
    }
}

impl Backlog {
    /// Whether further changes should come; otherwise some have to leave first.
    pub(super) fn has_room(&self) -> bool {
        self.refused.is_empty()
    }

    pub(super) fn push(&mut self, change: Change) {
        if self.file.is_none()
            && self.refused.is_empty()
            && (self.memory.is_empty() || self.bytes + change.1.encoded_len() <= self.memory_max)
        {
            self.bytes += change.1.encoded_len();
            return self.memory.push_back(change);
        }
        if !self.refused.is_empty() || self.spill(&change).is_err() {
            self.refused.push_back(change);
        }
    }

    fn spill(&mut self, change: &Change) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(Spill { file: tempfile::tempfile()?, read: 0, written: 0 }),
        };
        file.push(change)
    }

    /// The change that has waited longest.
    ///
    /// # Errors
    /// The temporary file cannot be read.
    pub(super) fn pop(&mut self) -> io::Result<Option<Change>> {
        if let Some(change) = self.memory.pop_front() {
            self.bytes -= change.1.encoded_len();
            return Ok(Some(change));
        }
        if let Some(file) = &mut self.file {
            if let Some(change) = file.pop()? {
                return Ok(Some(change));
            }
            // Its space is free from now on.
            self.file = None;
        }
        Ok(self.refused.pop_front())
    }
}

/// Changes in a file without a name, of which nothing is left however this process ends.
struct Spill {
    file: File,
    /// Where the next change to leave begins.
    read: u64,
    /// The end of the last whole change.
    written: u64,
}

impl Spill {
    fn push(&mut self, (revision, change): &Change) -> io::Result<()> {
        let message =
            WatchMessage::Changes { revision: *revision, changes: vec![change.clone()], more: false }.encode();
        self.file.seek(SeekFrom::Start(self.written))?;
        self.file.write_all(&(message.len() as u64).to_le_bytes())?;
        self.file.write_all(&message)?;
        self.written += 8 + message.len() as u64;
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<Change>> {
        if self.read == self.written {
            return Ok(None);
        }
        self.file.seek(SeekFrom::Start(self.read))?;
        let mut len = [0; 8];
        self.file.read_exact(&mut len)?;
        let len = u64::from_le_bytes(len);
        let mut message = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        self.file.read_exact(&mut message)?;
        self.read += 8 + len;
        match WatchMessage::decode_bytes(Bytes::from(message)).map_err(io::Error::other)? {
            WatchMessage::Changes { revision, mut changes, .. } => Ok(changes.pop().map(|change| (revision, change))),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: u64) -> Change {
        (revision, KvChange::Delete { key: revision.to_string().into(), prev: None })
    }

    #[test]
    fn changes_leave_in_their_order_whether_they_waited_in_memory_or_in_the_file() {
        let mut backlog = Backlog { memory_max: 40, ..Backlog::default() };
        let (mut pushed, mut popped) = (0, 0);
        for round in 1..50 {
            for _ in 0..round % 7 * 3 {
                pushed += 1;
                backlog.push(change(pushed));
            }
            for _ in 0..round % 5 * 5 {
                let Some(found) = backlog.pop().unwrap() else { break };
                popped += 1;
                assert_eq!(found, change(popped));
            }
        }
        while let Some(found) = backlog.pop().unwrap() {
            popped += 1;
            assert_eq!(found, change(popped));
        }
        assert!(popped == pushed && backlog.file.is_none() && backlog.has_room(), "{popped} of {pushed}");
    }

    #[test]
    fn a_change_that_the_disk_refuses_keeps_its_place() {
        let mut backlog = Backlog { memory_max: 1, ..Backlog::default() };
        backlog.push(change(1));
        backlog.push(change(2));
        // Opened read-only, so every write fails.
        let full = File::open("/dev/null").unwrap();
        let file = std::mem::replace(&mut backlog.file.as_mut().unwrap().file, full);
        backlog.push(change(3));
        assert!(!backlog.has_room());
        backlog.file.as_mut().unwrap().file = file;
        // The rest of the same revision.
        backlog.push(change(4));
        for revision in 1..=4 {
            assert_eq!(backlog.pop().unwrap(), Some(change(revision)));
        }
        assert!(backlog.pop().unwrap().is_none() && backlog.has_room());
    }
}
