//! An in-memory store that fails on request.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use d_engine_backup::object_store::memory::InMemory;
use d_engine_backup::object_store::path::Path;
use d_engine_backup::object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Fault {
    #[default]
    None,
    /// Every request fails.
    Down,
    /// Uploads wait until the fault changes.
    Hang,
    /// Uploads of bases wait until the fault changes.
    HangBases,
    /// Uploads succeed, but report a failure.
    LoseResponses,
    /// Uploads report a failure, and arrive at [`Faulty::deliver`].
    Delay,
    RefuseDeletes,
}

#[derive(Debug, Default)]
pub(crate) struct Faulty {
    pub(crate) inner: Arc<InMemory>,
    fault: watch::Sender<Fault>,
    delayed: Mutex<Vec<(Path, PutPayload)>>,
    /// The uploads that have met a fault.
    pub(crate) struck: AtomicU64,
}

impl Faulty {
    pub(crate) fn set(&self, fault: Fault) {
        self.fault.send_replace(fault);
    }

    pub(crate) async fn deliver(&self) {
        let delayed = std::mem::take(&mut *self.delayed.lock().unwrap());
        for (path, payload) in delayed {
            self.inner.put(&path, payload).await.unwrap();
        }
    }

    /// The names that contain `part`, in order, without the records of the writers.
    pub(crate) async fn names(&self, part: &str) -> Vec<Path> {
        let all: Vec<ObjectMeta> = self.inner.list(None).try_collect().await.unwrap();
        all.into_iter()
            .map(|object| object.location)
            .filter(|name| name.as_ref().contains(part) && !name.as_ref().contains("/writer/"))
            .collect()
    }

    pub(crate) async fn read(&self, name: &Path) -> Vec<u8> {
        self.inner.get(name).await.unwrap().bytes().await.unwrap().into()
    }

    pub(crate) async fn write(&self, name: &Path, bytes: Vec<u8>) {
        self.inner.put(name, bytes.into()).await.unwrap();
    }

    fn check(&self, fault: Fault) -> Result<()> {
        if [Fault::Down, fault].contains(&self.fault.borrow()) { Err(injected()) } else { Ok(()) }
    }
}

fn injected() -> Error {
    Error::Generic { store: "test", source: "injected fault".into() }
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("test:/")
    }
}

#[async_trait]
impl ObjectStore for Faulty {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let fault = *self.fault.borrow();
        match fault {
            Fault::HangBases if !path.as_ref().contains("/base/") => {}
            Fault::None | Fault::RefuseDeletes => {}
            Fault::Hang | Fault::HangBases => {
                self.struck.fetch_add(1, SeqCst);
                self.fault.subscribe().wait_for(|now| *now != fault).await.unwrap();
            }
            Fault::Down | Fault::LoseResponses | Fault::Delay => {
                if fault == Fault::LoseResponses {
                    self.inner.put(path, payload).await?;
                } else if fault == Fault::Delay {
                    self.delayed.lock().unwrap().push((path.clone(), payload));
                }
                self.struck.fetch_add(1, SeqCst);
                return Err(injected());
            }
        }
        self.inner.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(&self, path: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.check(Fault::Down)?;
        self.inner.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.check(Fault::Down)?;
        self.inner.get_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        match self.check(Fault::RefuseDeletes) {
            Ok(()) => self.inner.delete_stream(paths),
            Err(_) => paths.map(|_| Err(injected())).boxed(),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.check(Fault::Down) {
            Ok(()) => self.inner.list(prefix),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.check(Fault::Down)?;
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
