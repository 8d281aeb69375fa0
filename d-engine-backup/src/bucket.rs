//! Lists, reads, writes and deletes the objects of a backup, and encrypts them on the way.

mod download;
mod put;

use std::sync::Arc;

use d_engine::Error;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::chain::Chain;
use crate::location::Location;
use crate::name::{Kind, Object, claims_directory, parse_cluster};
use crate::record::{Record, Records};
use crate::requests::{Failures, Requests};
use crate::{BackupError, Keys};

type Notify = dyn Fn(&str) + Send + Sync;

#[derive(Clone)]
pub(crate) struct Bucket {
    location: Arc<Location>,
    keys: Option<Keys>,
    requests: Requests,
    pub(crate) on_retry: Option<Arc<Notify>>,
}

impl Bucket {
    pub(crate) fn new(location: Location, keys: Option<Keys>) -> Self {
        Self { location: Arc::new(location), keys, requests: Requests::default(), on_retry: None }
    }

    /// Returns a bucket that retries listings and downloads for minutes.
    pub(crate) fn patient(&self) -> Self {
        let mut bucket = self.clone();
        bucket.requests.is_patient = true;
        bucket
    }

    /// Returns a bucket that waits for a hung directory, and reports it through [`hang`](Self::hang).
    pub(crate) fn for_node(&self) -> Self {
        let mut bucket = self.clone();
        bucket.requests.overdue = self.is_directory().then(Arc::default);
        bucket
    }

    pub(crate) fn hang(&self) -> Option<String> {
        self.requests.hangs().then(|| format!("{} does not respond; check its mount", self.url()))
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.location.directory.is_some()
    }

    pub(crate) fn url(&self) -> &str {
        &self.location.url
    }

    /// Returns the clusters that have a base here.
    pub(crate) async fn clusters(&self, except: Option<u128>) -> Result<Vec<u128>, BackupError> {
        let mut failures = Failures::default();
        let listed = loop {
            match self.requests.step(self.location.store.list_with_delimiter(None)).await {
                Ok(listed) => break listed,
                Err(error) => self.retry(&mut failures, error).await.map_err(|error| self.unlisted(&error))?,
            }
        };
        let mut clusters = Vec::new();
        for directory in listed.common_prefixes {
            if let Some(cluster) = parse_cluster(directory.as_ref())
                && Some(cluster) != except
                && !self.list(Kind::Base, cluster, 0).await?.is_empty()
            {
                clusters.push(cluster);
            }
        }
        clusters.sort_unstable();
        Ok(clusters)
    }

    /// Lists the whole backup of a cluster.
    pub(crate) async fn chain(&self, cluster: u128) -> Result<Chain, BackupError> {
        // A record or a base is uploaded after the log that leads to it, so this order shows no gap that does not exist.
        let records = self.records(cluster).await?;
        let bases = self.list(Kind::Base, cluster, 0).await?;
        Ok(Chain { records, ..Chain::new([bases, self.list(Kind::Log, cluster, 0).await?].concat()) })
    }

    /// Lists the objects whose last entry is `from` or later.
    pub(crate) async fn list(&self, kind: Kind, cluster: u128, from: u64) -> Result<Vec<Object>, BackupError> {
        self.list_as(kind.directory(cluster), from, Object::listed).await
    }

    /// Lists the names of the members' [claims](crate::claim).
    pub(crate) async fn claims(&self, cluster: u128) -> Result<Vec<String>, BackupError> {
        self.list_as(claims_directory(cluster), 0, |found| found.location.filename().map(str::to_owned)).await
    }

    pub(crate) async fn records(&self, cluster: u128) -> Result<Records, BackupError> {
        self.list_as(Record::directory(cluster), 0, |found| Record::parse(cluster, found)).await.map(Records)
    }

    async fn list_as<T>(
        &self,
        directory: Path,
        from: u64,
        parse: impl Fn(&ObjectMeta) -> Option<T>,
    ) -> Result<Vec<T>, BackupError> {
        let (store, mut failures) = (&self.location.store, Failures::default());
        loop {
            let mut listing = match from {
                0 => store.list(Some(&directory)),
                _ => store.list_with_offset(Some(&directory), &Path::from(format!("{directory}/{from:016x}"))),
            };
            let mut all = Vec::new();
            let error = loop {
                match self.requests.step(listing.try_next()).await {
                    Ok(Some(found)) => all.extend(parse(&found)),
                    Ok(None) => return Ok(all),
                    Err(error) => break error,
                }
            };
            self.retry(&mut failures, error).await.map_err(|error| self.unlisted(&error))?;
        }
    }

    pub(crate) async fn delete(&self, paths: Vec<Path>) -> Result<(), BackupError> {
        // A store sends many batches at once, which on a slow link would all time out.
        for batch in paths.chunks(1000) {
            let batch: Vec<_> = batch.iter().cloned().map(Ok).collect();
            let mut deleted = self.location.store.delete_stream(stream::iter(batch).boxed());
            loop {
                match self.requests.step(deleted.try_next()).await {
                    Ok(None) => break,
                    Ok(Some(_)) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(self.failed("delete expired objects in", self.url().to_owned(), &error)),
                }
            }
        }
        Ok(())
    }

    /// Deletes obsolete records if the store allows it. They do no harm otherwise.
    pub(crate) async fn discard(&self, records: Vec<Record>) {
        if let Err(error) = self.delete(records.iter().map(Record::path).collect()).await {
            tracing::debug!("{error}");
        }
    }

    async fn retry(&self, failures: &mut Failures, error: object_store::Error) -> object_store::Result<()> {
        let announce = |error: &_| self.on_retry.iter().for_each(|notify| notify(&self.location.describe(error)));
        failures.pause(&self.requests, error, announce).await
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
