//! Lists, reads, writes and deletes the objects of a backup, and encrypts them on the way.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use d_engine::Error;
use d_engine::archive::Archive;
use d_engine::recovery::SnapshotSource;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt as _};
use tokio::sync::mpsc;

use crate::chain::Chain;
use crate::encryption::{Cipher, HEADER_LEN};
use crate::location::Location;
use crate::log_object::LogObject;
use crate::name::{Kind, Object, claims_directory, parse_cluster};
use crate::{BackupError, Keys, blocking};

/// The size of one request for a base. S3 requires at least 5 MiB for each part of an upload.
const PART_LEN: u64 = 8 << 20;
/// S3 allows 10,000 parts.
const PARTS_MAX: u64 = 9000;

#[derive(Clone)]
pub(crate) struct Bucket {
    location: Arc<Location>,
    keys: Option<Keys>,
}

impl Bucket {
    pub(crate) fn new(location: Location, keys: Option<Keys>) -> Self {
        Self { location: Arc::new(location), keys }
    }

    pub(crate) fn url(&self) -> &str {
        &self.location.url
    }

    /// Returns the clusters that have a base here.
    pub(crate) async fn clusters(&self) -> Result<Vec<u128>, BackupError> {
        let listed = self.location.store.list_with_delimiter(None).await.map_err(|error| self.unlisted(&error))?;
        let mut clusters = Vec::new();
        for directory in listed.common_prefixes {
            if let Some(cluster) = parse_cluster(directory.as_ref())
                && !self.list(Kind::Base, cluster, 0).await?.is_empty()
            {
                clusters.push(cluster);
            }
        }
        clusters.sort_unstable();
        Ok(clusters)
    }

    /// Lists all bases of a cluster, and its log from entry `from` on.
    pub(crate) async fn chain(&self, cluster: u128, from: u64) -> Result<Chain, BackupError> {
        // Bases first: a base is uploaded after the log that leads to it, so this order shows no gap that does not exist.
        let bases = self.list(Kind::Base, cluster, 0).await?;
        Ok(Chain::new([bases, self.list(Kind::Log, cluster, from).await?].concat()))
    }

    /// Lists the objects whose last entry is `from` or later.
    pub(crate) async fn list(&self, kind: Kind, cluster: u128, from: u64) -> Result<Vec<Object>, BackupError> {
        let (store, directory) = (&self.location.store, kind.directory(cluster));
        let mut listing = match from {
            0 => store.list(Some(&directory)),
            _ => store.list_with_offset(Some(&directory), &Path::from(format!("{directory}/{from:016x}"))),
        };
        let mut objects = Vec::new();
        while let Some(found) = listing.try_next().await.map_err(|error| self.unlisted(&error))? {
            objects.extend(Object::parse(&found.location, found.size));
        }
        Ok(objects)
    }

    /// Lists the names of the members' [claims](crate::claim).
    pub(crate) async fn claims(&self, cluster: u128) -> Result<Vec<String>, BackupError> {
        let listing = self.location.store.list(Some(&claims_directory(cluster)));
        let names = listing.map_ok(|found| found.location.filename().unwrap_or_default().to_owned());
        names.try_collect().await.map_err(|error| self.unlisted(&error))
    }

    pub(crate) async fn put_claim(&self, cluster: u128, name: &str) -> Result<(), BackupError> {
        let path = Path::from(format!("{}/{name}", claims_directory(cluster)));
        let put = self.location.store.put(&path, Bytes::new().into()).await;
        put.map(drop).map_err(|error| self.failed("upload", format!("{}/{path}", self.url()), &error))
    }

    pub(crate) async fn delete(&self, objects: &[Object]) -> Result<(), BackupError> {
        let paths: Vec<_> = objects.iter().map(|object| Ok(object.path())).collect();
        let mut deleted = self.location.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("delete expired objects in", self.url().to_owned(), &error)),
            }
        }
        Ok(())
    }

    /// Uploads an encoded log object, and returns its stored size.
    pub(crate) async fn put_log(&self, object: &Object, mut bytes: Vec<u8>) -> Result<u64, BackupError> {
        if let Some(keys) = &self.keys {
            let mut sealed = Vec::with_capacity(bytes.len() + 1024);
            let mut cipher = Cipher::sealing(keys, object.path().as_ref(), &mut sealed)?;
            bytes = blocking(move || {
                cipher.seal(&bytes, true, &mut sealed);
                sealed
            })
            .await;
        }
        let size = bytes.len() as u64;
        let put = self.location.store.put(&object.path(), bytes.into()).await;
        put.map(|_| size).map_err(|error| self.failed("upload", self.name(object), &error))
    }

    /// Uploads a snapshot as an archive, one part at a time. The object appears only once it is complete.
    pub(crate) async fn put_base(&self, object: &Object, source: Box<dyn SnapshotSource>) -> Result<(), BackupError> {
        let mut multipart = None;
        let result = self.put_parts(object, source, &mut multipart).await;
        if let (Err(_), Some(mut upload)) = (&result, multipart) {
            // The first error is the one to report.
            let _ = upload.abort().await;
        }
        result
    }

    async fn put_parts(
        &self,
        object: &Object,
        source: Box<dyn SnapshotSource>,
        multipart: &mut Option<Box<dyn MultipartUpload>>,
    ) -> Result<(), BackupError> {
        let (store, path) = (&self.location.store, object.path());
        let failed = |error| self.failed("upload", self.name(object), &error);
        // Some stores require parts of equal size.
        let part_len = PART_LEN.max(source.head().metadata.size / PARTS_MAX) as usize;
        let (sender, mut chunks) = mpsc::channel(1);
        let mut part = Vec::new();
        let mut cipher = self.keys.as_ref().map(|keys| Cipher::sealing(keys, path.as_ref(), &mut part)).transpose()?;
        let writing = async { Ok(d_engine::archive::write_to(source, Pipe(sender), |_, _| {}).await?) };
        let sending = async {
            while let Some(chunk) = chunks.recv().await {
                match &mut cipher {
                    Some(cipher) => cipher.seal(&chunk, false, &mut part),
                    None => part.extend_from_slice(&chunk),
                }
                while part.len() > part_len {
                    let rest = part.split_off(part_len);
                    let upload = match &mut *multipart {
                        Some(upload) => upload,
                        none => none.insert(store.put_multipart(&path).await.map_err(failed)?),
                    };
                    upload.put_part(std::mem::replace(&mut part, rest).into()).await.map_err(failed)?;
                }
            }
            Ok::<(), BackupError>(())
        };
        tokio::try_join!(writing, sending)?;
        if let Some(cipher) = &mut cipher {
            cipher.seal(&[], true, &mut part);
        }
        let Some(upload) = multipart else { return store.put(&path, part.into()).await.map(drop).map_err(failed) };
        let part = Bytes::from(part);
        for start in (0..part.len()).step_by(part_len) {
            upload.put_part(part.slice(start..part.len().min(start + part_len)).into()).await.map_err(failed)?;
        }
        upload.complete().await.map(drop).map_err(failed)
    }

    /// Fails if the object is encrypted with a key that is not available.
    pub(crate) async fn check_key(&self, object: &Object) -> Result<(), BackupError> {
        if object.size >= HEADER_LEN as u64 {
            self.cipher(object, &self.get_range(object, 0, HEADER_LEN as u64).await?)?;
        }
        Ok(())
    }

    /// Downloads a log object as it is stored.
    pub(crate) async fn get(&self, object: &Object) -> Result<Bytes, BackupError> {
        let got = self.location.store.get(&object.path()).await.map_err(|error| self.unread(object, &error))?;
        got.bytes().await.map_err(|error| self.unread(object, &error))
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
        progress: impl Fn(u64),
    ) -> Result<(Archive, bool), BackupError> {
        let unwritten = |error| Error::io(format!("writing a temporary file in {}", dir.display()), error);
        let mut file: File = tempfile::tempfile_in(dir).map_err(unwritten)?;
        let starts = (0..object.size).step_by(PART_LEN as usize);
        let requests: Vec<_> = starts.map(|at| self.get_range(object, at, object.size.min(at + PART_LEN))).collect();
        let mut parts = stream::iter(requests).buffered(4);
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
                cipher.open(&part, done == object.size, &mut plain).map_err(|error| self.unusable(object, error))?;
                part = plain.into();
            }
            file = blocking(move || file.write_all(&part).map(|()| file)).await.map_err(unwritten)?;
            progress(len);
        }
        let name = self.name(object);
        let archive =
            blocking(move || Archive::of_file(name, file)).await.map_err(|error| self.unusable(object, error))?;
        let metadata = &archive.head().metadata;
        self.check_name(object, metadata.cluster, metadata.last_included.index, metadata.last_included.index)?;
        Ok((archive, cipher.is_some()))
    }

    async fn get_range(&self, object: &Object, start: u64, end: u64) -> Result<Bytes, BackupError> {
        self.location.store.get_range(&object.path(), start..end).await.map_err(|error| self.unread(object, &error))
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

    /// Returns the object's URL.
    pub(crate) fn name(&self, object: &Object) -> String {
        format!("{}/{}", self.url(), object.path())
    }

    pub(crate) fn damaged(&self, object: &Object, why: String) -> BackupError {
        BackupError::Damaged { object: self.name(object), why }
    }

    fn unusable(&self, object: &Object, error: Error) -> BackupError {
        match error {
            Error::Corrupt { place: why, .. } | Error::Invalid { why } => {
                self.damaged(object, why.trim_start_matches(&format!("{}: ", self.name(object))).to_owned())
            }
            other => other.into(),
        }
    }

    fn unread(&self, object: &Object, error: &object_store::Error) -> BackupError {
        match error {
            object_store::Error::NotFound { .. } => {
                self.damaged(object, "it was deleted after it was listed; if it has just expired, try again".to_owned())
            }
            _ => self.failed("download", self.name(object), error),
        }
    }

    fn unlisted(&self, error: &object_store::Error) -> BackupError {
        self.failed("list", self.url().to_owned(), error)
    }

    fn failed(&self, doing: &'static str, url: String, error: &object_store::Error) -> BackupError {
        BackupError::Store { doing, url, why: self.location.describe(error) }
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bucket").field("url", &self.url()).finish_non_exhaustive()
    }
}

/// Passes what a blocking thread writes to a task.
struct Pipe(mpsc::Sender<Vec<u8>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(bytes.to_vec()).map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
