//! A backend that keeps the data in an object store, through SlateDB, and the Raft log in files.

mod bucket;
mod client;
mod database;
mod guard;
mod health;
mod label;
mod maintenance;
mod prefix;
mod store;
mod view;

use std::path::Path;

use d_engine_core::{Backend, BackendOption, BackendOptions, RemoteStores, Result, StoreLocation};
use d_engine_file::{FileStorageEngine, Files};
pub use store::BucketStore;

use crate::client::Client;
use crate::prefix::Prefix;

/// The [`Backend`] named `bucket`.
#[derive(Debug, Clone, Copy)]
pub struct Bucket;

impl Backend for Bucket {
    const NAME: &'static str = "bucket";
    const ABOUT: &'static str = "the data in an object store, and the log in files";
    const OPTIONS: &'static [BackendOption] = &[
        BackendOption::new("url", "s3://BUCKET/PATH, or file:///DIRECTORY").secret(),
        BackendOption::new("endpoint", "the URL of an S3 server other than Amazon's").secret(),
        BackendOption::new("region", "the bucket's region; the default is us-east-1"),
        BackendOption::new("access_key_id", "the ID of the S3 access key").secret(),
        BackendOption::new("secret_access_key", "the S3 access key").secret(),
        BackendOption::new("timeout_s", "the timeout of one S3 request, in seconds; the default is 30"),
    ];

    type Log = FileStorageEngine;
    type Data = BucketStore;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        Files::open_log(dir, options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<BucketStore> {
        BucketStore::open(dir, options)
    }

    fn check_options(options: &BackendOptions) -> Result<()> {
        bucket::Location::parse(options).map(drop)
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Remote(&Self)
    }
}

impl RemoteStores for Bucket {
    fn name_in(&self, dir: &Path) -> Result<Option<String>> {
        Ok(Prefix::load(dir)?.map(|prefix| prefix.to_string()))
    }

    fn attach(&self, name: &str, dir: &Path) -> Result<()> {
        name.parse::<Prefix>()?.save(dir)
    }

    fn label(&self, name: &str, options: &BackendOptions) -> Result<Option<String>> {
        label::read(&Client::new(options)?, name.parse()?)
    }

    fn replace_label(&self, name: &str, expected: Option<&str>, new: &str, options: &BackendOptions) -> Result<bool> {
        label::replace(&Client::new(options)?, name.parse()?, expected, new)
    }

    fn list(&self, options: &BackendOptions) -> Result<Vec<String>> {
        let client = Client::new(options)?;
        Ok(Prefix::list(&client)?.iter().map(Prefix::to_string).collect())
    }

    fn discard(&self, name: &str, options: &BackendOptions) -> Result<()> {
        name.parse::<Prefix>()?.discard(&Client::new(options)?)
    }

    fn list_half_discarded(&self, options: &BackendOptions) -> Result<Vec<String>> {
        let client = Client::new(options)?;
        let mut names = Vec::new();
        for prefix in Prefix::list(&client)? {
            if prefix.has_tombstone(&client)? {
                names.push(prefix.to_string());
            }
        }
        Ok(names)
    }
}
