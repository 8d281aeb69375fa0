//! A store's label, with which the node decides which directory owns the store.
//!
//! Labels are numbered objects, and the highest number counts. In S3, that object is overwritten conditionally: with versioning, each
//! deletion would leave a marker that every later listing has to skip. A directory has no conditional overwrites, so a new label gets the
//! next number, which only one writer can create. Version 0.3.6 does that in S3 too.

use std::sync::Arc;

use d_engine_core::Result;
use futures_util::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, UpdateVersion};

use crate::client::Client;
use crate::health::unavailable;
use crate::prefix::Prefix;

pub(crate) fn read(client: &Client, prefix: Prefix) -> Result<Option<String>> {
    let labels = Labels::of(client, prefix);
    client.run(async move { Ok(labels.newest().await?.map(|label| label.text)) })
}

pub(crate) fn replace(client: &Client, prefix: Prefix, expected: Option<&str>, new: &str) -> Result<bool> {
    let labels = Labels::of(client, prefix);
    let expected = expected.map(str::to_owned);
    let new = new.to_owned();
    client.run(async move { labels.replace(expected, new).await })
}

struct Labels {
    bucket: Arc<dyn ObjectStore>,
    is_local: bool,
    prefix: Prefix,
}

struct Label {
    number: u64,
    version: UpdateVersion,
    text: String,
}

impl Labels {
    fn of(client: &Client, prefix: Prefix) -> Self {
        Self { bucket: client.bucket.clone(), is_local: client.is_local, prefix }
    }

    async fn replace(&self, expected: Option<String>, new: String) -> Result<bool> {
        let current = self.newest().await?;
        if current.as_ref().map(|label| &label.text) != expected.as_ref() {
            return Ok(false);
        }
        let (next, mode) = match current {
            None => (1, PutMode::Create),
            Some(label) if self.is_local => (label.number + 1, PutMode::Create),
            Some(label) => (label.number, PutMode::Update(label.version)),
        };
        match self.bucket.put_opts(&self.path(next), new.into(), mode.into()).await {
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                return Ok(false);
            }
            put => put.map_err(unavailable)?,
        };
        // The write also succeeds if labels with higher numbers have replaced this one meanwhile.
        let numbers = self.numbers().await?;
        // The previous label stays, because a concurrent listing of a directory could otherwise miss both.
        for old in numbers.iter().filter(|number| **number < next - 1) {
            // The next replacement deletes what is left.
            let _ = self.bucket.delete(&self.path(*old)).await;
        }
        Ok(numbers.iter().max() == Some(&next))
    }

    async fn newest(&self) -> Result<Option<Label>> {
        // A label that is replaced between the two requests is gone.
        for _ in 0..3 {
            let Some(number) = self.numbers().await?.into_iter().max() else { return self.none().await };
            let object = match self.bucket.get(&self.path(number)).await {
                Err(object_store::Error::NotFound { .. }) => continue,
                object => object.map_err(unavailable)?,
            };
            let version = UpdateVersion { e_tag: object.meta.e_tag.clone(), version: object.meta.version.clone() };
            let bytes = object.bytes().await.map_err(unavailable)?;
            return Ok(Some(Label { number, version, text: String::from_utf8_lossy(&bytes).into_owned() }));
        }
        Err(unavailable(format!("the label of {} keeps changing", self.prefix)))
    }

    /// Distinguishes a store without a label from a missing one.
    async fn none<T>(&self) -> Result<Option<T>> {
        match self.bucket.list(Some(&self.prefix.path())).try_next().await.map_err(unavailable)? {
            Some(_) => Ok(None),
            None => Err(self.prefix.missing()),
        }
    }

    async fn numbers(&self) -> Result<Vec<u64>> {
        let listed = self.bucket.list(Some(&self.prefix.path().join("label")));
        let objects: Vec<_> = listed.try_collect().await.map_err(unavailable)?;
        Ok(objects.iter().filter_map(|object| object.location.filename()?.parse().ok()).collect())
    }

    fn path(&self, number: u64) -> Path {
        self.prefix.path().join("label").join(format!("{number:020}"))
    }
}
