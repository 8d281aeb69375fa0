//! Stores on a server: which ones a directory names, whose they are, and how they are discarded.
//!
//! A copy of a directory names the same stores, so the removal of a directory never proves that they are unused. A store is discarded
//! only if the command that created it gives it up ([`Created`]), or if an operator names it and no member [needs](OwnStores::needed) it.

mod claim_file;
pub(crate) mod claims;
mod label;
pub(crate) mod overlay;
mod own;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::{BackendOptions, Error, KvStore, RemoteStores, Result, StoreLocation};

use crate::backend::{AnyBackend, without_secrets};
use crate::file_names::{KV, LOG};
use crate::util::fs::{entries, io_error};
pub use label::Holder;
use label::Label;
#[cfg(feature = "server")]
pub(crate) use label::applied_terms;
use overlay::Overlay;
pub(crate) use own::OwnStores;

/// The server of a backend. Every method blocks.
#[derive(Clone)]
pub struct Remote {
    pub(crate) backend: AnyBackend,
    stores: &'static dyn RemoteStores,
    options: BackendOptions,
}

impl Remote {
    /// Returns `None` unless the backend declares remote stores.
    pub fn of(backend: AnyBackend, options: &BackendOptions) -> Option<Self> {
        let StoreLocation::Remote(stores) = (backend.store_location)() else { return None };
        Some(Self { backend, stores, options: options.clone() })
    }

    /// See [`RemoteStores::list`].
    pub fn list(&self) -> Result<Vec<String>> {
        self.call(|options| self.stores.list(options))
    }

    /// See [`RemoteStores::list_half_discarded`].
    pub fn list_half_discarded(&self) -> Result<Vec<String>> {
        self.call(|options| self.stores.list_half_discarded(options))
    }

    /// See [`RemoteStores::discard`].
    pub fn discard(&self, name: &str) -> Result<()> {
        self.call(|options| self.stores.discard(name, options))
    }

    /// Returns the node that has claimed a store last, if its label says so.
    pub fn holder_of(&self, name: &str) -> Result<Option<Holder>> {
        Ok(self.label(name)?.flatten().and_then(|text| Label::parse(&text)).map(|label| label.holder))
    }

    /// Returns one of these stores whose claim a running node renews. Waits for one renewal if any of them has a label.
    pub fn find_running<'a>(&self, names: &[&'a str]) -> Result<Option<&'a str>> {
        let labels = || names.iter().map(|name| Ok(self.label(name)?.flatten())).collect::<Result<Vec<_>>>();
        let before = labels()?;
        if before.iter().all(Option::is_none) {
            return Ok(None);
        }
        std::thread::sleep(claims::RENEWED_WITHIN);
        Ok(labels()?.iter().zip(&before).position(|(now, before)| now != before).map(|place| names[place]))
    }

    /// Returns `None` if the backend keeps no labels.
    fn label(&self, name: &str) -> Result<Option<Option<String>>> {
        match self.call(|options| self.stores.label(name, options)) {
            Err(Error::Unsupported { .. }) => Ok(None),
            label => label.map(Some),
        }
    }

    /// Returns the cluster that a log or a key-value store records. `dir` must be an empty directory.
    pub fn cluster_of(&self, name: &str, dir: &Path) -> Result<Option<u128>> {
        self.stores.attach(name, dir)?;
        let options = self.options.clone().read_only();
        let in_data = (self.backend.open_data)(dir, &options).and_then(|store| d_engine_kv::stored_cluster(&*store));
        if let Ok(Some(_)) = in_data {
            return in_data;
        }
        // The name does not say which kind of store it is.
        let in_log = (self.backend.open_log)(dir, &options).ok().and_then(|log| log.cluster());
        in_log.filter(|cluster| *cluster != 0).map_or(in_data, |cluster| Ok(Some(cluster)))
    }

    /// Returns the stores that `dir` or any directory below it names.
    pub fn named_below(&self, dir: &Path) -> Result<BTreeSet<String>> {
        directories(dir)?.iter().filter_map(|dir| self.stores.name_in(dir).transpose()).collect()
    }

    /// Returns the stores that a node opens in the data directory `dir`.
    fn opened_in(&self, dir: &Path) -> Result<Vec<String>> {
        [LOG, KV].iter().filter_map(|store| self.stores.name_in(&dir.join(store)).transpose()).collect()
    }

    /// Opens the key-value data in a copy of its directory, and keeps all writes from the server.
    pub(crate) fn read_data(&self, kv: &Path) -> Result<Arc<dyn KvStore>> {
        let is_empty = !kv.exists() || entries(kv).map_err(io_error("listing", kv))?.is_empty();
        let open = || (self.backend.open_data)(kv, &self.options.clone().read_only());
        Ok(Arc::new(Overlay::over((!is_empty).then(open).transpose()?)))
    }

    fn call<T>(&self, call: impl FnOnce(&BackendOptions) -> Result<T>) -> Result<T> {
        (self.backend.check_options)(&self.options)?;
        call(&self.options).map_err(without_secrets)
    }
}

/// Stores that this process has created, and on which no node has run.
pub(crate) struct Created {
    pub(crate) remote: Remote,
    pub(crate) names: Vec<String>,
}

impl Created {
    /// Notes the stores of the data directory `dir`, which was empty before they were opened.
    pub(crate) fn in_new(dir: &Path, remote: &Remote) -> Result<Self> {
        Ok(Self { remote: remote.clone(), names: remote.opened_in(dir)? })
    }

    /// Discards the stores, which must be closed. Returns whether all are gone.
    pub(crate) fn discard(&self) -> bool {
        let discarded = self.names.iter().try_for_each(|name| self.remote.discard(name));
        if let Err(error) = &discarded {
            tracing::warn!(stores = self.names.join(" "), %error, "failed to discard temporary stores; `store prune` lists them");
        }
        discarded.is_ok()
    }
}

/// Lists `root` and the directories below it, including those on linked volumes.
fn directories(root: &Path) -> Result<BTreeSet<PathBuf>> {
    const RETRIES: usize = 5;
    let walk = || -> std::io::Result<_> {
        let mut found = BTreeSet::new();
        let mut pending = vec![root.to_path_buf()];
        while let Some(dir) = pending.pop() {
            if !found.insert(dir.canonicalize()?) {
                continue;
            }
            for entry in std::fs::read_dir(&dir)? {
                let entry = entry?;
                let kind = entry.file_type()?;
                if entry.file_name() != "lost+found" && (kind.is_dir() || kind.is_symlink() && entry.path().is_dir()) {
                    pending.push(entry.path());
                }
            }
        }
        Ok(found)
    };
    // A directory that vanishes may have been renamed, so skipping it could miss a name.
    let is_settled = |walked: &std::io::Result<_>| !matches!(walked, Err(error) if error.kind() == ErrorKind::NotFound);
    let walked = std::iter::repeat_with(walk).take(RETRIES).find(is_settled).unwrap_or_else(walk);
    walked.map_err(io_error("listing the directories in", root))
}
