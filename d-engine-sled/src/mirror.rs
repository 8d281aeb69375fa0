//! Passes the store's writes on to an unfinished copy of its database.

use std::sync::Arc;

use d_engine_core::{Result, WriteBatch};

use crate::trees::{Trees, payload_bytes};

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
                *bytes += size_of_val(batch.ops.as_slice()) + payload_bytes(&batch);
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
