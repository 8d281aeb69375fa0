//! Reserves room in the quota for the values that a write copies into the history.
//!
//! A put that keeps the current value is a few bytes long, but adds a whole value. The limits on bytes in flight do not bound that.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use d_engine_api::{ClientError, Reason, Result};
use d_engine_core::command::{EncodedPut, KvOp, KvPut, KvTxn};
use d_engine_core::{KvAnswer, KvCommand, KvQuery, KvRequest};

use crate::node_core::NodeCore;

/// The copies that the leader's writes in flight will make.
#[derive(Default)]
pub(crate) struct Copies {
    /// Set once the store has had history. Until then, no command needs to be decoded.
    pub(crate) are_possible: AtomicBool,
    reserved_bytes: AtomicU64,
}

/// Room that stays reserved until this is dropped.
pub(crate) struct Reservation<'a> {
    copies: &'a Copies,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.copies.reserved_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl NodeCore {
    /// Fails with `QuotaExceeded` if the command's copies do not fit, or `Busy` if they do not fit together with those in flight.
    pub(crate) fn reserve_copies(&self, command: &Bytes) -> Result<Option<Reservation<'_>>> {
        let copies = &self.quotas.copies;
        if !copies.are_possible.load(Ordering::Relaxed) || EncodedPut::of(command).is_some() {
            return Ok(None);
        }
        let bytes = match KvRequest::decode_bytes(command.clone()).map(|request| request.command) {
            Ok(KvCommand::PutWith(put)) => self.copied_by_put(&put),
            Ok(KvCommand::Txn(txn)) => self.copied_by_txn(&txn),
            _ => 0,
        };
        let Some(quota) = (bytes > 0).then(|| self.quota()).flatten() else { return Ok(None) };
        let room = quota.max_bytes.saturating_sub(quota.data_bytes);
        let in_flight = copies.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation { copies, bytes };
        if bytes > room {
            let why = format!(
                "{quota}, and this write would copy another {bytes} bytes of unchanged values into the history; \
                 write fewer keys at once, delete keys, or compact the history (d-engine compact)"
            );
            Err(Reason::QuotaExceeded { why }.into())
        } else if in_flight + bytes > room {
            Err(ClientError::Busy)
        } else {
            Ok(Some(reservation))
        }
    }

    fn copied_by_txn(&self, txn: &KvTxn) -> u64 {
        let copied = |op: &KvOp| match op {
            KvOp::Put(put) => self.copied_by_put(put),
            KvOp::Txn(txn) => self.copied_by_txn(txn),
            _ => 0,
        };
        u64::max(txn.then.iter().map(copied).sum(), txn.otherwise.iter().map(copied).sum())
    }

    fn copied_by_put(&self, put: &KvPut) -> u64 {
        if put.value.is_some() {
            return 0;
        }
        match self.answer(&KvQuery::Get { key: put.key.clone() }) {
            Ok((_, KvAnswer::Get { record: Some(record), .. })) => record.value.len() as u64,
            _ => 0,
        }
    }
}
