//! Uploads under faults, and the points that they make restorable.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, SystemTime};

use d_engine::config::Engine;
use d_engine::testing::Cluster;
use d_engine_backup::{Backup, Keys, Point};

use crate::common::*;
use crate::faulty::{Fault, Faulty};

#[tokio::test(flavor = "multi_thread")]
async fn every_index_and_time_gives_the_state_that_the_cluster_had() {
    let mut setup = Setup::start(options()).await;
    let (mut expected, mut points) = ("a".to_owned(), Vec::new());
    for command in ["b", "c", "d", "e"] {
        let index = setup.upload(command).await;
        expected += command;
        // Marks are rounded up to the next millisecond.
        let time = SystemTime::now() + Duration::from_millis(1);
        tokio::time::sleep(Duration::from_millis(3)).await;
        points.push((index, time, expected.clone()));
        if command == "c" {
            setup.add_base(options()).await;
        }
    }
    let last = setup.upload("f").await;
    for (index, time, expected) in points {
        for point in [Point::Index(index), Point::Time(time)] {
            let (state, fetched) = fetch(&setup.backup, point).await.unwrap();
            assert_eq!((&state, fetched.index), (&expected, index), "{point:?}");
            assert!(fetched.time <= time);
        }
    }
    assert_eq!(state(&setup.backup, Point::Latest).await, "abcdef");
    let verified = verify(&setup.backup).await;
    assert_eq!((verified.objects, verified.entries, verified.compared, verified.problems.len()), (7, 5, 1, 0));

    let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
    for (point, cause) in [
        (Point::Index(1), "before the oldest point"),
        (Point::Time(SystemTime::UNIX_EPOCH), "before the oldest point"),
        (Point::Index(last + 1), "after the newest point"),
        (Point::Time(tomorrow), "after the newest point"),
    ] {
        assert!(refusal(&setup.backup, point).await.contains(cause), "{point:?}");
    }
    eventually("no lag", async || (report(&setup.node).index, report(&setup.node).pending_since_ms) == (last, None))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_is_found_inside_one_object_although_the_upload_came_later() {
    let setup = Setup::start(options()).await;
    setup.store.set(Fault::Down);
    setup.propose("b").await;
    eventually("a mark", async || report(&setup.node).pending_since_ms.is_some()).await;
    let time = SystemTime::now() + Duration::from_millis(1);
    wait_for_error(&setup.node, "injected fault").await;
    assert!(!report(&setup.node).needs_operator);
    tokio::time::sleep(Duration::from_millis(3)).await;
    let last = setup.propose("c").await;
    setup.store.set(Fault::None);
    stored(&setup.backup, last).await;
    assert_eq!(setup.store.names("/log/").await.len(), 2);
    assert_eq!(state(&setup.backup, Point::Time(time)).await, "ab");
    eventually("the error ends", async || report(&setup.node).error.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_responses_and_late_duplicates_change_nothing() {
    let setup = Setup::start(options()).await;
    for (fault, command) in [(Fault::LoseResponses, "b"), (Fault::Delay, "c"), (Fault::Delay, "d")] {
        setup.store.set(fault);
        let struck = setup.store.struck.load(SeqCst);
        setup.propose(command).await;
        eventually("an upload fails", async || setup.store.struck.load(SeqCst) > struck).await;
    }
    setup.propose("e").await;
    setup.store.set(Fault::None);
    setup.upload("f").await;
    let before = setup.store.names("/log/").await.len();
    setup.store.deliver().await;
    assert!(setup.store.names("/log/").await.len() > before);
    setup.upload("g").await;
    assert_eq!(state(&setup.backup, Point::Latest).await, "abcdefg");
    assert_eq!(verify(&setup.backup).await.problems, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_store_stops_no_write_and_beyond_the_backlog_leaves_a_gap() {
    let mut options = options();
    options.backlog_bytes = 1 << 20;
    let setup = Setup::start(options).await;
    setup.store.set(Fault::Hang);
    let before = setup.propose("b").await;
    eventually("an upload hangs", async || setup.store.struck.load(SeqCst) > 0).await;
    let held = setup.propose("c").await;
    setup.node.snapshot().await.unwrap();
    assert!(setup.node.status().purged < before, "the log is held");

    let large = "x".repeat(2 << 20);
    setup.propose(&large).await;
    purge(&setup.node, held).await;
    setup.store.set(Fault::None);
    setup.upload("d").await;
    let stretches = setup.backup.list().await.unwrap();
    assert_eq!((stretches.len(), stretches[0].last_index), (2, before));
    assert!(refusal(&setup.backup, Point::Index(held)).await.contains("in a gap"));
    assert!(state(&setup.backup, Point::Latest).await == format!("abc{large}d"));
    let verified = verify(&setup.backup).await;
    assert!(verified.problems[0].contains("has a gap"), "{verified:?}");
    assert_eq!(verified.unrestorable, [held..=stretches[1].first_index - 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_does_not_wait_for_a_base_and_bases_do_not_wait_for_retention() {
    let mut options = options();
    (options.base_interval, options.keep) = (Duration::ZERO, Some(Duration::ZERO));
    let setup = Setup::start(options).await;
    setup.store.set(Fault::HangBases);
    setup.upload("b").await;
    eventually("a base hangs", async || setup.store.struck.load(SeqCst) > 0).await;
    setup.upload("c").await;

    setup.store.set(Fault::RefuseDeletes);
    wait_for_error(&setup.node, "cannot delete expired objects").await;
    let last = setup.upload("d").await;
    eventually("four bases", async || setup.store.names("/base/").await.len() == 4).await;

    setup.store.set(Fault::None);
    setup.upload("e").await;
    let is_trimmed =
        async || setup.backup.list().await.unwrap()[0].first_index == last && setup.store.names("/").await.len() == 4;
    eventually("two bases remain, and the log from the first one on", is_trimmed).await;
    assert_eq!(state(&setup.backup, Point::Index(last)).await, "abcd");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_continues_without_a_gap_and_the_backup_ends_with_its_node() {
    let builder = Cluster::builder(3).stores(|builder, _| Ok(with_journal(builder)));
    let cluster = builder.configure(|mut config| {
        config.snapshot.max_entries_behind = 0;
        config.engine(Engine::File)
    });
    let cluster = cluster.start().await.unwrap();
    let store = Arc::new(Faulty::default());
    let (backup, reader) = (Backup::new(store.clone(), options()), Backup::new(store.inner.clone(), options()));
    // A retry after a change of leader can apply a command twice, so the cluster itself says what to expect.
    let propose = async |command: &'static str| loop {
        if let Ok(reply) = cluster.propose(command).await {
            return reply.at.index;
        }
    };
    let first = propose("a").await;
    let mut tasks: Vec<_> = cluster.nodes().iter().map(|node| (node.id(), spawn(&backup, node))).collect();
    eventually("all members know", async || cluster.nodes().iter().all(|node| report(node).index >= first)).await;
    assert_eq!(store.names("/member/").await.len(), 3);

    store.set(Fault::Down);
    propose("b").await;
    cluster.wait_until_caught_up().await.unwrap();
    for id in cluster.ids() {
        cluster.snapshot(id).await.unwrap();
    }
    let leader = cluster.wait_for_leader().await.unwrap().id();
    cluster.shut_down(leader).await.unwrap();
    let task = tasks.remove(tasks.iter().position(|(id, _)| *id == leader).unwrap()).1;
    tokio::time::timeout(PATIENCE, task).await.unwrap().unwrap().unwrap();
    store.set(Fault::None);
    stored(&reader, propose("c").await).await;
    let stretches = reader.list().await.unwrap();
    assert_eq!(stretches.len(), 1, "{stretches:?}");
    assert_eq!(state(&reader, Point::Latest).await, cluster.read("").await.unwrap().response);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_uploads_nothing_even_if_it_has_the_same_id() {
    let setup = Setup::start(options()).await;
    let path = |name: &str| setup.dir.path().join(name);
    setup.backup.fetch(None, Point::Latest, open, &path("archive"), |_, _| {}).await.unwrap();
    let again = setup.backup.fetch(None, Point::Latest, open, &path("archive"), |_, _| {}).await;
    assert!(again.unwrap_err().to_string().contains("was not overwritten"));
    let (first, twin) = (restored(&path("archive"), &path("1")).await, restored(&path("archive"), &path("2")).await);
    assert_eq!(first.status().cluster, twin.status().cluster);

    let names = setup.store.names("/").await;
    let task = spawn(&setup.backup, &first);
    wait_for_error(&first, &format!("another cluster ({:032x})", setup.node.status().cluster)).await;
    assert!(report(&first).needs_operator);
    assert_eq!(setup.store.names("/").await, names);
    task.abort();

    let store = Arc::new(Faulty::default());
    let backup = Backup::new(store.clone(), options());
    // The backup consists of a base only.
    let index = first.propose("b").await.unwrap().at.index;
    spawn(&backup, &first);
    eventually("the base", async || report(&first).index >= index).await;
    assert_eq!(state(&backup, Point::Latest).await, "ab");
    first.shutdown().await.unwrap();

    // First the twin is behind the backup, and then it has other entries.
    let names = store.names("/").await;
    let task = spawn(&backup, &twin);
    wait_for_error(&twin, "with the same id").await;
    task.abort();
    task.await.unwrap_err();
    twin.report_backup(Default::default());
    for command in ["x", "y"] {
        twin.propose(command).await.unwrap();
    }
    let task = spawn(&backup, &twin);
    wait_for_error(&twin, &format!("entry {index} is not this cluster's")).await;
    task.abort();
    task.await.unwrap_err();
    // Finally, it has no entry left to compare.
    purge(&twin, index).await;
    spawn(&backup, &twin);
    wait_for_error(&twin, "its node 1 has another data directory").await;
    assert_eq!(store.names("/").await, names);

    // The cluster that made the backup continues it after a restart.
    let first = start(&path("1"), Engine::File).await;
    purge(&first, index).await;
    spawn(&backup, &first);
    stored(&backup, first.propose("c").await.unwrap().at.index).await;
    assert_eq!(state(&backup, Point::Latest).await, "abc");

    for name in names {
        setup.store.write(&name, store.read(&name).await).await;
    }
    assert!(refusal(&setup.backup, Point::Latest).await.contains("several clusters"));
    let (cluster, out) = (twin.status().cluster, path("chosen"));
    let fetched = setup.backup.fetch(Some(cluster), Point::Latest, open, &out, |_, _| {}).await.unwrap();
    assert_eq!((fetched.head.metadata.cluster, fetched.index), (cluster, index));
}

#[tokio::test(flavor = "multi_thread")]
async fn encryption_hides_the_data_and_a_wrong_key_reads_and_writes_nothing() {
    let with = |keys: Option<Keys>| {
        let mut options = options();
        options.keys = keys;
        options
    };
    let (old, both) = (Some(Keys::new([1; 32], [])), Some(Keys::new([2; 32], [[1; 32]])));
    let mut setup = Setup::start(with(old)).await;
    setup.upload("confidential").await;
    // Larger than one part of an upload.
    let large = "x".repeat(2 << 20);
    for _ in 0..5 {
        setup.upload(&large).await;
    }
    setup.add_base(with(both.clone())).await;
    setup.stop().await;
    let names = setup.store.names("/").await;
    for name in &names {
        let bytes = setup.store.read(name).await;
        assert!(!String::from_utf8_lossy(&bytes[..bytes.len().min(4096)]).contains("confid"), "{name}");
    }
    let last = setup.propose("z").await;
    for (keys, cause) in [(None, "no key was given"), (Some(Keys::new([3; 32], [])), "the key file has only")] {
        let backup = Backup::new(setup.store.clone(), with(keys.clone()));
        assert!(refusal(&backup, Point::Latest).await.contains(cause));
        setup.restart(with(keys)).await;
        wait_for_error(&setup.node, cause).await;
        assert_eq!(setup.store.names("/").await, names);
    }
    setup.restart(with(both.clone())).await;
    let backup = Backup::new(setup.store.clone(), with(both));
    stored(&backup, last).await;
    assert!(state(&backup, Point::Latest).await == format!("aconfidential{}z", large.repeat(5)));
    let verified = verify(&backup).await;
    assert_eq!((verified.compared, verified.unencrypted_objects, verified.problems.len()), (1, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_key_unencrypted_objects_are_read_only_if_that_is_allowed() {
    let mut keyed = options();
    keyed.keys = Some(Keys::new([1; 32], []));
    let mut setup = Setup::start(options()).await;
    let backup = Backup::new(setup.store.clone(), keyed.clone());
    let is_refused = |why: String, kind: &str| why.contains("--allow-unencrypted") && why.contains(kind);
    assert!(is_refused(refusal(&backup, Point::Latest).await, "/base/"));

    let encrypted = setup.upload("b").await;
    setup.add_base(keyed).await;
    setup.stop().await;
    assert_eq!(state(&backup, Point::Index(encrypted)).await, "ab");
    let verified = backup.verify(None, open, setup.dir.path(), |_, _| {}).await;
    assert!(is_refused(verified.unwrap_err().to_string(), "/base/"));

    // An unencrypted log object after an encrypted base, from a backup of the same cluster elsewhere.
    let elsewhere = Arc::new(Faulty::default());
    let plain = Backup::new(elsewhere.clone(), options());
    spawn(&plain, &setup.node);
    stored(&plain, encrypted).await;
    stored(&plain, setup.propose("c").await).await;
    let name = elsewhere.names("/log/").await.pop().unwrap();
    setup.store.write(&name, elsewhere.read(&name).await).await;
    assert!(is_refused(refusal(&backup, Point::Latest).await, name.as_ref()));

    let backup = backup.allow_unencrypted(true);
    let (state, fetched) = fetch(&backup, Point::Latest).await.unwrap();
    assert_eq!((&*state, fetched.unencrypted_objects), ("abc", 1));
    assert_eq!(verify(&backup).await.problems, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_runs_although_the_log_outgrows_the_backlog_during_every_base() {
    let mut options = options();
    (options.backlog_bytes, options.keep) = (1 << 20, Some(Duration::ZERO));
    let mut setup = Setup::start(options.clone()).await;
    setup.stop().await;
    purge(&setup.node, setup.propose("b").await).await;
    setup.store.set(Fault::HangBases);
    setup.propose("c").await;
    setup.restart(options).await;
    let hangs = async |count| eventually("an upload hangs", async || setup.store.struck.load(SeqCst) >= count).await;
    hangs(1).await;
    for round in 1..=2 {
        purge(&setup.node, setup.propose(&"x".repeat(2 << 20)).await).await;
        setup.propose("d").await;
        // Each change of the fault lets one upload pass: the base, and then its last entry.
        setup.store.set(Fault::Hang);
        hangs(2 * round).await;
        setup.store.set(Fault::HangBases);
        hangs(2 * round + 1).await;
    }
    assert_eq!(setup.store.names("/base/").await.len(), 2, "the first of three has expired");
}
