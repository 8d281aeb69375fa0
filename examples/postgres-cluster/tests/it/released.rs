//! Databases that released versions wrote.

use std::fs;
use std::time::Duration;

use d_engine::key_value::Range;
use d_engine::recovery::Takeover;
use d_engine::{Node, NodeBuilder, NodeConfig, StartupError};
use postgres_cluster::Postgres;
use postgres_cluster::server::Server;
use tempfile::TempDir;

use crate::data::unpack;

#[tokio::test(flavor = "multi_thread")]
async fn the_database_of_2beae93_opens_whole() {
    Released::load("2beae93/postgres.tar.zst", &[]).await.assert_opens_whole().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_databases_of_8fc0e7f_open_whole() {
    Released::load("8fc0e7f/postgres.tar.zst", &[("log", "postgres")]).await.assert_opens_whole().await;
    Released::load("8fc0e7f/postgres-file-log.tar.zst", &[("log", "file")]).await.assert_opens_whole().await;
}

/// An unpacked directory is a copy. Its takeover needs no force only if its claim files have the claims that the labels hold.
#[tokio::test(flavor = "multi_thread")]
async fn the_labelled_database_of_7c710aa_opens_whole_after_a_takeover() {
    let released = Released::load("7c710aa/postgres.tar.zst", &[]).await;
    let refusal = released.builder().start().await.err().unwrap();
    assert!(refusal.to_string().contains("is a copy"), "{refusal}");

    let claim = released.unpacked.path().join("node/kv/NODE_CLAIM");
    let aside = released.unpacked.path().join("aside");
    let take_over = || tokio::task::block_in_place(|| released.builder().take_over_stores(Takeover::IfCurrent));
    fs::rename(&claim, &aside).unwrap();
    assert!(matches!(take_over(), Err(StartupError::NotOwner { .. })), "the label was not found");
    fs::rename(&aside, &claim).unwrap();
    assert_eq!(take_over().unwrap().len(), 2);
    released.assert_opens_whole().await;
}

/// A node's directory, and a server with its database.
struct Released {
    unpacked: TempDir,
    server: Server,
    options: &'static [(&'static str, &'static str)],
}

impl Released {
    async fn load(file: &str, options: &'static [(&'static str, &'static str)]) -> Self {
        let unpacked = unpack(file);
        let server = Server::start().unwrap();
        let (client, connection) = tokio_postgres::connect(&server.url(), tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        client.batch_execute(&fs::read_to_string(unpacked.path().join("database.sql")).unwrap()).await.unwrap();
        client.batch_execute("CREATE PUBLICATION changes FOR ALL TABLES").await.unwrap();
        Self { unpacked, server, options }
    }

    async fn assert_opens_whole(&self) {
        let digest = fs::read(self.unpacked.path().join("digest")).unwrap();
        for _ in 0..2 {
            let node = self.builder().start().await.unwrap();
            node.wait_ready(Duration::from_secs(60)).await.unwrap();
            assert_eq!(node.count(Range::all()).await.unwrap().count, 41);
            assert_eq!(node.range_at(Range::key("k10"), 20).await.unwrap().records[0].value, "v10");
            assert_eq!(node.digest().await.unwrap().digest[..], digest);
            assert_eq!(node.report().repairs, []);
            node.shutdown().await.unwrap();
        }
    }

    fn builder(&self) -> NodeBuilder {
        let config = NodeConfig::for_dir(self.unpacked.path().join("node")).backend_option("url", self.server.url());
        let config = self.options.iter().fold(config, |config, (name, value)| config.backend_option(*name, *value));
        Node::builder(config.request_timeout_ms(60_000)).backend::<Postgres>()
    }
}
