//! Counts the calls that an HTTP/2 client cancels, in the bytes that it sends.
//!
//! A cancelled call does not count towards the limit on concurrent streams, so nothing else bounds how many calls one read can
//! start.

use super::authority::PREFACE_LEN;

/// The cancellations after which a connection's turn ends.
const TURN_MAX: usize = 8;
const RST_STREAM: u8 = 3;

/// Follows the frame boundaries of one connection (RFC 9113).
pub(super) struct Cancellations {
    /// The bytes to skip before the next frame header.
    skipped: usize,
    header: [u8; 9],
    header_len: usize,
    /// The cancellations in this turn.
    count: usize,
}

impl Cancellations {
    pub(super) fn new() -> Self {
        Self { skipped: PREFACE_LEN, header: [0; 9], header_len: 0, count: 0 }
    }

    /// Consumes the next bytes of the connection. If the turn ends within them, stops there and returns how many it has consumed.
    pub(super) fn consume(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = 0;
        while at < bytes.len() {
            let copied = if self.skipped > 0 { 0 } else { (self.header.len() - self.header_len).min(bytes.len() - at) };
            self.header[self.header_len..][..copied].copy_from_slice(&bytes[at..][..copied]);
            self.header_len += copied;
            if self.header_len == self.header.len() {
                let [high, middle, low, kind, ..] = self.header;
                (self.skipped, self.header_len) = (u32::from_be_bytes([0, high, middle, low]) as usize, 0);
                self.count += usize::from(kind == RST_STREAM);
            }
            let skipped = self.skipped.min(bytes.len() - at - copied);
            self.skipped -= skipped;
            at += copied + skipped;
            if self.count == TURN_MAX && self.skipped == 0 {
                self.count = 0;
                return Some(at);
            }
        }
        None
    }

    /// The client has nothing more to send for now, so its next bytes start a new turn.
    pub(super) fn caught_up(&mut self) {
        self.count = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_ends_after_its_last_cancellation_however_the_bytes_arrive() {
        let reset = [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, 8];
        // An empty frame, a frame whose payload looks like a cancellation, and a cancellation.
        let call = [&[0; 9][..], &[0, 0, 13, 0, 0, 0, 0, 0, 1], &reset, &reset].concat();
        let bytes = [vec![RST_STREAM; PREFACE_LEN], call.repeat(TURN_MAX * 5 / 2)].concat();
        for read_len in [1, 7, 100, bytes.len()] {
            let (mut cancellations, mut at, mut ends) = (Cancellations::new(), 0, Vec::new());
            while at < bytes.len() {
                let read = &bytes[at..bytes.len().min(at + read_len)];
                let end = cancellations.consume(read);
                at += end.unwrap_or(read.len());
                ends.extend(end.map(|_| at));
            }
            assert_eq!(ends, [1, 2].map(|turn| PREFACE_LEN + turn * TURN_MAX * call.len()), "{read_len}");
            cancellations.caught_up();
            assert_eq!(cancellations.consume(&call.repeat(TURN_MAX - 1)), None);
        }
    }
}
