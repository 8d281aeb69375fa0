//! Reads a base and the log after it, for `fetch` and `verify`.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use d_engine::archive::{Archive, ArchiveHead};
use d_engine::recovery::NodeStores;
use d_engine::{Entry, Error};
use futures_util::stream::{self, BoxStream, StreamExt as _};

use crate::bucket::Bucket;
use crate::log_object::LogObject;
use crate::name::Object;
use crate::{Backup, BackupError, joined};

/// Log objects are small and many, so up to this number are downloaded at once, as long as they fit into `AHEAD_BYTES`.
const AHEAD: u64 = 32;
const AHEAD_BYTES: u64 = 16 << 20;

/// One run of `fetch` or `verify`.
#[derive(Clone)]
pub(crate) struct Reading {
    pub(crate) bucket: Bucket,
    requires_encryption: bool,
    progress: Arc<dyn Fn(u64, u64) + Send + Sync>,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
pub(crate) struct Notes {
    /// The bytes to read.
    pub(crate) total: u64,
    done: u64,
    /// The objects that were read and are not encrypted.
    pub(crate) unencrypted: BTreeSet<object_store::path::Path>,
    /// The damaged objects that were found, each once.
    pub(crate) damage: Vec<String>,
    pub(crate) damaged: HashSet<Object>,
    /// Why the entries ended early. A replay can pass on only the errors of `d_engine`.
    failure: Option<BackupError>,
}

impl Reading {
    pub(crate) fn new(backup: &Backup, progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        let requires_encryption = backup.options.keys.is_some() && !backup.options.allow_unencrypted;
        Self {
            bucket: backup.bucket.patient(),
            requires_encryption,
            progress: Arc::new(progress),
            notes: Arc::default(),
        }
    }

    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, bytes: u64) {
        let mut notes = self.notes();
        notes.done += bytes;
        let (done, total) = (notes.done.min(notes.total), notes.total);
        drop(notes);
        (self.progress)(done, total);
    }

    pub(crate) fn note_damage(&self, error: &BackupError) {
        let (text, mut notes) = (error.to_string(), self.notes());
        if error.is_damage() && !notes.damage.contains(&text) {
            notes.damage.push(text);
        }
    }

    fn noted<T>(&self, object: &Object, read: Result<(T, bool), BackupError>) -> Result<T, BackupError> {
        let (contents, is_encrypted) = read.inspect_err(|error| {
            self.note_damage(error);
            self.notes().damaged.extend(error.is_damage().then_some(*object));
        })?;
        if !is_encrypted {
            if self.requires_encryption {
                return Err(BackupError::Unencrypted { object: self.bucket.name(object) });
            }
            self.notes().unencrypted.insert(object.path());
        }
        Ok(contents)
    }

    /// Downloads a base into an unnamed file in `dir`.
    pub(crate) async fn base(&self, object: &Object, dir: &Path) -> Result<Archive, BackupError> {
        self.noted(object, self.bucket.get_base(object, dir, |bytes| self.advance(bytes)).await)
    }

    pub(crate) async fn log(&self, object: Object) -> Result<LogObject, BackupError> {
        self.logs(vec![object]).next().await.expect("one object was requested").1
    }

    /// Downloads and decodes log objects, in order.
    pub(crate) fn logs(&self, objects: Vec<Object>) -> BoxStream<'static, (Object, Result<LogObject, BackupError>)> {
        let largest = objects.iter().map(|object| object.size).fold(1, u64::max);
        let (bucket, reading) = (self.bucket.clone(), self.clone());
        // In a task, because a download must not stall, and so time out, while the state machine is busy.
        let download = move |object: Object| {
            let bucket = bucket.clone();
            joined(tokio::spawn(async move { (object, bucket.get(&object).await) }))
        };
        let decode = move |(object, bytes): (Object, Result<Bytes, BackupError>)| {
            let reading = reading.clone();
            async move {
                let log = match bytes {
                    Ok(bytes) => reading.bucket.decode(&object, bytes).await,
                    Err(error) => Err(error),
                };
                reading.advance(object.size);
                (object, reading.noted(&object, log))
            }
        };
        stream::iter(objects)
            .map(download)
            .buffered((AHEAD_BYTES / largest).clamp(1, AHEAD) as usize)
            .then(decode)
            .boxed()
    }

    /// Applies the entries in `logs` to `base`, up to entry `to`, and saves the result at `out`.
    pub(crate) async fn replay(
        &self,
        base: Archive,
        logs: Vec<Object>,
        to: u64,
        open: impl FnOnce(&Path) -> Result<NodeStores, Error> + Send + 'static,
        out: &Path,
    ) -> Result<ArchiveHead, BackupError> {
        let next = base.head().metadata.last_included.index + 1;
        let (reading, logs) = (self.clone(), self.logs(logs));
        let sequence = Sequence { reading, logs, next, to, recent: Vec::new(), damaged: Vec::new() };
        let entries = stream::try_unfold(sequence, |mut sequence| async move {
            match sequence.next().await {
                Ok(entries) => Ok(entries.map(|entries| (entries, sequence))),
                Err(error) => {
                    sequence.reading.notes().failure = Some(error);
                    Err(Error::invalid("the backup cannot be read"))
                }
            }
        });
        let replayed = d_engine::recovery::replay(base, entries.boxed(), open, out).await;
        replayed.map_err(|error| self.notes().failure.take().unwrap_or(error.into()))
    }
}

/// Makes consecutive entries out of log objects that can overlap.
struct Sequence {
    reading: Reading,
    logs: BoxStream<'static, (Object, Result<LogObject, BackupError>)>,
    next: u64,
    to: u64,
    /// The entries just before `next` that a later object can still overlap.
    recent: Vec<Entry>,
    /// A damaged object matters only if no other object has its entries.
    damaged: Vec<(Object, BackupError)>,
}

impl Sequence {
    async fn next(&mut self) -> Result<Option<Vec<Entry>>, BackupError> {
        let mut gap_end = self.to;
        while let Some((object, log)) = self.logs.next().await {
            let mut entries = match log {
                Ok(log) => log.entries,
                Err(error) if error.is_damage() => {
                    self.damaged.push((object, error));
                    continue;
                }
                Err(error) => return Err(error),
            };
            if object.first > self.next {
                gap_end = object.first - 1;
                break;
            }
            self.recent.retain(|entry| entry.index >= object.first);
            let same = |seen: &&Entry| entries.get((seen.index - object.first) as usize).is_none_or(|own| own == *seen);
            if let Some(seen) = self.recent.iter().find(|seen| !same(seen)) {
                let why = format!("its entry {} differs from the same entry in another object", seen.index);
                return Err(self.reading.bucket.damaged(&object, why));
            }
            entries.retain(|entry| (self.next..=self.to).contains(&entry.index));
            if !entries.is_empty() {
                self.next += entries.len() as u64;
                self.recent.extend(entries.iter().cloned());
                return Ok(Some(entries));
            }
        }
        if self.next > self.to {
            return Ok(None);
        }
        let next = self.next;
        let cause = self.damaged.drain(..).find(|(object, _)| (object.first..=object.last).contains(&next));
        let url = self.reading.bucket.url().to_owned();
        Err(cause.map_or(BackupError::Missing { url, entries: next..=gap_end }, |(_, error)| error))
    }
}
