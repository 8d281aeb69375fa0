//! A local copy of the keys under a prefix, kept up to date by a watch.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_core::KvRecord;
use d_engine_core::command::KvChange;

use super::claim::list;
use super::{Result, insist, passes};
use crate::{ClientError, KeyValue, Reason, Watch, Watched, Watcher};

/// A local copy of the records under a prefix, as of the last change received.
#[derive(Debug)]
pub struct View {
    store: KeyValue,
    prefix: String,
    records: BTreeMap<Bytes, KvRecord>,
    watcher: Watcher,
}

impl View {
    /// Reads all records under `prefix` and watches from the revision of that read, so that no change is missed.
    ///
    /// # Errors
    /// Fails if the store rejects the request.
    pub async fn begin(store: &KeyValue, prefix: impl Into<String>) -> Result<Self> {
        let prefix = prefix.into();
        let (records, watcher) = read_and_watch(store, &prefix).await?;
        Ok(Self { store: store.clone(), prefix, records, watcher })
    }

    /// Returns the records in key order.
    pub fn records(&self) -> impl Iterator<Item = &KvRecord> {
        self.records.values()
    }

    /// Returns the record's key without the prefix.
    pub fn name_of<'a>(&self, record: &'a KvRecord) -> &'a [u8] {
        record.key.get(self.prefix.len()..).unwrap_or_default()
    }

    /// Waits for the next change and applies it to the view.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the store rejects the request or the node in this process has stopped.
    pub async fn changed(&mut self) -> Result<()> {
        loop {
            match self.watcher.next().await {
                Ok(Watched::Changes { revision, changes, .. }) => {
                    changes.into_iter().for_each(|change| self.take_in(revision, change));
                    return Ok(());
                }
                Ok(_) => {}
                Err(ClientError::Rejected { why: Reason::Compacted { .. } }) => {
                    (self.records, self.watcher) = read_and_watch(&self.store, &self.prefix).await?;
                    return Ok(());
                }
                // The watcher goes on where it was.
                Err(error) if passes(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Later pages of the first read may already contain this change.
    fn take_in(&mut self, revision: u64, change: KvChange) {
        if self.records.get(change.key()).is_some_and(|known| known.mod_revision > revision) {
            return;
        }
        match change {
            KvChange::Put { record, .. } => drop(self.records.insert(record.key.clone(), record)),
            KvChange::Delete { key, .. } => drop(self.records.remove(&key)),
            // Of a kind that this version does not know.
            _ => {}
        }
    }
}

async fn read_and_watch(store: &KeyValue, prefix: &str) -> Result<(BTreeMap<Bytes, KvRecord>, Watcher)> {
    loop {
        let (records, revision) = list(store, prefix, false).await?;
        let watch = Watch::prefix(prefix.to_owned()).since(revision + 1);
        match insist(|| store.watch(watch.clone())).await {
            // It took longer than the store keeps changes.
            Err(ClientError::Rejected { why: Reason::Compacted { .. } }) => {}
            begun => {
                let records = records.into_iter().map(|record| (record.key.clone(), record)).collect();
                return Ok((records, begun?));
            }
        }
    }
}
