//! Databases that released versions wrote.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use d_engine::{Node, NodeConfig, Range};
use postgres_cluster::Postgres;
use postgres_cluster::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn the_database_of_2beae93_opens_whole() {
    open_whole("2beae93/postgres.tar.zst", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_databases_of_8fc0e7f_open_whole() {
    open_whole("8fc0e7f/postgres.tar.zst", &[("log", "postgres")]).await;
    open_whole("8fc0e7f/postgres-file-log.tar.zst", &[("log", "file")]).await;
}

async fn open_whole(archive: &str, options: &[(&str, &str)]) {
    let unpacked = tempfile::tempdir().unwrap();
    let dir = unpacked.path();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/releases").join(archive);
    let decoder = ruzstd::decoding::StreamingDecoder::new(File::open(packed).unwrap()).unwrap();
    tar::Archive::new(decoder).unpack(dir).unwrap();

    let server = Server::start().unwrap();
    let (client, connection) = tokio_postgres::connect(&server.url(), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client.batch_execute(&fs::read_to_string(dir.join("database.sql")).unwrap()).await.unwrap();
    client.batch_execute("CREATE PUBLICATION changes FOR ALL TABLES").await.unwrap();

    for _ in 0..2 {
        let config = NodeConfig::for_dir(dir.join("node")).backend_option("url", server.url());
        let config = options.iter().fold(config, |config, (name, value)| config.backend_option(*name, *value));
        let node = Node::builder(config.request_timeout_ms(60_000)).backend::<Postgres>().start().await.unwrap();
        node.wait_ready(Duration::from_secs(60)).await.unwrap();
        assert_eq!(node.count(Range::all()).await.unwrap().count, 41);
        assert_eq!(node.range_at(Range::key("k10"), 20).await.unwrap().records[0].value, "v10");
        assert_eq!(node.digest().await.unwrap().digest[..], fs::read(dir.join("digest")).unwrap());
        assert_eq!(node.report().repairs, []);
        node.shutdown().await.unwrap();
    }
}
