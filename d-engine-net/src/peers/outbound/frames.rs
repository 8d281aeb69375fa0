//! Encoded frames on their way into a socket. Long entries are written from where they are, so no peer needs a copy of its own.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;

use crate::wire::frame::put_frame;
use crate::wire::v1::peer_frame::Frame;
use crate::wire::v1::raft_message::Body;
use crate::wire::{FRAME_LEN_TARGET, v1};

/// From this length on, copying an entry costs more than a separate write.
const LONG_ENTRY_LEN: usize = 128 << 10;

/// The numbers of the fields in `peer.proto` that lead from a frame to an entry.
const MESSAGES_OF_FRAME: u8 = 3;
const MESSAGE_OF_BATCH: u8 = 1;
const APPEND_OF_MESSAGE: u8 = 12;
const ENTRY_OF_APPEND: u8 = 5;

#[derive(Default)]
pub(super) struct Frames {
    /// The frames without their long entries.
    bytes: Vec<u8>,
    /// How many of those bytes are written.
    written: usize,
    /// What remains of each long entry, and the offset in `bytes` at which it belongs.
    entries: VecDeque<(usize, Bytes)>,
}

impl Frames {
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(2 * FRAME_LEN_TARGET);
        self.written = 0;
        self.entries.clear();
    }

    pub(super) fn put(&mut self, frame: Frame) {
        put_frame(&mut self.bytes, frame);
    }

    /// Appends a frame of messages.
    pub(super) fn put_messages(&mut self, messages: Vec<v1::RaftMessage>) {
        let batch = v1::MessageBatch { messages };
        if !batch.messages.iter().any(has_long_entry) {
            return self.put(Frame::Messages(batch));
        }
        let len = batch.encoded_len();
        let frame_len = 1 + prost::length_delimiter_len(len) + len;
        // The queue closes a frame long before its length could overflow.
        self.bytes.extend_from_slice(&u32::try_from(frame_len).unwrap_or(u32::MAX).to_le_bytes());
        self.begin_field(MESSAGES_OF_FRAME, len);
        batch.messages.into_iter().for_each(|message| self.put_message(message));
    }

    /// Protobuf allows fields in any order, so those that contain entries can be encoded separately, after the others.
    fn put_message(&mut self, mut message: v1::RaftMessage) {
        self.begin_field(MESSAGE_OF_BATCH, message.encoded_len());
        let append = message.body.take_if(|body| matches!(body, Body::Append(_)));
        self.put_fields(&message);
        let Some(Body::Append(mut append)) = append else { return };
        self.begin_field(APPEND_OF_MESSAGE, append.encoded_len());
        let entries = std::mem::take(&mut append.entries);
        self.put_fields(&append);
        for entry in entries {
            self.begin_field(ENTRY_OF_APPEND, entry.len());
            if entry.len() < LONG_ENTRY_LEN {
                self.bytes.extend_from_slice(&entry);
            } else {
                self.entries.push_back((self.bytes.len(), entry));
            }
        }
    }

    fn begin_field(&mut self, number: u8, len: usize) {
        const LENGTH_DELIMITED: u8 = 2;
        self.bytes.push(number << 3 | LENGTH_DELIMITED);
        prost::encode_length_delimiter(len, &mut self.bytes).expect("a vector grows as needed");
    }

    fn put_fields(&mut self, message: &impl prost::Message) {
        message.encode(&mut self.bytes).expect("a vector grows as needed");
    }

    /// The next bytes to write, if any.
    pub(super) fn unwritten(&self) -> Option<&[u8]> {
        match self.entries.front() {
            Some((offset, entry)) if *offset == self.written => Some(entry),
            Some((offset, _)) => Some(&self.bytes[self.written..*offset]),
            None => Some(&self.bytes[self.written..]).filter(|rest| !rest.is_empty()),
        }
    }

    /// Records that the first `len` bytes of [`unwritten`](Frames::unwritten) are written.
    pub(super) fn advance(&mut self, len: usize) {
        match self.entries.front_mut().filter(|(offset, _)| *offset == self.written) {
            Some((_, entry)) if len < entry.len() => *entry = entry.slice(len..),
            Some(_) => drop(self.entries.pop_front()),
            None => self.written += len,
        }
    }
}

fn has_long_entry(message: &v1::RaftMessage) -> bool {
    let Some(Body::Append(append)) = &message.body else { return false };
    append.entries.iter().any(|entry| entry.len() >= LONG_ENTRY_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::FrameReader;

    fn append(lens: &[usize]) -> v1::RaftMessage {
        let entries = lens.iter().map(|len| (0..*len).map(|at| (at % 251) as u8).collect()).collect();
        let append = v1::raft_message::AppendEntries { commit: 7, matched: 300, entries, ..Default::default() };
        v1::RaftMessage { term: 9, body: Some(Body::Append(append)), ..Default::default() }
    }

    #[tokio::test]
    async fn frames_with_long_entries_are_read_as_they_were_put_however_they_are_written() {
        let probe = v1::RaftMessage { body: Some(Body::FormationProbe(Default::default())), ..Default::default() };
        let mixed = append(&[LONG_ENTRY_LEN, 0, 30, 3 * LONG_ENTRY_LEN, LONG_ENTRY_LEN]);
        let batches = [vec![append(&[1]), mixed, probe, append(&[])], vec![append(&[LONG_ENTRY_LEN])]];
        for piece_len in [7, 5000, usize::MAX] {
            let mut frames = Frames::default();
            batches.iter().for_each(|messages| frames.put_messages(messages.clone()));
            assert!(frames.bytes.len() < 200, "long entries are not copied");
            let mut sent = Vec::new();
            while let Some(bytes) = frames.unwritten() {
                let len = bytes.len().min(piece_len);
                sent.extend_from_slice(&bytes[..len]);
                frames.advance(len);
            }
            let mut reader = FrameReader::new(&sent[..]);
            for messages in batches.clone() {
                assert!(reader.read(|| ()).await.unwrap() == Some(Frame::Messages(v1::MessageBatch { messages })));
            }
            assert!(reader.read(|| ()).await.unwrap_err().is_end());
        }
    }
}
