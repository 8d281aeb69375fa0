//! The application's own traffic does not disturb the cluster.

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_saturated_route_causes_no_election_during_a_snapshot_transfer() -> Result<()> {
    const HANG_GUARD: Duration = Duration::from_secs(120);
    let dir = tempfile::tempdir()?;
    let config = |name: &str| {
        // These timeouts outlast a slow fsync on a busy machine.
        let mut config = NodeConfig::for_dir(dir.path().join(name)).election_timeout_ms(1_500, 2_500);
        (config.snapshot.max_entries_behind, config.snapshot.transfer_bytes_per_s) = (0, 1 << 20);
        config.snapshot.compression = d_engine::config::Compression::None;
        config
    };
    let nodes = start_three(config).await?;
    let leader = nodes.iter().find(|node| node.is_leader()).ok_or("no leader")?;
    assert!(request(leader, "GET /d-engine", "").await.is_err_and(|error| error.to_string().contains(" 403 ")));
    for key in 0..16 {
        leader.put(key.to_string(), vec![b'v'; 256 << 10]).await?;
    }
    let purging = async {
        while leader.status().purged == 0 {
            leader.put("k", "v").await?;
            leader.snapshot().await?;
        }
        Result::<()>::Ok(())
    };
    timeout(HANG_GUARD, purging).await??;

    let (term, mut load) = (leader.status().term, JoinSet::new());
    for node in nodes.iter().cycle().take(24) {
        let node = node.clone();
        load.spawn(async move { while request(&node, "GET /keys/0", "").await.is_ok() {} });
    }
    let joining = config("d").seeds(&leader.config().cluster.seeds);
    let fourth = start(joining, TcpListener::bind("127.0.0.1:0").await?, DEMO_SECRET).await?;
    fourth.wait_ready(HANG_GUARD).await?;
    assert!(fourth.status().snapshot.is_some());
    assert!(load.try_join_next().is_none(), "a request has failed");
    assert!(nodes.iter().all(|node| node.status().term == term));
    load.shutdown().await;
    for node in nodes.iter().chain([&fourth]) {
        node.shutdown().await?;
    }
    Ok(())
}
