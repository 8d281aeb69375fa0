//! The leader's check that the newest point can be restored, and that the stored entries are its own.
//!
//! An object is read only if another process uploaded it, or if its size or entity tag has changed.

use std::convert::Infallible;

use d_engine::{ClientError, Error};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};

use crate::BackupError;
use crate::bucket::Bucket;
use crate::chain::Chain;
use crate::member::{Job, Member, SLOW, TICK};
use crate::name::{Kind, Object};
use crate::record::Writer;
use crate::upload::BLOCK_LEN;

/// The upload intervals between two audits.
const AUDIT_INTERVALS: u32 = 60;
/// Log objects are read in parallel up to this number and stored size.
const PARALLEL_MAX: u64 = 8;
const PARALLEL_BYTES: u64 = 1 << 20;

impl Member<'_> {
    pub(crate) async fn keep_auditing(&self, me: Writer) -> Infallible {
        loop {
            let stored = self.uploaded_up_to(0).await;
            let round = self.state().round;
            let outcome = self.audit(me, stored).await;
            match &outcome {
                Ok(true) => self.state().audited_round = round,
                Ok(false) => self.start_again("objects are missing or damaged"),
                Err(error) => drop(self.publish_conflict(me, error).await),
            }
            let pause = self.options.interval.saturating_mul(if outcome.is_ok() { AUDIT_INTERVALS } else { SLOW });
            self.note(Job::Audit, outcome.map(drop));
            let ended = Instant::now();
            while ended.elapsed() < pause && self.state().round == round {
                sleep(TICK).await;
            }
        }
    }

    /// Returns whether entry `stored` can be restored.
    async fn audit(&self, me: Writer, stored: u64) -> Result<bool, BackupError> {
        let newest = self.state().bases.keys().next_back().copied();
        let listed = self.survey(me.cluster, 0).await?;
        let chain = self.state().usable(&listed);
        let Some(base) = chain.bases.last().filter(|base| chain.reach(base.last) >= stored) else { return Ok(false) };
        self.check_not_ahead(me, &chain).await?;
        let mut unread = [&[*base], &chain.logs[..]].concat();
        {
            let mut state = self.state();
            // A base that was uploaded during the listing is the replacement.
            let is_replaced = state.bases.keys().next_back() != newest.as_ref();
            state.needs_base = !is_replaced && newest > Some((base.last, base.time_ms));
            let intact = &mut state.intact;
            intact.retain(|object| object.last >= base.last);
            unread.retain(|object| !intact.contains(object));
        }
        let largest = chain.logs.iter().map(|log| log.size).fold(1, u64::max);
        let bucket = &self.bucket.patient();
        let reads = stream::iter(unread).map(|object| self.read_back(bucket, object));
        let mut reads = reads.buffer_unordered((PARALLEL_BYTES / largest).clamp(1, PARALLEL_MAX) as usize);
        let mut is_intact = true;
        while let Some(read) = reads.next().await {
            is_intact &= read?;
        }
        // Two new clusters can both have found the location empty.
        match self.check_alone(me.cluster).await {
            Err(BackupError::OtherCluster { url, found }) if is_intact => {
                Err(BackupError::SharedLocation { url, found })
            }
            _ => Ok(is_intact),
        }
    }

    /// Checks that the end of the backup is this cluster's history.
    ///
    /// The cluster id does not settle this, because data directories can be rolled back, and an archive can be restored twice.
    pub(crate) async fn check_end(&self, me: Writer, chain: &Chain) -> Result<(), BackupError> {
        self.check_not_ahead(me, chain).await?;
        let mut logs = self.state().usable(chain).logs;
        logs.sort_by_key(|log| log.last);
        while let Some(log) = logs.pop() {
            let is_known = self.state().intact.contains(&log);
            if is_known || self.read_back(self.bucket, log).await? {
                break;
            }
        }
        Ok(())
    }

    async fn check_not_ahead(&self, me: Writer, chain: &Chain) -> Result<(), BackupError> {
        self.confirm(me).await?;
        let applied = self.node.status().applied;
        if chain.objects().any(|object| object.last > applied) { Err(self.other_history(applied + 1)) } else { Ok(()) }
    }

    /// Reads an object, and notes and returns whether it is intact.
    async fn read_back(&self, bucket: &Bucket, object: Object) -> Result<bool, BackupError> {
        let read = match object.kind {
            Kind::Base => bucket.check_base(&object).await,
            Kind::Log => self.compare(bucket, &object).await,
        };
        match read {
            Ok(()) => self.state().intact.insert(object),
            Err(error) if error.is_damage() => {
                tracing::warn!(node = self.node.id(), "{error}");
                self.state().damaged.insert(object);
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        Ok(true)
    }

    /// Compares a log object with the entries that the node still has.
    async fn compare(&self, bucket: &Bucket, object: &Object) -> Result<(), BackupError> {
        let stored = bucket.decode(object, bucket.get(object).await?).await?.0.entries;
        let mut next = object.first.max(self.node.status().purged + 1);
        let mut stream = self.stream(next)?;
        while next <= object.last {
            let stored = &stored[(next - object.first) as usize..];
            let len: usize = stored.iter().map(d_engine::Entry::encoded_len).sum();
            let own = match stream.next(len.min(BLOCK_LEN)).await {
                Err(Error::Compacted { .. }) => break,
                own => own?.ok_or(ClientError::ShuttingDown)?,
            };
            if let Some((entry, _)) = own.iter().zip(stored).find(|(own, stored)| own != stored) {
                return Err(self.other_history(entry.index));
            }
            next += own.len() as u64;
        }
        Ok(())
    }

    fn other_history(&self, index: u64) -> BackupError {
        BackupError::OtherHistory { url: self.bucket.url().to_owned(), index }
    }
}
