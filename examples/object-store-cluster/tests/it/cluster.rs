//! Three `serve` processes on one bucket.

use std::process::Command;
use std::sync::{Arc, Mutex};

use d_engine::{Client, Range};
use d_engine_core::directory::copy_dir;

use crate::support::cluster::{Cluster, PROGRAM, stores_in};
use crate::support::eventually;
use crate::support::seaweed::Seaweed;

#[test]
fn the_demo_runs() {
    assert!(Command::new(PROGRAM).status().unwrap().success());
}

#[test]
fn no_write_is_lost_or_repeated_in_ten_rounds_of_kills_and_two_outages() {
    let server = Seaweed::new();
    // The log is purged often, so that restarts depend on the bucket, and members that were down need a snapshot.
    let settings = &["snapshot.entries=100", "snapshot.max_entries_behind=50", "repair.automatic=false"];
    let mut cluster = Cluster::new(server.address(), settings);
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    let spawn = |writer| cluster.runtime.spawn(write_and_read(cluster.client.clone(), writer, acknowledged.clone()));
    let writers: Vec<_> = (0..4).map(spawn).collect();
    let wait_for_writes = || {
        let wanted = acknowledged.lock().unwrap().len() + 250;
        eventually("writes resume", || acknowledged.lock().unwrap().len() >= wanted);
    };
    for round in 1..=10 {
        wait_for_writes();
        let id = round % 3 + 1;
        cluster.nodes.kill(id).unwrap();
        match round {
            3 | 7 => {
                let complaints =
                    |cluster: &Cluster| [1, 2, 3].map(|id| cluster.log(id).matches("the object store").count());
                let before = complaints(&cluster);
                server.kill();
                cluster.start(id);
                eventually("every member has met the outage", || {
                    complaints(&cluster).iter().zip(before).all(|(now, before)| *now > before)
                });
                server.start();
            }
            2 | 6 | 10 => {
                (1..=3).for_each(|id| cluster.nodes.kill(id).unwrap());
                (1..=3).for_each(|id| cluster.start(id));
            }
            _ => {
                wait_for_writes();
                cluster.start(id);
            }
        }
        cluster.settle();
    }
    for writer in writers {
        writer.abort();
        assert!(cluster.runtime.block_on(writer).unwrap_err().is_cancelled());
    }
    let acknowledged = acknowledged.lock().unwrap();
    println!("{} acknowledged writes", acknowledged.len());
    for key in acknowledged.iter() {
        let found = cluster.runtime.block_on(cluster.client.range(Range::prefix(key.clone()))).unwrap();
        assert!(
            matches!(&found.records[..], [record] if record.version == 1 && record.value == key.repeat(20)),
            "{key}"
        );
    }
    cluster.run_online("verify");
    assert_eq!(stores_in(&server), cluster.live_stores());
}

/// Writes new keys, and checks that a random acknowledged one can be read.
async fn write_and_read(client: Client, writer: u64, acknowledged: Arc<Mutex<Vec<String>>>) {
    let mut random = fastrand::Rng::with_seed(writer);
    for key in (0..).map(|number| format!("{writer}/{number:08}")) {
        if client.put(key.clone(), key.repeat(20)).await.is_ok() {
            acknowledged.lock().unwrap().push(key);
        }
        let earlier = random.choice(acknowledged.lock().unwrap().iter()).cloned();
        // A read that waits for the bucket must not hold up the writes.
        if let Some(key) = earlier
            && writer.is_multiple_of(2)
            && let Ok(found) = client.get(key.clone()).await
        {
            assert_eq!(found.value, Some(key.repeat(20).into()));
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[test]
fn only_live_stores_remain_after_five_replaced_members_and_a_clean_up() {
    let server = Seaweed::new();
    let mut cluster = Cluster::new(server.address(), &[]);
    cluster.put("early");
    for id in [1, 2, 3, 1, 2] {
        cluster.wait_for_label(id);
        cluster.replace(id);
    }
    assert_eq!(stores_in(&server).len(), 8);
    cluster.prune();
    assert_eq!(stores_in(&server), cluster.live_stores());
    cluster.settle();
    cluster.snapshot();
    cluster.run_online("verify");
}

#[test]
fn reading_or_starting_a_copy_of_a_running_member_changes_nothing() {
    let server = Seaweed::new();
    let mut cluster = Cluster::new(server.address(), &[]);
    cluster.snapshot();
    cluster.settle();
    cluster.nodes.pause(1, true).unwrap();
    copy_dir(&cluster.nodes.data(1), &cluster.dir.path().join("copy")).unwrap();
    cluster.nodes.pause(1, false).unwrap();
    // The running members renew their labels.
    let objects =
        || Vec::from_iter(server.objects().into_iter().filter(|it| !it.location.as_ref().contains("/label/")));
    let before = objects();
    cluster.run("log check copy");
    cluster.run("snapshot save --dir copy archive");
    let refusal = cluster.try_run("serve --data copy --listen 127.0.0.1:0").unwrap_err();
    assert!(refusal.contains("is a copy"), "{refusal}");
    assert_eq!(objects(), before);
    cluster.snapshot();
    cluster.settle();
}

#[test]
fn a_copy_replaces_a_killed_member_after_a_takeover() {
    let server = Seaweed::new();
    let mut cluster = Cluster::new(server.address(), &[]);
    cluster.snapshot();
    cluster.nodes.kill(1).unwrap();
    let stores = cluster.live_stores();
    let data = cluster.nodes.data(1);
    let original = cluster.dir.path().join("original");
    std::fs::rename(&data, &original).and_then(|()| copy_dir(&original, &data)).unwrap();
    cluster.run(&format!("store take-over {}", data.display()));
    let refusal = cluster.try_run("serve --data original --listen 127.0.0.1:0").unwrap_err();
    assert!(refusal.contains("another directory has claimed"), "{refusal}");
    cluster.start(1);
    cluster.settle();
    assert_eq!(cluster.live_stores(), stores);
    cluster.run_online("verify");
}

#[test]
fn a_member_whose_store_is_rolled_back_stops_and_is_repaired() {
    let server = Seaweed::new();
    let mut cluster = Cluster::new(server.address(), &["snapshot.max_entries_behind=0"]);
    let flush = |cluster: &Cluster| cluster.runtime.block_on(cluster.client.make_snapshot_of(cluster.nodes.address(1)));
    cluster.snapshot();
    server.save("old");
    cluster.put("late");
    cluster.settle();
    flush(&cluster).unwrap();
    server.restore("old");
    cluster.settle();
    flush(&cluster).unwrap_err();
    cluster.put("later");
    eventually("the member reports the loss", || cluster.log(1).contains("lost committed writes"));
    cluster.settle();
    assert!(cluster.runtime.block_on(cluster.client.get("late")).unwrap().value.is_some());
    cluster.run_online("verify");
}
