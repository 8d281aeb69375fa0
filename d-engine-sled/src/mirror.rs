//! Passes the store's writes on to an unfinished copy of its database.

use std::sync::Arc;

use d_engine_core::{Result, WriteBatch, WriteOp};

use crate::trees::Trees;

/// Writes wait for a closed copy once they have queued this much for it.
const QUEUED_BYTES_MAX: usize = 16 << 20;

pub(crate) enum Mirror {
    Open(Arc<Trees>),
    /// The copy is being reopened, and gets these writes afterwards.
    Closed {
        queued: Vec<WriteBatch>,
        bytes: usize,
    },
}

impl Mirror {
    pub(crate) const CLOSED: Self = Self::Closed { queued: Vec::new(), bytes: 0 };

    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Closed { bytes, .. } if *bytes >= QUEUED_BYTES_MAX)
    }

    pub(crate) fn write(&mut self, batch: WriteBatch) -> Result<()> {
        match self {
            Self::Open(copy) => copy.write(batch),
            Self::Closed { queued, bytes } => {
                *bytes += batch.ops.iter().map(memory_bytes).sum::<usize>();
                queued.push(batch);
                Ok(())
            }
        }
    }

    /// Applies the queued writes to `copy`.
    pub(crate) fn finish(self, copy: &Trees) -> Result<()> {
        match self {
            Self::Open(_) => Ok(()),
            Self::Closed { queued, .. } => queued.into_iter().try_for_each(|batch| copy.write(batch)),
        }
    }
}

fn memory_bytes(op: &WriteOp) -> usize {
    let payload = match op {
        WriteOp::Put(key, value) => key.len() + value.len(),
        WriteOp::Delete(key) => key.len(),
    };
    size_of::<WriteOp>() + payload
}
