//! Laws of a store whose data is on a server.

use std::path::Path;

use async_trait::async_trait;
use d_engine_core::Error;

use super::KvStoreBuilder;
use crate::crash::location::why_no_server;
use crate::crash::redirect::BuilderIn;
use crate::kv_store_test::SUITE;
use crate::kv_store_test::subject::Kv;
use crate::server::rig::{self, Opener, Rig, ServerLaw, no_builder};
use crate::server::server_laws;
use crate::server::store::{Method, Store};
use crate::suite::law::{LawResult, not_checked};

server_laws!(KvStoreBuilder);

async fn check_on_server<B: KvStoreBuilder>(builder: &B, law: ServerLaw<'_>) -> LawResult {
    let subject = Kv(BuilderIn::OwnDirectory(builder));
    if let Some(why) = why_no_server(&subject).await {
        return not_checked(why);
    }
    rig::check(&Rig {
        law,
        suite: SUITE,
        methods: Method::OF_DATA.to_vec(),
        opener: &subject,
        control: builder.server_control(),
        options: builder.declared_options(),
        backend: builder.backend_under_test().map(|backend| backend.data),
        survives_power_loss: builder.survives_power_loss(),
        refuses_cleanly_when_full: builder.refuses_cleanly_when_full(),
    })
}

#[async_trait(?Send)]
impl<B: KvStoreBuilder> Opener for Kv<'_, B> {
    async fn open_in(&self, dir: &Path) -> Result<Store, Error> {
        Ok(Store::Data(B::at(dir).ok_or_else(no_builder)?.build().await?))
    }
}
