//! The bucket as SlateDB sees it: failed requests are reported, and nothing is committed to a bucket that has lost writes.
//!
//! SlateDB commits by creating the next of its numbered manifests. After a rollback, that would succeed, and the new manifest would refer
//! to tables that are gone. There is no connection whose loss would signal a rollback, so every commit checks for one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::{fmt, io};

use async_trait::async_trait;
use d_engine_core::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};

use crate::client::Client;
use crate::health::{Failure, Health};
use crate::prefix::Prefix;

#[derive(Debug, Clone)]
pub(crate) struct Guard {
    pub(crate) prefix: Prefix,
    pub(crate) health: Health,
    /// Later manifests are hidden, so that a read-only handle stays at one point in time.
    pub(crate) pinned: Option<u64>,
    bucket: Arc<dyn ObjectStore>,
    /// The newest manifest that this handle has read or written, or 0.
    seen: Arc<AtomicU64>,
}

impl Guard {
    pub(crate) fn new(client: &Client, prefix: Prefix) -> Self {
        let bucket = client.bucket.clone();
        Self { prefix, health: client.health.clone(), pinned: None, bucket, seen: Arc::default() }
    }

    /// Fails the store if the bucket no longer has the last commit that this handle has seen.
    pub(crate) async fn check_for_rollback(&self) -> Result<()> {
        let seen = self.seen.load(SeqCst);
        if seen == 0 {
            return Ok(());
        }
        match self.request(self.bucket.head(&self.manifests().join(format!("{seen:020}.manifest")))).await {
            Err(Error::NotFound { .. }) => {}
            result => return result.map(drop),
        }
        // Garbage collection deletes a manifest only if there is a later one.
        if self.newest_manifest().await? < Some(seen) {
            self.health.fail(Failure::Other(format!("{}: the bucket has lost committed writes", self.prefix)));
        } else if self.pinned.is_none() && self.seen.load(SeqCst) == seen {
            // Another owner has collected it. The next number may be free again too, so a commit could succeed unseen.
            self.health.fail(Failure::Fenced(self.prefix.to_string()));
        }
        self.check_health()
    }

    pub(crate) async fn newest_manifest(&self) -> Result<Option<u64>> {
        let objects: Vec<_> = self.request(self.bucket.list(Some(&self.manifests())).try_collect()).await?;
        Ok(objects.iter().filter_map(|object| manifest_number(&object.location)).max())
    }

    fn manifests(&self) -> Path {
        self.prefix.path().join("manifest")
    }

    fn is_hidden(&self, path: &Path) -> bool {
        self.pinned.is_some() && manifest_number(path) > self.pinned
    }

    async fn request<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.check_health()?;
        request.await.inspect_err(|error| self.report(error))
    }

    fn requests<T: Send + 'static>(&self, results: BoxStream<'static, Result<T>>) -> BoxStream<'static, Result<T>> {
        let guard = self.clone();
        match self.check_health() {
            Ok(()) => results.inspect_err(move |error| guard.report(error)).boxed(),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    fn check_health(&self) -> Result<()> {
        self.health.check().map_err(|error| Error::Generic { store: "bucket", source: error.into() })
    }

    fn report(&self, error: &Error) {
        match error {
            // SlateDB handles these, and does not retry them.
            Error::NotFound { .. }
            | Error::AlreadyExists { .. }
            | Error::Precondition { .. }
            | Error::NotModified { .. }
            | Error::NotImplemented { .. }
            | Error::NotSupported { .. } => {}
            _ if is_denied_locally(error) => self.health.fail(Failure::Other(error.to_string())),
            _ => self.health.report_outage(error),
        }
    }
}

#[async_trait]
impl ObjectStore for Guard {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let manifest = manifest_number(path);
        if manifest.is_some() {
            self.check_for_rollback().await?;
        }
        let result = self.request(self.bucket.put_opts(path, payload, options)).await?;
        self.seen.fetch_max(manifest.unwrap_or(0), SeqCst);
        Ok(result)
    }

    async fn put_multipart_opts(&self, path: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        Ok(Box::new(Upload { guard: self.clone(), path: path.clone(), parts: Vec::new() }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        if self.is_hidden(path) {
            return Err(Error::NotFound { path: path.to_string(), source: "it is newer than this handle".into() });
        }
        let mut result = self.request(self.bucket.get_opts(path, options)).await?;
        self.seen.fetch_max(manifest_number(path).unwrap_or(0), SeqCst);
        if let GetResultPayload::Stream(body) = result.payload {
            result.payload = GetResultPayload::Stream(self.requests(body));
        }
        Ok(result)
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.requests(self.bucket.delete_stream(paths))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let guard = self.clone();
        self.requests(self.bucket.list(prefix)).try_filter(move |it| ready(!guard.is_hidden(&it.location))).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut listed = self.request(self.bucket.list_with_delimiter(prefix)).await?;
        listed.objects.retain(|object| !self.is_hidden(&object.location));
        Ok(listed)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.request(self.bucket.copy_opts(from, to, options)).await
    }
}

impl fmt::Display for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.prefix)
    }
}

/// Sends a table in one request. After a kill, the parts of a multipart upload would stay in the bucket, unlisted but billed.
#[derive(Debug)]
struct Upload {
    guard: Guard,
    path: Path,
    parts: Vec<Bytes>,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.parts.extend(data);
        Box::pin(ready(Ok(())))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.guard.put(&self.path, self.parts.iter().cloned().collect()).await
    }

    async fn abort(&mut self) -> Result<()> {
        Ok(())
    }
}

fn manifest_number(path: &Path) -> Option<u64> {
    path.filename()?.strip_suffix(".manifest")?.parse().ok()
}

/// The counterpart of a 403 for a bucket that is a directory.
fn is_denied_locally(error: &(dyn std::error::Error + 'static)) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem))
        || error.source().is_some_and(is_denied_locally)
}
