//! The laws of the data store, and the hooks with which they disturb a private server. The log is that of `d-engine-file`.

use std::sync::LazyLock;
use std::time::Duration;

use d_engine_core::{BackendOptions, Error, Result};
use d_engine_test_suite::backend::Stores;
use d_engine_test_suite::directory::InDirectory;
use d_engine_test_suite::{Exceptions, ServerControl, call_timeout, kv_store_tests, proxied};
use object_store::ObjectStoreExt as _;
use object_store_cluster::Bucket;

use crate::support::seaweed::{Seaweed, options};

/// Tells the suite's child processes where the server is.
const ADDRESS: &str = "OBJECT_STORE_CLUSTER_LAWS_ADDRESS";

#[allow(unsafe_code, reason = "this program accesses the environment only through std, which locks it")]
static SERVER: LazyLock<Seaweed> = LazyLock::new(|| {
    let server = Seaweed::new();
    unsafe { std::env::set_var(ADDRESS, server.address().to_string()) };
    server
});

kv_store_tests!(InDirectory::<Stores<Bucket, OnServer>>::new());

struct OnServer;

impl Exceptions for OnServer {
    fn backend_options() -> BackendOptions {
        let server = std::env::var(ADDRESS).map_or_else(|_| SERVER.address(), |address| address.parse().unwrap());
        let address = proxied(server).unwrap();
        let options = options(address).with("timeout_s", call_timeout(Duration::from_secs(60)).as_secs().to_string());
        // A law with a proxy gets a path of its own, because it may create hundreds of stores, or list them as often.
        if address == server { options } else { options.with("url", format!("s3://stores/{}", address.port())) }
    }

    fn server_control() -> Option<Box<dyn ServerControl>> {
        Some(Box::new(Self))
    }
}

impl ServerControl for OnServer {
    fn kill(&self) -> Result<()> {
        SERVER.kill();
        Ok(())
    }

    fn start(&self) -> Result<()> {
        SERVER.start();
        Ok(())
    }

    fn save(&self, name: &str) -> Result<()> {
        SERVER.save(name);
        Ok(())
    }

    fn restore(&self, name: &str) -> Result<()> {
        SERVER.restore(name);
        Ok(())
    }

    fn set_rejecting(&self, is_rejecting: bool) -> Result<()> {
        SERVER.set_rejecting(is_rejecting);
        Ok(())
    }

    /// Flips a bit in the newest table. A table's name starts with its time.
    fn damage(&self) -> Result<()> {
        let paths = SERVER.objects().into_iter().map(|object| object.location);
        let tables = paths.filter(|path| path.as_ref().contains("/compacted/"));
        let newest = tables.max_by(|one, other| one.filename().cmp(&other.filename())).unwrap();
        let result = SERVER.as_admin(async |bucket| {
            let mut bytes = bucket.get(&newest).await?.bytes().await?.to_vec();
            bytes[20] ^= 1;
            bucket.put(&newest, bytes.into()).await
        });
        result.map(drop).map_err(Error::backend)
    }
}
