//! The program of a crate that uses two published adaptors.

use std::error::Error;
use std::time::{Duration, Instant};

use d_engine::storage::Backend;
use d_engine::{Node, NodeConfig};

/// Checks that the backend takes its option, keeps a key across a restart, and reports its metric.
async fn check<B: Backend>(option: &str, value: &str, metric: &str) -> Result<(), Box<dyn Error>> {
    let start =
        |value| Node::builder(NodeConfig::for_dir(B::NAME).backend_option(option, value)).backend::<B>().start();
    let node = start(value).await?;
    node.put("colour", "blue").await?;
    node.shutdown().await?;

    let refusal = start("nonsense").await.err().ok_or("an invalid option was accepted")?;
    assert!(refusal.to_string().contains(option), "{refusal}");

    let node = start(value).await?;
    assert_eq!(node.get("colour").await?.value.as_deref(), Some(&b"blue"[..]));
    let deadline = Instant::now() + Duration::from_secs(60);
    while !node.metrics_text().is_some_and(|text| text.contains(metric)) {
        assert!(Instant::now() < deadline, "{metric} is not reported");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    node.shutdown().await?;
    println!("{} takes {option}, keeps its data, and reports {metric}", B::NAME);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    d_engine::metrics::install()?;
    check::<my_adaptor::MyBackend>("metrics", "true", "my_store_keys").await?;
    let server = my_postgres::server::Server::start()?;
    check::<my_postgres::Postgres>("url", &server.url(), "postgres_reconnects_total").await
}
