//! Executes the commands of one chunk, and writes their effects in one batch.

use std::collections::BTreeMap;

use d_engine::state_machine::{Bytes, Entry, Error, Reader, Result};
use rocksdb::WriteBatch;

use crate::command::{Change, Write, tags_of};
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

    /// Executes a command unless it has been executed before, and returns its response. `version` is that of the store.
    pub(crate) fn apply(&mut self, entry: &Entry, version: u32) -> Result<Bytes> {
        if entry.index <= self.progress.applied.index {
            return Ok(Bytes::new());
        }
        self.progress.applied = entry.id();
        // The leader has decoded the command, so it comes from a newer version. Skipping it would fork the state.
        let Write { header, change } = Write::decode(&entry.data, version)
            .map_err(|error| Error::unsupported(format!("cannot decode command {}: {error}", entry.id())))?;
        if let Some(last) = self.get(CLIENTS, &header.client)? {
            let mut last = Reader::new(&last, "a client's last command");
            match last.u64()? {
                sequence if sequence == header.sequence => return Ok(Bytes::copy_from_slice(last.rest())),
                sequence if sequence > header.sequence => return Ok("superseded".into()),
                _ => {}
            }
        }
        let response = match change {
            Change::Put { document, tags } => self.replace(&header.id, Some(entry.data.slice_ref(document)), &tags)?,
            Change::Delete => self.replace(&header.id, None, &[])?,
            Change::Rename { to } => self.rename(&header.id, &to)?,
        };
        let last = [&header.sequence.to_le_bytes(), response.as_bytes()].concat();
        self.set(CLIENTS, &header.client, Some(last.into()));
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
