//! Laws of an engine whose log is on a server.

use std::path::Path;

use async_trait::async_trait;
use d_engine_core::{Error, StorageEngine};
use tempfile::TempDir;

use super::StorageEngineBuilder;
use crate::crash::location::{is_external, why_no_server};
use crate::crash::redirect::BuilderIn;
use crate::server::rig::{self, Opener, Rig, ServerLaw, no_builder};
use crate::server::server_laws;
use crate::server::store::{Method, Store};
use crate::storage_engine_test::SUITE;
use crate::storage_engine_test::subject::{Log, Vote};
use crate::suite::law::{LawResult, not_checked};

server_laws!(StorageEngineBuilder);

async fn check_on_server<B: StorageEngineBuilder>(builder: &B, law: ServerLaw<'_>) -> LawResult {
    let subject = Log(BuilderIn::OwnDirectory(builder));
    if let Some(why) = why_no_server(&subject).await {
        return not_checked(why);
    }
    let mut methods = Method::OF_LOG.to_vec();
    if is_external(&Vote(BuilderIn::OwnDirectory(builder))).await {
        methods.extend(Method::OF_VOTE);
    }
    let dir = law.why.ok("creating a temporary directory", TempDir::new().map_err(Error::from))?;
    let sample = law.why.ok("at(dir)", B::at(dir.path()).ok_or_else(no_builder))?;
    let survives_power_loss = law.why.ok("opening a new store", sample.build().await)?.survives_power_loss();
    rig::check(&Rig {
        law,
        suite: SUITE,
        methods,
        opener: &subject,
        control: builder.server_control(),
        options: builder.declared_options(),
        backend: builder.backend_under_test().map(|backend| backend.log),
        survives_power_loss,
        refuses_cleanly_when_full: builder.refuses_cleanly_when_full(),
    })
}

#[async_trait(?Send)]
impl<B: StorageEngineBuilder> Opener for Log<'_, B> {
    async fn open_in(&self, dir: &Path) -> Result<Store, Error> {
        let engine = B::at(dir).ok_or_else(no_builder)?.build().await?;
        Ok(Store::Engine(engine.log_store(), engine.meta_store()))
    }
}
