//! The replicated record of the installed application. A store without an application has none.

use bytes::{BufMut, Bytes, BytesMut};
use d_engine_core::command::{AppError, KeySpan, KvOp, KvTxn, app_prefix};
use d_engine_core::{Error, KvCommand, KvOutcome, KvView, Reader, Result};

use crate::layout::APP_KEY;

const SUBJECT: &str = "record of the installed application";
const FORMAT: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Installed {
    pub(crate) name: String,
    /// The keys with its prefix.
    pub(crate) keys: KeySpan,
    /// The active version.
    pub(crate) version: u32,
    /// The greatest stamp so far.
    pub(crate) time_ms: u64,
    pub(crate) next_event: u64,
    /// No timer is due before this time. Scans start here, so that they skip the tombstones of earlier timers.
    pub(crate) next_timer_ms: Option<u64>,
}

impl Installed {
    pub(crate) fn new(name: String, version: u32) -> Self {
        let keys = KeySpan::prefix(app_prefix(&name));
        Self { name, keys, version, time_ms: 0, next_event: 1, next_timer_ms: None }
    }

    pub(crate) fn load(view: &dyn KvView) -> Result<Option<Self>> {
        view.get(APP_KEY)?.map(|bytes| Self::decode(&bytes)).transpose()
    }

    /// Whether a key-value command could change one of the application's keys, in either branch of a transaction.
    pub(crate) fn is_written_by(&self, command: &KvCommand) -> bool {
        match command {
            KvCommand::Put { key, .. } | KvCommand::Delete { key } | KvCommand::Cas { key, .. } => {
                self.keys.contains(key)
            }
            KvCommand::PutWith(put) => self.keys.contains(&put.key),
            KvCommand::DeleteRange(delete) => self.keys.overlaps(&delete.span),
            KvCommand::Txn(txn) => self.is_written_in(txn),
            _ => false,
        }
    }

    fn is_written_in(&self, txn: &KvTxn) -> bool {
        txn.then.iter().chain(&txn.otherwise).any(|operation| match operation {
            KvOp::Put(put) => self.keys.contains(&put.key),
            KvOp::Delete(delete) => self.keys.overlaps(&delete.span),
            KvOp::Txn(txn) => self.is_written_in(txn),
            _ => false,
        })
    }

    /// The outcome of a key-value command that writes to the application's keys.
    pub(crate) fn reserved(&self) -> KvOutcome {
        KvOutcome::Rejected(AppError::Reserved { prefix: app_prefix(&self.name) }.into())
    }

    /// `format u8 = 1 | version u32 | time u64 | next event u64 | next timer u64 | name`, little-endian. Without a timer, the next
    /// timer is `u64::MAX`.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + 4 + 3 * 8 + self.name.len());
        out.put_u8(FORMAT);
        out.put_u32_le(self.version);
        for number in [self.time_ms, self.next_event, self.next_timer_ms.unwrap_or(u64::MAX)] {
            out.put_u64_le(number);
        }
        out.put_slice(self.name.as_bytes());
        out.freeze()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader::new(bytes, SUBJECT);
        let format = reader.u8()?;
        if format != FORMAT {
            return Err(Error::unsupported(format!(
                "format version {format} of the stored {SUBJECT}; this build supports only version {FORMAT}"
            )));
        }
        let (version, time_ms, next_event) = (reader.u32()?, reader.u64()?, reader.u64()?);
        let next_timer_ms = Some(reader.u64()?).filter(|at_ms| *at_ms != u64::MAX);
        let name = str::from_utf8(reader.rest()).map_err(|_| Error::corrupt(format!("{SUBJECT}: invalid name")))?;
        Ok(Self { time_ms, next_event, next_timer_ms, ..Self::new(name.to_owned(), version) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_format_1_stays_readable() {
        let app = Installed { time_ms: 3, next_event: 4, next_timer_ms: Some(5), ..Installed::new("a".to_owned(), 2) };
        let golden = [&[1, 2, 0, 0, 0, 3][..], &[0; 7], &[4], &[0; 7], &[5], &[0; 7], b"a"].concat();
        assert_eq!(app.encode(), golden);
        assert_eq!(Installed::decode(&golden).unwrap(), app);
        assert!(matches!(Installed::decode(&golden[..20]), Err(Error::Corrupt { .. })));
        assert!(matches!(Installed::decode(&[2]), Err(Error::Unsupported { .. })));
    }
}
