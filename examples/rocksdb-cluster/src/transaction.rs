//! Executes the commands of one chunk, and writes their effects in one batch.

use std::collections::BTreeMap;

use d_engine::state_machine::{Bytes, Entry, Reader, Result};
use rocksdb::WriteBatch;

use crate::command::{Write, tags_of};
use crate::database::{CLIENTS, DOCUMENTS, Database, Progress, TAGS, tag_key};

pub(crate) struct Transaction<'a> {
    database: &'a Database,
    progress: Progress,
    /// The new values by column family and key, which later commands of the chunk must see. `None` is a deletion.
    changes: BTreeMap<(&'static str, Vec<u8>), Option<Bytes>>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(database: &'a Database, progress: Progress) -> Self {
        Self { database, progress, changes: BTreeMap::new() }
    }

    /// Executes a command unless it has been executed before, and returns its response.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<Bytes> {
        if entry.index <= self.progress.applied.index {
            return Ok(Bytes::new());
        }
        self.progress.applied = entry.id();
        // An error would stop every replica.
        let Ok(write) = Write::decode(&entry.data) else { return Ok("invalid".into()) };
        let header = &write.header;
        if let Some(last) = self.get(CLIENTS, &header.client)? {
            let mut last = Reader::new(&last, "a client's last command");
            match last.u64()? {
                sequence if sequence == header.sequence => return Ok(Bytes::copy_from_slice(last.rest())),
                sequence if sequence > header.sequence => return Ok("superseded".into()),
                _ => {}
            }
        }
        let document = write.document.map(|document| entry.data.slice_ref(document));
        let response = self.replace(&header.id, document, &write.tags)?;
        let last = [&header.sequence.to_le_bytes(), response.as_bytes()].concat();
        self.set(CLIENTS, &header.client, Some(last.into()));
        Ok(response.into())
    }

    fn replace(&mut self, id: &str, new: Option<Bytes>, tags: &[String]) -> Result<&'static str> {
        let old = self.get(DOCUMENTS, id)?;
        for tag in old.as_deref().map_or(Ok(Vec::new()), tags_of)? {
            self.set(TAGS, &tag_key(&tag, id), None);
        }
        for tag in tags {
            self.set(TAGS, &tag_key(tag, id), Some(Bytes::new()));
        }
        self.set(DOCUMENTS, id, new.clone());
        self.progress.documents += u64::from(new.is_some());
        self.progress.documents -= u64::from(old.is_some());
        Ok(match (old, new) {
            (None, Some(_)) => "created",
            (Some(_), Some(_)) => "replaced",
            (Some(_), None) => "deleted",
            (None, None) => "absent",
        })
    }

    pub(crate) fn commit(self) -> Result<Progress> {
        // The digest of a new database must not depend on whether an empty chunk was applied.
        if self.progress.applied.index == 0 {
            return Ok(self.progress);
        }
        let mut batch = WriteBatch::default();
        for ((family, key), value) in self.changes {
            match value {
                Some(value) => batch.put_cf(self.database.family(family), key, value),
                None => batch.delete_cf(self.database.family(family), key),
            }
        }
        self.database.write(batch, self.progress)?;
        Ok(self.progress)
    }

    fn get(&self, family: &'static str, key: &str) -> Result<Option<Bytes>> {
        match self.changes.get(&(family, key.into())) {
            Some(changed) => Ok(changed.clone()),
            None => Ok(self.database.get(family, key)?.map(Bytes::from)),
        }
    }

    fn set(&mut self, family: &'static str, key: &str, value: Option<Bytes>) {
        self.changes.insert((family, key.into()), value);
    }
}
