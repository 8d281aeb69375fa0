//! Continuous backup and point-in-time restore for d-engine.
//!
//! A backup consists of *bases*, which are ordinary archives, and the committed log between them. It is stored in a directory, in S3, in
//! Google Cloud Storage, in Azure or in any other [`ObjectStore`]. Committed entries replay deterministically, so this works for every
//! state machine and backend. No write waits for the store.
//!
//! ```no_run
//! # async fn doc(node: d_engine::Node) -> Result<(), d_engine_backup::BackupError> {
//! // On every member. This reads `backup.url` and the other keys of that section.
//! let backup = d_engine_backup::Backup::from_config(&node.config().backup)?;
//! tokio::spawn(async move { backup.run(&node).await });
//! # Ok(())
//! # }
//! ```
//!
//! [`Backup::fetch`] turns any retained point into an archive for [`d_engine::recovery::restore`].

mod audit;
mod base_check;
mod bases;
mod bucket;
mod chain;
mod claim;
mod clock;
mod directory;
mod encryption;
mod error;
mod fetch;
mod follow;
mod histories;
mod last_writes;
mod location;
mod log_object;
mod marks;
mod member;
mod name;
mod reading;
mod record;
mod requests;
mod retention;
mod retryable;
mod time;
mod timeline;
mod upload;
mod verify;
mod writer;
mod zone;

use std::sync::Arc;
use std::time::Duration;

use d_engine::config::BackupSection;
pub use object_store;
use object_store::ObjectStore;

use bucket::Bucket;
pub use chain::Stretch;
pub use encryption::Keys;
pub use error::BackupError;
pub use fetch::{Fetched, Point};
use location::Location;
pub use time::{format_time, parse_time};
pub use verify::Verified;

/// The backup at one location. Clones share the connection to the store.
#[derive(Debug, Clone)]
pub struct Backup {
    bucket: Bucket,
    options: BackupOptions,
}

/// The settings of a [`Backup`]. The defaults are those of the `backup` section of the configuration.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackupOptions {
    /// The time between two uploads of the log.
    pub interval: Duration,
    /// The time between two bases.
    pub base_interval: Duration,
    /// How long a point stays restorable. With `None`, nothing is ever deleted.
    pub keep: Option<Duration>,
    /// The maximum size of the entries that a node keeps in its log only because they have not been uploaded.
    pub backlog_bytes: u64,
    /// The encryption keys. With `None`, objects are not encrypted.
    pub keys: Option<Keys>,
    /// Whether [`Backup::fetch`] and [`Backup::verify`] accept unencrypted objects although there are keys. Anyone who can write to the
    /// store can forge such objects, so set this only for a backup that was started without a key.
    pub allow_unencrypted: bool,
}

impl BackupOptions {
    fn without_keys(section: &BackupSection) -> Self {
        Self {
            interval: Duration::from_secs(section.interval_s),
            base_interval: Duration::from_secs(section.base_interval_s),
            keep: (section.keep_days > 0).then(|| Duration::from_secs(u64::from(section.keep_days) * 86_400)),
            backlog_bytes: section.backlog_bytes,
            keys: None,
            allow_unencrypted: false,
        }
    }
}

impl Default for BackupOptions {
    fn default() -> Self {
        Self::without_keys(&BackupSection::default())
    }
}

impl Backup {
    /// Creates a backup at the root of `store`. Use [`object_store::prefix::PrefixStore`] to place it elsewhere.
    pub fn new(store: Arc<dyn ObjectStore>, options: BackupOptions) -> Self {
        let location = Location::of(store.to_string(), store);
        Self { bucket: Bucket::new(location, options.keys.clone()), options }
    }

    /// Creates the backup that a configuration describes, with the credentials in the environment of this process.
    ///
    /// This reads the key file, but does not contact the store. For a cloud store, it installs ring as the default cryptography provider
    /// of rustls, unless the process already has one.
    ///
    /// # Errors
    /// Returns [`BackupError::Config`] if the URL is unset or invalid, credentials are missing, or the key file is unusable.
    pub fn from_config(section: &BackupSection) -> Result<Self, BackupError> {
        let text = std::ffi::OsString::into_string;
        let environment = std::env::vars_os().filter_map(|(name, value)| text(name).ok().zip(text(value).ok()));
        let location = Location::open(section, environment).map_err(|why| BackupError::Config { why })?;
        let keys = section.key_file.as_deref().map(Keys::read).transpose()?;
        let options = BackupOptions { keys: keys.clone(), ..BackupOptions::without_keys(section) };
        Ok(Self { bucket: Bucket::new(location, keys), options })
    }

    /// Sets [`BackupOptions::allow_unencrypted`], which has no configuration key.
    #[must_use]
    pub fn allow_unencrypted(mut self, allow: bool) -> Self {
        self.options.allow_unencrypted = allow;
        self
    }

    /// Calls `notify` with the cause whenever a request begins to be retried. Reading a backup tolerates five minutes without progress.
    #[must_use]
    pub fn on_retry(mut self, notify: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.bucket.on_retry = Some(Arc::new(notify));
        self
    }

    /// Returns the location of the backup, as messages show it. It contains no credentials.
    pub fn url(&self) -> &str {
        self.bucket.url()
    }

    /// Returns the ranges of the log that can be restored, by cluster and oldest first. This only lists objects, and requires no key.
    ///
    /// # Errors
    /// Returns [`BackupError::Store`] if the store cannot be listed.
    pub async fn list(&self) -> Result<Vec<Stretch>, BackupError> {
        let mut stretches = Vec::new();
        for cluster in self.bucket.clusters(None).await? {
            stretches.extend(self.bucket.chain(cluster).await?.stretches());
        }
        Ok(stretches)
    }

    async fn chain_of(&self, cluster: Option<u128>) -> Result<chain::Chain, BackupError> {
        let backup = self.patient();
        backup.bucket.chain(backup.choose(cluster).await?).await
    }

    fn patient(&self) -> Self {
        Self { bucket: self.bucket.patient(), options: self.options.clone() }
    }

    /// Returns `cluster` if it is at this location, or else the only one there.
    async fn choose(&self, cluster: Option<u128>) -> Result<u128, BackupError> {
        let (url, found) = (self.url().to_owned(), self.bucket.clusters(None).await?);
        match (cluster, &found[..]) {
            (_, []) => Err(BackupError::Empty { url }),
            (None, [only]) => Ok(*only),
            (Some(cluster), _) if found.contains(&cluster) => Ok(cluster),
            (wanted, _) => Err(BackupError::WhichCluster { url, wanted, found }),
        }
    }
}

/// Runs CPU-heavy or blocking work off the runtime's threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    joined(tokio::task::spawn_blocking(work)).await
}

/// Waits for a task, and passes on its panic.
async fn joined<T>(task: tokio::task::JoinHandle<T>) -> T {
    match task.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(output) => output,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}
