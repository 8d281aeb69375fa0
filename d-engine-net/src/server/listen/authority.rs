//! Accepts clients whose gRPC target lists several addresses.
//!
//! The C core of gRPC, and with it Python, Ruby, PHP and C#, puts the whole target into `:authority`:
//! `10.0.0.1:9081,10.0.0.2:9081`. That is no valid authority (RFC 3986), and the HTTP/2 library refuses the request
//! before this crate sees it. Nothing depends on the value. So the characters after the first address are replaced by
//! valid ones in the bytes that arrive, at equal length.

/// Bytes of the client's connection preface.
pub(super) const PREFACE_LEN: usize = 24;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The Huffman code of `X`, which is one whole byte.
const CODED_X: u8 = 0xfc;
const NAME: &[u8] = b":authority";

/// Parses frames (RFC 9113) to find header blocks, and header blocks (RFC 7541) to find strings.
pub(super) struct Scanner {
    /// Bytes to skip before the next frame's head.
    skipped: usize,
    head: [u8; 9],
    head_len: usize,
    /// Bytes of the header block in this frame that are still to come, and its padding.
    block: usize,
    padding: usize,
    /// Fields before the block, the last one first: the length of the padding, the priority.
    prefix: Vec<Prefix>,
    field: Field,
    /// Complete header blocks so far, and whether one of them listed several addresses.
    blocks: usize,
    is_needed: bool,
    replaces_all: bool,
}

#[derive(Clone, Copy)]
enum Prefix {
    PadLen,
    Skip,
}

/// The position of the next byte in a header field.
enum Field {
    /// At its first byte.
    First,
    /// In an integer of several bytes, which `then` follows.
    Integer {
        value: usize,
        shift: u32,
        then: Then,
    },
    /// At the first byte of a string.
    Length(Role),
    String {
        left: usize,
        at: usize,
        role: Role,
        is_coded: bool,
    },
}

/// The meaning of an integer.
#[derive(Clone, Copy)]
enum Then {
    /// An index or the size of a table: the field ends.
    Over,
    /// The index of a name: the value follows.
    Value,
    String {
        role: Role,
        is_coded: bool,
    },
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    /// A name; whether it equals the beginning of `:authority` so far.
    Name {
        matches: bool,
    },
    /// The authority; whether its first address has ended.
    Authority {
        is_behind_first: bool,
    },
    OtherValue,
}

impl Default for Scanner {
    fn default() -> Self {
        Self {
            skipped: PREFACE_LEN,
            head: [0; 9],
            head_len: 0,
            block: 0,
            padding: 0,
            prefix: Vec::new(),
            field: Field::First,
            blocks: 0,
            is_needed: false,
            replaces_all: false,
        }
    }
}

impl Scanner {
    /// Replaces the whole authority, also where it is Huffman-coded: etcd's Go clients put a URL or a list there.
    pub(super) fn replace_all(&mut self) {
        (self.replaces_all, self.is_needed) = (true, true);
    }

    /// Whether the rest of the connection can pass unread: the first request shows its authority, which does not
    /// change.
    pub(super) fn is_needless(&self) -> bool {
        self.blocks > 0 && !self.is_needed
    }

    pub(super) fn take_all(&mut self, mut bytes: &mut [u8]) {
        while let Some((byte, rest)) = bytes.split_first_mut() {
            self.take(byte);
            let skipped = self.skipped.min(rest.len());
            self.skipped -= skipped;
            bytes = &mut rest[skipped..];
        }
    }

    fn take(&mut self, byte: &mut u8) {
        if self.skipped > 0 {
            self.skipped -= 1;
        } else if self.block > 0 {
            self.block -= 1;
            match self.prefix.pop() {
                Some(Prefix::PadLen) => {
                    self.padding = usize::from(*byte).min(self.block);
                    self.block -= self.padding;
                }
                Some(Prefix::Skip) => {}
                None => self.take_block(byte),
            }
            if self.block == 0 {
                self.skipped = std::mem::take(&mut self.padding);
                self.end_frame();
            }
        } else {
            self.head[self.head_len] = *byte;
            self.head_len += 1;
            if self.head_len == self.head.len() {
                self.head_len = 0;
                self.begin_frame();
            }
        }
    }

    fn begin_frame(&mut self) {
        let [a, b, c, kind, flags, ..] = self.head;
        let len = u32::from_be_bytes([0, a, b, c]) as usize;
        if kind != HEADERS && kind != CONTINUATION {
            self.skipped = len;
            return;
        }
        self.block = len;
        self.prefix.clear();
        if kind == HEADERS {
            self.field = Field::First;
            // Popped from the end.
            if flags & PRIORITY != 0 {
                self.prefix.extend([Prefix::Skip; 5]);
            }
            if flags & PADDED != 0 {
                self.prefix.push(Prefix::PadLen);
            }
        }
        if len == 0 {
            self.end_frame();
        }
    }

    fn end_frame(&mut self) {
        const END_HEADERS: u8 = 0x4;
        self.blocks += usize::from(self.head[4] & END_HEADERS != 0);
    }

    fn take_block(&mut self, byte: &mut u8) {
        let next = match std::mem::replace(&mut self.field, Field::First) {
            Field::First => first_of_field(*byte),
            Field::Integer { value, shift, then } => {
                let value = value.saturating_add(usize::from(*byte & 0x7f).checked_shl(shift).unwrap_or(usize::MAX));
                match *byte & 0x80 {
                    0 => behind_integer(value, then),
                    _ => Field::Integer { value, shift: shift + 7, then },
                }
            }
            Field::Length(role) => integer(*byte, 7, Then::String { role, is_coded: *byte & 0x80 != 0 }),
            Field::String { left, at, role, is_coded } => {
                let role = self.take_text(byte, at, role, is_coded);
                string(left - 1, at + 1, role, is_coded)
            }
        };
        self.field = next;
    }

    fn take_text(&mut self, byte: &mut u8, at: usize, role: Role, is_coded: bool) -> Role {
        match role {
            Role::Name { matches } => Role::Name { matches: matches && !is_coded && NAME.get(at) == Some(&*byte) },
            // One letter for each byte is no longer than the decoded original. So the table of headers here never evicts an entry
            // that the client's still has.
            Role::Authority { .. } if self.replaces_all => {
                *byte = if is_coded { CODED_X } else { b'X' };
                role
            }
            Role::Authority { is_behind_first } if !is_coded => {
                let is_behind_first = is_behind_first || *byte == b',';
                self.is_needed |= is_behind_first;
                if is_behind_first && !byte.is_ascii_alphanumeric() {
                    *byte = b'.';
                }
                Role::Authority { is_behind_first }
            }
            role => role,
        }
    }
}

fn first_of_field(byte: u8) -> Field {
    match byte {
        0x80.. => integer(byte, 7, Then::Over),
        0x40.. => integer(byte, 6, Then::Value),
        0x20.. => integer(byte, 5, Then::Over),
        _ => integer(byte, 4, Then::Value),
    }
}

/// An integer that begins with the last `bits` of this byte.
fn integer(byte: u8, bits: u32, then: Then) -> Field {
    let most = (1_u8 << bits) - 1;
    match byte & most {
        value if value < most => behind_integer(value.into(), then),
        value => Field::Integer { value: value.into(), shift: 0, then },
    }
}

fn behind_integer(value: usize, then: Then) -> Field {
    match then {
        Then::Over => Field::First,
        Then::Value => Field::Length(match value {
            0 => Role::Name { matches: true },
            // Its index in the static table.
            1 => Role::Authority { is_behind_first: false },
            _ => Role::OtherValue,
        }),
        Then::String { role, is_coded } => string(value, 0, role, is_coded),
    }
}

/// The state within a string of which `at` bytes are read and `left` are to come.
fn string(left: usize, at: usize, role: Role, is_coded: bool) -> Field {
    match role {
        _ if left > 0 => Field::String { left, at, role, is_coded },
        Role::Name { matches } if matches && at == NAME.len() => {
            Field::Length(Role::Authority { is_behind_first: false })
        }
        Role::Name { .. } => Field::Length(Role::OtherValue),
        _ => Field::First,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let len = (payload.len() as u32).to_be_bytes();
        [&[len[1], len[2], len[3], kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// `:method POST`, the authority, a long value after it, and a name of no interest.
    fn block(name: &[u8], authority: &[u8]) -> Vec<u8> {
        let long = [b'a'; 300];
        let long_len = [0x7f, 0xad, 0x01];
        [&[0x83], name, &[authority.len() as u8], authority, &[0x44], &long_len, &long[..], b"\x40\x01a\x01,"].concat()
    }

    /// The bytes that the HTTP/2 library reads.
    fn seen(bytes: &[u8]) -> (Vec<u8>, bool) {
        let mut scanner = Scanner::default();
        let mut bytes = [&[b'p'; PREFACE_LEN], bytes].concat();
        bytes.iter_mut().for_each(|byte| scanner.take(byte));
        (bytes[PREFACE_LEN..].to_vec(), scanner.is_needless())
    }

    #[test]
    fn only_the_first_of_several_addresses_stays_as_it_is() {
        let settings = frame(4, 0, &[0, 1, 0, 0, 0, 0]);
        for name in [&b"\x41"[..], b"\x01", b"\x40\x0a:authority"] {
            for (given, made) in
                [("10.0.0.1:1,10.0.0.2:2", "10.0.0.1:1.10.0.0.2.2"), ("[::1]:1,[::1]:2", "[::1]:1....1..2")]
            {
                let with = |authority: &str| {
                    let block = block(name, authority.as_bytes());
                    let padded = [&[3][..], &[0; 5], &block[..20], &[0; 3]].concat();
                    let data = frame(0, 0, b":authority,:,");
                    [settings.clone(), data, frame(1, 0x28, &padded), frame(9, 4, &block[20..])].concat()
                };
                assert_eq!(seen(&with(given)), (with(made), false), "{given}");
            }
        }
    }

    #[test]
    fn one_address_is_not_changed_and_ends_the_parsing() {
        let request = frame(1, 4, &block(b"\x41", b"node-1:9081"));
        assert_eq!(seen(&request), (request, true));
    }
}
