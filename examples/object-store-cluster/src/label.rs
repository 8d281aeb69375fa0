//! A store's label, with which the node decides which directory owns the store.
//!
//! A bucket that is a directory cannot overwrite an object conditionally. So each label is a new object with the next number, which only
//! one writer can create, and the highest number counts.

use std::sync::Arc;

use d_engine_core::Result;
use futures_util::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode};

use crate::client::Client;
use crate::health::unavailable;
use crate::prefix::Prefix;

pub(crate) fn read(client: &Client, prefix: Prefix) -> Result<Option<String>> {
    let labels = Labels { bucket: client.bucket.clone(), prefix };
    client.run(async move { Ok(labels.newest().await?.map(|(_, text)| text)) })
}

pub(crate) fn replace(client: &Client, prefix: Prefix, expected: Option<&str>, new: &str) -> Result<bool> {
    let labels = Labels { bucket: client.bucket.clone(), prefix };
    let expected = expected.map(str::to_owned);
    let new = new.to_owned();
    client.run(async move { labels.replace(expected, new).await })
}

struct Labels {
    bucket: Arc<dyn ObjectStore>,
    prefix: Prefix,
}

impl Labels {
    async fn replace(&self, expected: Option<String>, new: String) -> Result<bool> {
        let (number, current) = self.newest().await?.unzip();
        if current != expected {
            return Ok(false);
        }
        let next = number.unwrap_or(0) + 1;
        match self.bucket.put_opts(&self.path(next), new.into(), PutMode::Create.into()).await {
            Err(object_store::Error::AlreadyExists { .. }) => return Ok(false),
            put => put.map_err(unavailable)?,
        };
        // The number is also free if later labels have replaced it meanwhile.
        let numbers = self.numbers().await?;
        // The previous label stays, because a concurrent listing of a directory could otherwise miss both.
        for old in numbers.iter().filter(|number| **number < next - 1) {
            // The next replacement deletes what is left.
            let _ = self.bucket.delete(&self.path(*old)).await;
        }
        Ok(numbers.iter().max() == Some(&next))
    }

    async fn newest(&self) -> Result<Option<(u64, String)>> {
        // A label that is replaced between the two requests is gone.
        for _ in 0..3 {
            let Some(number) = self.numbers().await?.into_iter().max() else { return self.none().await };
            let bytes = match self.bucket.get(&self.path(number)).await {
                Err(object_store::Error::NotFound { .. }) => continue,
                object => object.map_err(unavailable)?.bytes().await.map_err(unavailable)?,
            };
            return Ok(Some((number, String::from_utf8_lossy(&bytes).into_owned())));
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
