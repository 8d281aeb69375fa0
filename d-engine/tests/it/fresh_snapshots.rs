//! Which snapshot a new member gets.

use d_engine::testing::Cluster;

use crate::support::{eventually, stable_leader, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_snapshot_is_taken_only_to_spare_a_long_replay_on_disk() {
    for (is_on_disk, value_bytes, is_taken) in [(true, 512 << 10, true), (true, 1, false), (false, 512 << 10, false)] {
        let builder = Cluster::builder(1).configure(|mut config| {
            config.snapshot.max_entries_behind = 0;
            stable_leader(config)
        });
        let builder =
            builder.stores(move |node, _| Ok(if is_on_disk { node.backend::<d_engine_redb::Redb>() } else { node }));
        let cluster = builder.start().await.unwrap();
        let leader = cluster.any();
        leader.put("key", "").await.unwrap();
        let old = leader.snapshot().await.unwrap().index;
        until("the log is purged", || leader.status().purged >= old).await;
        for byte in 0..12 {
            leader.put("key", vec![byte; value_bytes]).await.unwrap();
        }
        let member = cluster.add().await.unwrap();
        assert_eq!(leader.status().snapshot > Some(old), is_taken, "{is_on_disk}, {value_bytes}");
        assert!(eventually(|| member.get("key")).await.record.unwrap().value == vec![11; value_bytes]);
    }
}
