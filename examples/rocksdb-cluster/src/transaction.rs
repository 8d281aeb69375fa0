//! Executes the commands of one chunk, and writes their effects in one batch.

use std::collections::BTreeMap;

use d_engine::state_machine::{Bytes, Reader, Result};
use rocksdb::WriteBatch;

use crate::command::{Change, Write, tags_of};
use crate::database::{CLIENTS, DOCUMENTS, Database, Progress, TAGS, tag_key, translate};

/// The changes of the commands so far, which nothing else sees until they are committed.
pub struct Transaction<'a> {
    database: &'a Database,
    pub(crate) progress: Progress,
    /// The new values by column family and key, which later commands of the chunk must see. `None` is a deletion.
    changes: BTreeMap<(&'static str, Vec<u8>), Option<Bytes>>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(database: &'a Database) -> Self {
        Self { database, progress: database.progress(), changes: BTreeMap::new() }
    }

    /// Executes a command unless it is a retry, and returns its response.
    pub(crate) fn apply(&mut self, Write { header, change }: Write<'_>) -> Result<Bytes> {
        if let Some(last) = self.get(CLIENTS, &header.client)? {
            let mut last = Reader::new(&last, "a client's last command");
            match last.u64()? {
                sequence if sequence == header.sequence => return Ok(Bytes::copy_from_slice(last.rest())),
                sequence if sequence > header.sequence => return Ok("superseded".into()),
                _ => {}
            }
        }
        let response = match change {
            Change::Put { document, tags } => {
                self.replace(&header.id, Some(Bytes::copy_from_slice(document)), &tags)?
            }
            Change::Delete => self.replace(&header.id, None, &[])?,
            Change::Rename { to } => self.rename(&header.id, &to)?,
        };
        let last = [&header.sequence.to_le_bytes(), response.as_bytes()].concat();
        self.set(CLIENTS, header.client, Some(last.into()));
        Ok(response.into())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<&'static str> {
        self.progress.has_renamed = true;
        let Some(document) = self.get(DOCUMENTS, from)? else { return Ok("absent") };
        let tags = tags_of(&document)?;
        self.replace(from, None, &[])?;
        self.replace(to, Some(document), &tags)?;
        Ok("renamed")
    }

    fn replace(&mut self, id: &str, new: Option<Bytes>, tags: &[String]) -> Result<&'static str> {
        let old = self.get(DOCUMENTS, id)?;
        for tag in old.as_deref().map_or(Ok(Vec::new()), tags_of)? {
            self.set(TAGS, tag_key(&tag, id), None);
        }
        for tag in tags {
            self.set(TAGS, tag_key(tag, id), Some(Bytes::new()));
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

    pub(crate) fn commit(self) -> Result<()> {
        // The digest covers the progress, and a new database of version 0.3.5 has none.
        if self.progress.applied.index == 0 && self.changes.is_empty() {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        for ((family, key), value) in self.changes {
            match value {
                Some(value) => batch.put_cf(self.database.family(family), key, value),
                None => batch.delete_cf(self.database.family(family), key),
            }
        }
        self.database.write(batch, self.progress)
    }

    pub(crate) fn get(&self, family: &'static str, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        match self.changes.get(&(family, key.as_ref().into())) {
            Some(changed) => Ok(changed.clone()),
            None => Ok(self.database.db.get_cf(self.database.family(family), key).map_err(translate)?.map(Bytes::from)),
        }
    }

    pub(crate) fn set(&mut self, family: &'static str, key: impl Into<Vec<u8>>, value: Option<Bytes>) {
        self.changes.insert((family, key.into()), value);
    }
}
