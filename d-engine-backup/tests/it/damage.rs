//! Damaged and missing objects never give a wrong state.

use std::sync::Arc;

use d_engine_backup::object_store::ObjectStoreExt as _;
use d_engine_backup::{Backup, Keys, Point};

use crate::common::*;
use crate::faulty::Faulty;

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_missing_object_is_named_and_earlier_points_remain() {
    for keys in [None, Some(Keys::new([1; 32], []))] {
        let mut options = options();
        options.keys = keys;
        let mut setup = Setup::start(options).await;
        let good = setup.upload("b").await;
        setup.upload("c").await;
        setup.upload("d").await;
        setup.stop().await;
        let (logs, backup) = (setup.store.names("/log/").await, &setup.backup);
        let (name, intact) = (&logs[2], setup.store.read(&logs[2]).await);
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        for bytes in [flipped, intact[..intact.len() - 1].to_vec(), Vec::new(), setup.store.read(&logs[1]).await] {
            setup.store.write(name, bytes).await;
            let why = refusal(backup, Point::Latest).await;
            assert!(why.contains("damaged data") && why.contains(name.as_ref()), "{why}");
            assert_eq!(verify(backup).await.problems, [why]);
        }
        assert_eq!(state(backup, Point::Index(good)).await, "ab");

        setup.store.inner.delete(name).await.unwrap();
        let why = refusal(backup, Point::Latest).await;
        assert!(
            why.contains(&format!("entries {0} to {0}", good + 1)) && why.ends_with(&format!("is {good}")),
            "{why}"
        );
        assert_eq!(verify(backup).await.problems, [why]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_uploads_a_missing_or_damaged_end_again() {
    let mut setup = Setup::start(options()).await;
    setup.upload("b").await;
    setup.upload("c").await;
    setup.stop().await;
    setup.store.inner.delete(&setup.store.names("/log/").await[1]).await.unwrap();
    setup.restart(options()).await;
    setup.upload("d").await;
    assert_eq!(state(&setup.backup, Point::Latest).await, "abcd");

    setup.upload("e").await;
    setup.stop().await;
    setup.store.write(&setup.store.names("/log/").await.pop().unwrap(), b"junk".to_vec()).await;
    setup.propose("f").await;
    setup.restart(options()).await;
    setup.upload("g").await;
    let (state, fetched) = fetch(&setup.backup, Point::Latest).await.unwrap();
    assert_eq!((&*state, fetched.skipped.len()), ("abcdefg", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_base_replaces_a_damaged_one() {
    let mut setup = Setup::start(options()).await;
    setup.upload("b").await;
    setup.add_base(options()).await;
    setup.upload("c").await;
    setup.stop().await;
    let bases = setup.store.names("/base/").await;
    // An intact archive, but not the one that its name promises.
    setup.store.write(&bases[1], setup.store.read(&bases[0]).await).await;
    let (state, fetched) = fetch(&setup.backup, Point::Latest).await.unwrap();
    assert_eq!(state, "abc");
    assert!(fetched.skipped[0].contains("despite its name"), "{fetched:?}");
    assert_eq!(verify(&setup.backup).await.problems, fetched.skipped);
    setup.store.write(&bases[0], Vec::new()).await;
    assert!(refusal(&setup.backup, Point::Latest).await.contains(bases[0].as_ref()));
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_finds_a_state_machine_that_is_not_deterministic() {
    let mut setup = Setup::start(options()).await;
    setup.upload("?").await;
    setup.add_base(options()).await;
    let verified = verify(&setup.backup).await;
    assert!(verified.compared == 0 && verified.problems[0].contains("not deterministic"), "{verified:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_objects_that_differ_are_refused() {
    let setup = Setup::start(options()).await;
    let path = |name: &str| setup.dir.path().join(name);
    setup.backup.fetch(None, Point::Latest, open, &path("archive"), |_, _| {}).await.unwrap();
    let mut stores = Vec::new();
    for command in ["x", "y"] {
        let (node, store) = (restored(&path("archive"), &path(command)).await, Arc::<Faulty>::default());
        let backup = Backup::new(store.clone(), options());
        spawn(&backup, &node);
        stored(&backup, node.status().applied).await;
        stored(&backup, node.propose(command).await.unwrap().at.index).await;
        node.shutdown().await.unwrap();
        stores.push((store, backup));
    }
    for name in stores[1].0.names("/log/").await {
        stores[0].0.write(&name, stores[1].0.read(&name).await).await;
    }
    assert!(refusal(&stores[0].1, Point::Latest).await.contains("two clusters"));
    let last = stores[0].1.list().await.unwrap()[0].last_index;
    assert!(refusal(&stores[0].1, Point::Index(last)).await.contains("differs from the same entry"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_replaces_what_is_lost_or_damaged_and_keeps_the_times() {
    for (kind, position, is_lost) in
        [("/base/", 0, true), ("/base/", 0, false), ("/log/", 1, true), ("/log/", 1, false)]
    {
        let setup = Setup::start(options()).await;
        let index = setup.upload("b").await;
        let time = fetch(&setup.backup, Point::Index(index)).await.unwrap().1.time;
        setup.upload("c").await;
        let name = &setup.store.names(kind).await[position];
        let mut bytes = setup.store.read(name).await;
        let at = bytes.len() - 41;
        bytes[at] ^= 1;
        if is_lost {
            setup.store.inner.delete(name).await.unwrap()
        } else {
            setup.store.write(name, bytes).await
        }
        let is_whole = async || fetch(&setup.backup, Point::Latest).await.is_ok_and(|(state, _)| state == "abc");
        eventually("the newest point is back", is_whole).await;
        if kind == "/log/" {
            assert_eq!(fetch(&setup.backup, Point::Index(index)).await.unwrap().1.time, time);
        } else {
            let verified = verify(&setup.backup).await;
            assert_eq!((verified.problems.len(), verified.unrestorable), (1, vec![index - 1..=index]));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_base_is_replaced_although_an_older_one_remains() {
    let mut setup = Setup::start(options()).await;
    let index = setup.upload("b").await;
    setup.add_base(options()).await;
    setup.store.write(&setup.store.names("/base/").await[1], Vec::new()).await;
    eventually("a third base", async || setup.store.names("/base/").await.len() == 3).await;
    let fetched = fetch(&setup.backup, Point::Latest).await.unwrap().1;
    assert_eq!((fetched.base_index, fetched.skipped.len()), (index, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_the_last_object_is_noticed_after_a_clean_stop() {
    let setup = Setup::start(options()).await;
    let index = setup.upload("b").await;
    setup.node.shutdown().await.unwrap();
    setup.store.inner.delete(&setup.store.names("/log/").await[1]).await.unwrap();
    assert!(refusal(&setup.backup, Point::Latest).await.contains("is missing"));
    assert_eq!(verify(&setup.backup).await.unrestorable, [index..=index]);
}
