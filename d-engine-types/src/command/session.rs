//! A request: a command and its optional session.

use bytes::Bytes;

use super::codec::{ENVELOPE_LEN, Field, Source, Tagged, VERSION, begin, open};
use super::{KvCommand, SUBJECT};
use crate::codec::Reader;
use crate::{Error, Result};

const ACCESS: u8 = 15;
const APP_INSTALL: u8 = 20;
const APP_FIRE: u8 = 22;
const APP_SUBMIT: u8 = 25;
const APP_EDIT: u8 = 26;
const APP_MIGRATE: u8 = 29;

/// Identifies a command within a session, so that it is applied only once even if it is proposed repeatedly.
///
/// The client numbers its commands from 1 and may reuse a number only to retry the same command. The state machine stores a
/// window of results starting at `lowest`, and returns the stored result for a retry instead of applying the command again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SessionHeader {
    /// The id returned when the session was opened.
    pub session: u64,
    /// The command's sequence number within the session.
    pub sequence: u64,
    /// The lowest sequence number whose result the client has not received yet. Must not exceed `sequence`.
    pub lowest: u64,
}

impl SessionHeader {
    const LEN: usize = 24;
    /// The flag that says that a header stands in front of the fields.
    const FLAG: u8 = 1;

    /// Inserts this header into an encoded command, replacing any existing header.
    ///
    /// # Errors
    /// The same as for [`KvRequest::decode_bytes`], but only the version, flags and header are checked.
    pub fn attach(self, command: &[u8]) -> Result<Bytes> {
        let (flags, tag, mut reader) = open(command, SUBJECT, Self::FLAG)?;
        if flags & Self::FLAG != 0 {
            Self::decode_from(&mut reader)?;
        }
        let mut out = begin(tag, Self::LEN + reader.rest().len());
        self.encode_into(&mut out);
        out.extend_from_slice(reader.rest());
        Ok(out.into())
    }

    /// `session u64 sequence u64 lowest u64`, and the flag in the envelope that `out` begins with.
    fn encode_into(self, out: &mut Vec<u8>) {
        debug_assert_eq!(out.len(), ENVELOPE_LEN, "the header comes first");
        out[1] |= Self::FLAG;
        for number in [self.session, self.sequence, self.lowest] {
            number.encode_into(out);
        }
    }

    fn decode_from(reader: &mut Reader<'_>) -> Result<Self> {
        let header = Self { session: reader.u64()?, sequence: reader.u64()?, lowest: reader.u64()? };
        header.check()?;
        Ok(header)
    }

    /// Checks that the sequence numbers are valid.
    ///
    /// # Errors
    /// Returns `Corrupt` if they are not. A state machine cannot decode a command with such a header.
    pub fn check(self) -> Result<()> {
        if self.sequence > 0 && (1..=self.sequence).contains(&self.lowest) {
            return Ok(());
        }
        Err(Error::corrupt(format!(
            "{SUBJECT}: number {} of a session, lowest unanswered {}; numbers begin at 1, and the lowest is not above",
            self.sequence, self.lowest
        )))
    }
}

/// A command with an optional session header. This is the payload of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvRequest {
    /// The session header, if the command belongs to a session.
    pub session: Option<SessionHeader>,
    /// The command.
    pub command: KvCommand,
}

impl KvRequest {
    /// Creates a request. Without a session, the command is applied each time it is proposed.
    pub const fn new(command: KvCommand, session: Option<SessionHeader>) -> Self {
        Self { session, command }
    }

    /// Encodes the request for proposal, like [`KvCommand::encode`]. With a session, flag bit 0 is set and
    /// `session u64 sequence u64 lowest u64` precedes the fields.
    pub fn encode(&self) -> Bytes {
        let Some(header) = self.session else {
            return self.command.encode();
        };
        let mut out = begin(self.command.tag(), SessionHeader::LEN + self.command.fields_len());
        header.encode_into(&mut out);
        self.command.encode_fields(&mut out);
        out.into()
    }

    /// Returns whether an encoded request changes the access settings, the history or an application's version, or edits an
    /// application's data. Reads only the envelope.
    pub fn is_administrative(bytes: &[u8]) -> bool {
        const HISTORY_LIMIT: u8 = 17;
        const COMPACT: u8 = 18;
        matches!(bytes, [VERSION, _, ACCESS | HISTORY_LIMIT | COMPACT | APP_INSTALL | APP_EDIT, ..])
    }

    /// Returns whether an encoded request changes the access settings. Reads only the envelope.
    pub fn is_access_change(bytes: &[u8]) -> bool {
        matches!(bytes, [VERSION, _, ACCESS, ..])
    }

    /// Returns whether an encoded request is for an application. Reads only the envelope.
    pub fn is_for_app(bytes: &[u8]) -> bool {
        matches!(bytes, [VERSION, _, APP_INSTALL..=APP_FIRE | APP_SUBMIT..=APP_MIGRATE, ..])
    }

    /// Decodes the output of [`encode`](KvRequest::encode) or [`KvCommand::encode`]. Keys and values are slices of `bytes`.
    ///
    /// # Errors
    /// The same as for [`KvCommand::decode_bytes`]. Also returns `Corrupt` for invalid sequence numbers.
    pub fn decode_bytes(bytes: Bytes) -> Result<Self> {
        let (flags, tag, mut reader) = open(&bytes, SUBJECT, SessionHeader::FLAG)?;
        let session =
            if flags & SessionHeader::FLAG != 0 { Some(SessionHeader::decode_from(&mut reader)?) } else { None };
        let mut source = Source::new(&bytes, reader);
        let command = KvCommand::decode_fields(tag, &mut source)?;
        source.reader.finish()?;
        Ok(Self { session, command })
    }
}

/// A borrowed view of an encoded [`KvCommand::Put`]. It lets the most common command be read without reference counting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EncodedPut<'a> {
    /// The session header, if the command belongs to a session.
    pub session: Option<SessionHeader>,
    /// The key.
    pub key: &'a [u8],
    /// Its new value.
    pub value: &'a [u8],
}

impl<'a> EncodedPut<'a> {
    /// Parses the output of [`KvRequest::encode`]. Returns `None` for any other command and for malformed bytes; use
    /// [`KvRequest::decode_bytes`] to distinguish the two.
    pub fn of(bytes: &'a [u8]) -> Option<Self> {
        const PUT: u8 = 1;
        const PLAIN: [u8; ENVELOPE_LEN] = [VERSION, 0, PUT];
        const IN_SESSION: [u8; ENVELOPE_LEN] = [VERSION, SessionHeader::FLAG, PUT];
        let (envelope, fields) = bytes.split_first_chunk()?;
        let mut reader = Reader::new(fields, SUBJECT);
        let session = match *envelope {
            PLAIN => None,
            IN_SESSION => Some(SessionHeader::decode_from(&mut reader).ok()?),
            _ => return None,
        };
        let put = Self { session, key: reader.bytes().ok()?, value: reader.bytes().ok()? };
        reader.finish().is_ok().then_some(put)
    }
}

impl From<KvCommand> for KvRequest {
    fn from(command: KvCommand) -> Self {
        Self::new(command, None)
    }
}
