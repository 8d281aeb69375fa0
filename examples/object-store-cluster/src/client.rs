//! Runs the async clients from synchronous methods, on a private runtime.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use d_engine_core::{BackendOptions, Error, Result};
use object_store::ObjectStore;
use tokio::runtime::{Builder, Runtime};

use crate::bucket::Location;
use crate::health::{Failure, Health};

/// Dropping this cancels all of its tasks.
pub(crate) struct Client {
    pub(crate) bucket: Arc<dyn ObjectStore>,
    pub(crate) health: Health,
    pub(crate) is_local: bool,
    runtime: Option<Runtime>,
}

impl Client {
    pub(crate) fn new(options: &BackendOptions) -> Result<Self> {
        let health = Health::default();
        let location = Location::parse(options)?;
        let is_local = matches!(location, Location::Directory(_));
        let bucket =
            location.connect(&health).map_err(|error| Error::invalid(format!("storage.options.url: {error}")))?;
        let runtime = Builder::new_multi_thread().worker_threads(4).thread_name("bucket").enable_all().build();
        let runtime = runtime.map_err(|error| Error::refused("starting the object store's client", error))?;
        Ok(Self { bucket, health, is_local, runtime: Some(runtime) })
    }

    /// Waits for `work`, and cancels it if a request fails.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
        let health = self.health.clone();
        let work = Box::pin(work);
        self.run_to_end(async move { health.until_error(work).await })
    }

    /// Waits on a channel, because `block_on` panics if the caller is within another runtime.
    pub(crate) fn run_to_end<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = mpsc::sync_channel(1);
        self.spawn(async move { _ = sender.send(work.await) });
        result.recv().unwrap_or_else(|_| {
            let why = "the object store's client has panicked";
            self.health.fail(Failure::Other(why.into()));
            Err(Error::backend(why))
        })
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.as_ref().expect("only drop takes the runtime").spawn(futures_util::FutureExt::boxed(task));
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        // One runtime cannot be shut down within another. The timeout is for a DNS lookup that hangs.
        let _ = std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(10))).join();
    }
}
