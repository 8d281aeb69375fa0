//! Uploads objects.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use d_engine::recovery::SnapshotSource;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt as _, PutResult};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Bucket;
use crate::encryption::Cipher;
use crate::name::{Kind, Object, claims_directory};
use crate::record::Record;
use crate::requests::PATIENCE;
use crate::{BackupError, blocking, directory};

/// The size of one request for a base, which is the least that S3 allows for a part.
const PART_LEN: u64 = 5 << 20;
/// S3 allows 10,000 parts.
const PARTS_MAX: u64 = 9000;
/// A store can need minutes to join the parts of a large object.
const ASSEMBLY_TIME: Duration = Duration::from_secs(1000);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

impl Bucket {
    pub(crate) async fn put_claim(&self, cluster: u128, name: &str) -> Result<(), BackupError> {
        self.put(cluster, Path::from(format!("{}/{name}", claims_directory(cluster))), Vec::new()).await.map(drop)
    }

    pub(crate) async fn put_record(&self, record: Record) -> Result<(), BackupError> {
        self.put(record.writer.cluster, record.path(), Vec::new()).await.map(drop)
    }

    /// Uploads an encoded log object, and returns it as it is stored.
    pub(crate) async fn put_log(&self, object: Object, mut bytes: Vec<u8>) -> Result<Object, BackupError> {
        if let Some(keys) = &self.keys {
            let mut sealed = Vec::with_capacity(bytes.len() + 1024);
            let mut cipher = Cipher::sealing(keys, object.path().as_ref(), &mut sealed)?;
            bytes = blocking(move || {
                cipher.seal(&bytes, true, &mut sealed);
                sealed
            })
            .await;
        }
        self.put_whole(object, bytes).await
    }

    /// Uploads a snapshot as an archive, one part at a time. The object appears only once it is complete.
    pub(crate) async fn put_base(
        &self,
        object: Object,
        source: Box<dyn SnapshotSource>,
    ) -> Result<Object, BackupError> {
        let mut multipart = None;
        let result = self.put_parts(object, source, &mut multipart).await;
        if let (Err(_), Some(mut upload)) = (&result, multipart) {
            // The first error is the one to report.
            let _ = self.requests.step(upload.abort()).await;
        }
        result
    }

    async fn put_parts(
        &self,
        object: Object,
        source: Box<dyn SnapshotSource>,
        multipart: &mut Option<Box<dyn MultipartUpload>>,
    ) -> Result<Object, BackupError> {
        let (store, path, total) = (&self.location.multipart_store, object.path(), source.head().metadata.size);
        let failed = |error| self.failed("upload", self.name(&object), &error);
        // Some stores require parts of equal size.
        let part_len = PART_LEN.max(total / PARTS_MAX) as usize;
        let requests = &self.requests;
        let (sender, mut chunks) = mpsc::channel(1);
        let (mut part, mut sent, mut logged) = (Vec::new(), 0, Instant::now());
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
                        none => {
                            self.prepare(object.cluster).await.map_err(failed)?;
                            let (store, path) = (store.clone(), path.clone());
                            let begin = async move { store.put_multipart(&path).await };
                            let begin = async {
                                // A directory creates its file on the calling thread, which must not be one that serves clients.
                                let runtime = tokio::runtime::Handle::current();
                                if self.is_directory() {
                                    blocking(move || runtime.block_on(begin)).await
                                } else {
                                    begin.await
                                }
                            };
                            none.insert(requests.long_step(PATIENCE, begin).await.map_err(failed)?)
                        }
                    };
                    let put = upload.put_part(std::mem::replace(&mut part, rest).into());
                    requests.transfer(part_len, PATIENCE, put).await.map_err(failed)?;
                    sent += part_len as u64;
                    if logged.elapsed() >= PROGRESS_INTERVAL {
                        logged = Instant::now();
                        tracing::info!("uploaded {} of {} MiB of a base to {}", sent >> 20, total >> 20, self.url());
                    }
                }
            }
            Ok::<(), BackupError>(())
        };
        tokio::try_join!(writing, sending)?;
        if let Some(cipher) = &mut cipher {
            cipher.seal(&[], true, &mut part);
        }
        let Some(upload) = multipart else { return self.put_whole(object, part).await };
        let part = Bytes::from(part);
        for piece in part.chunks(part_len) {
            let put = upload.put_part(part.slice_ref(piece).into());
            requests.transfer(piece.len(), PATIENCE, put).await.map_err(failed)?;
        }
        let put = requests.long_step(ASSEMBLY_TIME, upload.complete()).await.map_err(failed)?;
        self.close_to_others(path).await;
        Ok(object.stored(sent + part.len() as u64, put.e_tag.as_deref()))
    }

    async fn put_whole(&self, object: Object, bytes: Vec<u8>) -> Result<Object, BackupError> {
        let size = bytes.len() as u64;
        Ok(object.stored(size, self.put(object.cluster, object.path(), bytes).await?.e_tag.as_deref()))
    }

    async fn put(&self, cluster: u128, path: Path, bytes: Vec<u8>) -> Result<PutResult, BackupError> {
        let failed = |error| self.failed("upload", format!("{}/{path}", self.url()), &error);
        self.prepare(cluster).await.map_err(failed)?;
        let put = self.requests.transfer(bytes.len(), Duration::ZERO, self.location.store.put(&path, bytes.into()));
        let put = put.await.map_err(failed)?;
        self.close_to_others(path).await;
        Ok(put)
    }

    async fn prepare(&self, cluster: u128) -> object_store::Result<()> {
        let created =
            self.in_directory(move |root| directory::create_private(&root.join(format!("{cluster:032x}")))).await?;
        created
            .unwrap_or(Ok(()))
            .map_err(|error| object_store::Error::Generic { store: "LocalFileSystem", source: error.into() })
    }

    async fn close_to_others(&self, path: Path) {
        let _ = self.in_directory(move |root| directory::close_to_others(&root.join(path.as_ref()))).await;
    }

    /// The caller must be the only writer, and have no upload of this kind in flight.
    pub(crate) async fn remove_partial_uploads(&self, cluster: u128, kind: Kind) {
        let _ = self.in_directory(move |root| directory::remove_partial_uploads(root, cluster, kind)).await;
    }

    /// Runs `work` if the store is a directory. Fails only if that hangs.
    async fn in_directory<T: Send + 'static>(
        &self,
        work: impl FnOnce(&std::path::Path) -> T + Send + 'static,
    ) -> object_store::Result<Option<T>> {
        let Some(root) = self.location.directory.clone() else { return Ok(None) };
        self.requests.step(async { Ok(Some(blocking(move || work(&root)).await)) }).await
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
