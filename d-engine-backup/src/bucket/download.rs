//! Downloads, decrypts and checks objects.

use std::io::{self, Read};
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use d_engine::Error;
use d_engine::archive::{Archive, ArchiveHead};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{GetOptions, GetResultPayload};
use tokio::sync::mpsc;

use super::Bucket;
use crate::encryption::{Cipher, HEADER_LEN};
use crate::log_object::LogObject;
use crate::name::Object;
use crate::requests::Failures;
use crate::{BackupError, blocking};

/// The size of one request for a base, and the number of requests in flight.
const PART_LEN: u64 = 2 << 20;
const PARTS_AHEAD: usize = 4;

impl Bucket {
    /// Fails if the object is encrypted with a key that is not available.
    pub(crate) async fn check_key(&self, object: &Object) -> Result<(), BackupError> {
        if object.size >= HEADER_LEN as u64 {
            self.cipher(object, &self.get_range(object, 0..HEADER_LEN as u64, &|_| {}).await?)?;
        }
        Ok(())
    }

    /// Downloads a log object as it is stored.
    pub(crate) async fn get(&self, object: &Object) -> Result<Bytes, BackupError> {
        self.get_range(object, 0..object.size, &|_| {}).await
    }

    /// Decrypts, verifies and decodes the result of [`get`](Self::get). Also returns whether it was encrypted.
    pub(crate) async fn decode(&self, object: &Object, bytes: Bytes) -> Result<(LogObject, bool), BackupError> {
        let cipher = self.cipher(object, &bytes)?;
        let is_encrypted = cipher.is_some();
        let decode = move || {
            let Some(mut cipher) = cipher else { return LogObject::decode(&bytes) };
            let mut plain = Vec::with_capacity(bytes.len());
            cipher.open(&bytes[HEADER_LEN..], true, &mut plain)?;
            drop(bytes);
            LogObject::decode(&plain)
        };
        let log = blocking(decode).await.map_err(|error| self.unusable(object, error))?;
        let index = |entry: Option<&d_engine::Entry>| entry.map_or(0, |entry| entry.index);
        self.check_name(object, log.cluster, index(log.entries.first()), index(log.entries.last()))?;
        Ok((log, is_encrypted))
    }

    /// Downloads and verifies a base in an unnamed file in `dir`. Also returns whether it was encrypted.
    pub(crate) async fn get_base(
        &self,
        object: &Object,
        dir: &std::path::Path,
        progress: impl Fn(u64) + Sync,
    ) -> Result<(Archive, bool), BackupError> {
        let (name, dir) = (self.name(object), dir.to_path_buf());
        let save = move |mut input: Pipe| {
            let unwritten = |error| Error::io(format!("writing a temporary file in {}", dir.display()), error);
            let mut file = tempfile::tempfile_in(&dir).map_err(unwritten)?;
            io::copy(&mut input, &mut file).map_err(unwritten)?;
            Archive::of_file(name, file)
        };
        let (archive, is_encrypted) = self.read_base(object, &progress, save).await?;
        self.check_head(object, archive.head())?;
        Ok((archive, is_encrypted))
    }

    /// Downloads and verifies a base without storing it.
    pub(crate) async fn check_base(&self, object: &Object) -> Result<(), BackupError> {
        self.check_head(object, &self.read_base(object, &|_| {}, d_engine::archive::check_stream).await?.0)
    }

    /// Passes the decrypted archive to `consume`, on a thread that may block.
    async fn read_base<T: Send + 'static>(
        &self,
        object: &Object,
        progress: &(dyn Fn(u64) + Sync),
        consume: impl FnOnce(Pipe) -> Result<T, Error> + Send + 'static,
    ) -> Result<(T, bool), BackupError> {
        let (sender, parts) = mpsc::channel(1);
        let download = async move {
            let starts = stream::iter((0..object.size).step_by(PART_LEN as usize));
            let mut parts = starts
                .map(|at| self.get_range(object, at..object.size.min(at + PART_LEN), progress))
                .buffered(PARTS_AHEAD);
            let (mut cipher, mut done) = (None, 0);
            while let Some(mut part) = parts.try_next().await? {
                let len = part.len() as u64;
                if done == 0 {
                    cipher = self.cipher(object, &part)?;
                    part = part.slice(if cipher.is_some() { HEADER_LEN } else { 0 }..);
                }
                done += len;
                if let Some(cipher) = &mut cipher {
                    let mut plain = Vec::with_capacity(part.len());
                    cipher
                        .open(&part, done == object.size, &mut plain)
                        .map_err(|error| self.unusable(object, error))?;
                    part = plain.into();
                }
                if sender.send(part).await.is_err() {
                    break;
                }
            }
            Ok::<bool, BackupError>(cipher.is_some())
        };
        let (is_encrypted, consumed) =
            tokio::join!(download, blocking(move || consume(Pipe { parts, part: Bytes::new() })));
        // To the consumer, a failed download looks like a truncated archive.
        let is_encrypted = is_encrypted?;
        Ok((consumed.map_err(|error| self.unusable(object, error))?, is_encrypted))
    }

    /// After an error, a patient bucket continues from the last byte that has arrived.
    async fn get_range(
        &self,
        object: &Object,
        range: Range<u64>,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Bytes, BackupError> {
        let mut bytes = Vec::with_capacity((range.end - range.start).min(8 * PART_LEN) as usize);
        let mut failures = Failures::default();
        loop {
            let had = bytes.len();
            let Err(error) = self.append_range(object, range.start + had as u64..range.end, &mut bytes, progress).await
            else {
                return Ok(bytes.into());
            };
            if bytes.len() > had {
                failures = Failures::default();
            }
            self.retry(&mut failures, error).await.map_err(|error| self.unread(object, &error))?;
        }
    }

    async fn append_range(
        &self,
        object: &Object,
        range: Range<u64>,
        out: &mut Vec<u8>,
        progress: &(dyn Fn(u64) + Sync),
    ) -> object_store::Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let options = GetOptions::new().with_range(Some(range));
        let got = self.requests.step(self.location.store.get_opts(&object.path(), options)).await?;
        let mut chunks = match got.payload {
            GetResultPayload::Stream(chunks) => chunks,
            // As a stream, a file would be read in very small chunks.
            GetResultPayload::File(..) => {
                let len = (got.range.end - got.range.start) as usize;
                stream::iter([self.requests.transfer(len, Duration::ZERO, got.bytes()).await]).boxed()
            }
        };
        while let Some(chunk) = self.requests.step(chunks.try_next()).await? {
            out.extend_from_slice(&chunk);
            progress(chunk.len() as u64);
        }
        Ok(())
    }

    fn check_head(&self, object: &Object, head: &ArchiveHead) -> Result<(), BackupError> {
        let index = head.metadata.last_included.index;
        self.check_name(object, head.metadata.cluster, index, index)
    }

    fn cipher(&self, object: &Object, beginning: &[u8]) -> Result<Option<Cipher>, BackupError> {
        Cipher::opening(self.keys.as_ref(), object.path().as_ref(), &self.name(object), beginning)
    }

    fn check_name(&self, object: &Object, cluster: u128, first: u64, last: u64) -> Result<(), BackupError> {
        if (cluster, first, last) == (object.cluster, object.first, object.last) {
            return Ok(());
        }
        Err(self.damaged(object, format!("despite its name, it ends at entry {last} of cluster {cluster:032x}")))
    }
}

/// Passes what a task downloads to a blocking thread.
struct Pipe {
    parts: mpsc::Receiver<Bytes>,
    part: Bytes,
}

impl Read for Pipe {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            let Some(part) = self.parts.blocking_recv() else { return Ok(0) };
            self.part = part;
        }
        (&mut self.part).reader().read(out)
    }
}
