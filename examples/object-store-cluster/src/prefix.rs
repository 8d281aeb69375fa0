//! The prefix of one store's objects, and the file that names it.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;
use std::str::FromStr;

use d_engine_core::directory::{replace_file, sync_dir};
use d_engine_core::{Error, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStoreExt as _, PutPayload};

use crate::client::Client;
use crate::health::unavailable;

const FILE: &str = "PREFIX";
const START: &str = "d-engine-v1-";

/// The name is random, because the node moves directories, and expects a new one to be empty.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prefix(u64);

impl Prefix {
    pub(crate) fn new() -> Result<Self> {
        random().map(Self)
    }

    /// Returns the prefix that `dir` names, if any.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(FILE);
        let name = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            name => name?,
        };
        let prefix = String::from_utf8_lossy(&name).trim().parse();
        prefix.map(Some).map_err(|_| Error::corrupt(format!("{} does not name a store", path.display())))
    }

    pub(crate) fn save(self, dir: &Path) -> Result<()> {
        let saved = replace_file(&dir.join(FILE), format!("{self}\n")).and_then(|()| sync_dir(dir));
        saved.map_err(|error| Error::refused("saving the store's name", error))
    }

    pub(crate) fn list(client: &Client) -> Result<Vec<Self>> {
        let bucket = client.bucket.clone();
        client.run(async move {
            let mut found = Vec::new();
            for path in bucket.list_with_delimiter(None).await.map_err(unavailable)?.common_prefixes {
                // A server with real directories also lists empty ones.
                if let Ok(prefix) = path.as_ref().parse()
                    && bucket.list(Some(&path)).try_next().await.map_err(unavailable)?.is_some()
                {
                    found.push(prefix);
                }
            }
            Ok(found)
        })
    }

    /// Deleting takes many requests. Until the last one, a tombstone keeps the rest of the store from being opened.
    pub(crate) fn discard(self, client: &Client) -> Result<()> {
        let bucket = client.bucket.clone();
        let discard = async move {
            let tombstone = self.tombstone();
            bucket.put(&tombstone, PutPayload::from_static(b"discarded\n")).await?;
            let mut paths: Vec<_> = bucket.list(Some(&self.path())).map_ok(|it| it.location).try_collect().await?;
            paths.retain(|path| *path != tombstone);
            bucket.delete_stream(stream::iter(paths).map(Ok).boxed()).try_collect::<Vec<_>>().await?;
            bucket.delete(&tombstone).await
        };
        client.run(async { discard.await.map_err(unavailable) })
    }

    pub(crate) fn has_tombstone(self, client: &Client) -> Result<bool> {
        let bucket = client.bucket.clone();
        client.run(async move {
            match bucket.head(&self.tombstone()).await {
                Err(object_store::Error::NotFound { .. }) => Ok(false),
                result => result.map(|_| true).map_err(unavailable),
            }
        })
    }

    pub(crate) fn missing(self) -> Error {
        Error::invalid(format!("the bucket has no store {self}; check storage.options.url"))
    }

    pub(crate) fn path(self) -> ObjectPath {
        self.to_string().into()
    }

    fn tombstone(self) -> ObjectPath {
        self.path().join("DISCARDED")
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{START}{:016x}", self.0)
    }
}

impl FromStr for Prefix {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let number = name.strip_prefix(START).and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let prefix = number.map(Self).filter(|prefix| prefix.to_string() == name);
        prefix.ok_or_else(|| Error::invalid(format!("a store's name is {START} and 16 hexadecimal digits")))
    }
}

pub(crate) fn random() -> Result<u64> {
    getrandom::u64().map_err(|error| Error::backend(error.to_string()))
}
