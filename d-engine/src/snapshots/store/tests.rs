//! Tests of the snapshot store: builds, transfers, installations and interruptions.

use super::*;
#[cfg(target_os = "linux")]
use d_engine_core::snapshot::Steady;
use d_engine_core::{ClusterSettings, Member, MemberKind, Membership, SnapshotChecksum};

const CLUSTER: u128 = 7;

fn membership() -> Membership {
    let members = vec![Member::new(1, 10, "a:1", MemberKind::Voter)];
    Membership::new(CLUSTER, members, ClusterSettings::new(500, 500, 1))
}

fn build(store: &SnapshotStore, at: LogId, bytes: &[u8]) -> Arc<Record> {
    let dir = store.begin_build().unwrap();
    fs::write(dir.join("whatever"), bytes).unwrap();
    let configuration = Configuration { index: at.index - 1, membership: membership() };
    store.keep_portable(at, &configuration, SnapshotChecksum::new([1; 32])).unwrap();
    store.newest().unwrap()
}

fn reopen(store: SnapshotStore) -> SnapshotStore {
    let (dir, kept) = (store.dir.clone(), store.kept_max);
    drop(store);
    SnapshotStore::open(&dir, kept, CLUSTER).unwrap()
}

fn offer(bytes: &[u8], at: LogId) -> Record {
    let other = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(other.path(), 1, CLUSTER).unwrap();
    Record::clone(&build(&store, at, bytes))
}

#[test]
fn a_single_spare_snapshot_is_removed_after_the_state_has_shrunk() {
    for (kept_max, expected) in [(2, 1), (3, 2)] {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(dir.path(), kept_max, CLUSTER).unwrap();
        build(&store, LogId::new(1, 1), &vec![0; SHRUNK_BYTES_MIN as usize + 3]);
        build(&store, LogId::new(1, 2), b"abc");
        assert_eq!(reopen(store).kept().len(), expected);
    }
}

#[test]
fn the_newest_snapshots_are_kept_and_found_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(&dir.path().join("s"), 2, CLUSTER).unwrap();
    assert!(store.newest().is_none());
    (1..=3).for_each(|index| drop(build(&store, LogId::new(1, index), b"abc")));
    let store = reopen(store);
    let indexes: Vec<_> = lock(&store.shelf).kept.iter().map(|record| record.at().index).collect();
    assert_eq!(indexes, [2, 3]);
    assert_eq!(store.configured_at(LogId::new(1, 3)), 2, "the entry that is its configuration");
    let store = Arc::new(store);
    let record = store.open_newest().unwrap().unwrap().record;
    assert_eq!((record.metadata.size, &record.metadata.membership), (3, &membership()));
    assert!(SnapshotStore::open(&store.dir, 2, 8).unwrap().newest().is_none(), "another cluster's");
}

#[test]
fn applying_and_purging_do_not_wait_for_a_hung_rename() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let first = build(&store, LogId::new(1, 1), b"abc");
    store.begin_build().unwrap();
    let second = offer(b"abc", LogId::new(1, 2));
    std::thread::scope(|scope| {
        let _hung_disk = lock(&store.place.held);
        scope.spawn(|| store.keep_sealed(second).unwrap());
        while store.renaming.try_lock().is_ok() {
            std::thread::yield_now();
        }
        // The other thread may not have reached the rename yet.
        for _ in 0..50 {
            store.purged(first.at());
            assert_eq!(store.newest_index(), 1, "a snapshot counts only once its name is durable");
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    assert_eq!(store.newest_index(), 2);
}

#[test]
fn an_interrupted_build_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    fs::write(store.begin_build().unwrap().join("half"), b"x").unwrap();
    assert_eq!(fs::read_dir(&reopen(store).dir).unwrap().count(), 0);
}

/// A store that has been restarted after it received `abc` of `abcdef`.
fn with_partial(dir: &Path) -> (SnapshotStore, Record) {
    let store = SnapshotStore::open(dir, 1, CLUSTER).unwrap();
    let record = offer(b"abcdef", LogId::new(1, 9));
    let (turn, _) = store.begin_receiving(record.clone()).unwrap();
    store.receive(turn, 0, b"abc").unwrap();
    (reopen(store), record)
}

#[test]
fn a_transfer_resumes_after_a_restart_and_what_a_crash_has_garbled_is_never_installed() {
    for (left, offset, is_marked) in [("abc", 3, true), ("a", 1, true), ("abcdefg", 0, true), ("a\0\0", 3, false)] {
        let dir = tempfile::tempdir().unwrap();
        let (store, record) = with_partial(dir.path());
        fs::write(dir.path().join(RECEIVING).join(DATA), left).unwrap();
        let (turn, found) = store.begin_receiving(record).unwrap();
        assert_eq!(found, offset, "{left:?}");
        store.receive(turn, offset, &b"abcdef"[offset as usize..]).unwrap();
        assert_eq!(store.mark_received(turn).is_ok(), is_marked, "{left:?}");
        assert!(store.partial_index().is_none() && !dir.path().join(RECEIVING).exists());
    }
}

#[test]
fn a_partial_snapshot_gives_way_to_another_snapshot_or_cluster_and_can_be_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = with_partial(dir.path());
    assert_eq!(store.begin_receiving(offer(b"abcdef", LogId::new(1, 10))).unwrap().1, 0);
    store.discard_partial(9).unwrap();
    assert_eq!(store.partial_index(), Some(10));
    store.discard_partial(10).unwrap();
    assert!(store.partial_index().is_none() && entries(dir.path()).unwrap().is_empty());

    assert_eq!(with_partial(dir.path()).0.partial_index(), Some(9));
    SnapshotStore::open(dir.path(), 1, CLUSTER + 1).unwrap();
    assert!(entries(dir.path()).unwrap().is_empty());
}

#[test]
fn a_transfer_goes_on_only_with_the_same_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let at = LogId::new(1, 9);
    let (first, offset) = store.begin_receiving(offer(b"abcdef", at)).unwrap();
    assert_eq!(offset, 0);
    store.receive(first, 0, b"abc").unwrap();
    assert!(store.receive(first, 4, b"ef").is_err(), "a hole");
    let (second, offset) = store.begin_receiving(offer(b"abcdef", at)).unwrap();
    assert_eq!(offset, 3);
    assert!(store.receive(first, 3, b"def").is_err(), "the older sender");
    assert_eq!(store.begin_receiving(offer(b"abcdeg", at)).unwrap().1, 0, "another file");
    assert!(store.mark_received(second).is_err());
}

#[test]
#[cfg(target_os = "linux")]
fn a_transfer_begins_anew_after_the_disk_has_failed() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let at = LogId::new(1, 9);
    let (turn, _) = store.begin_receiving(offer(b"abcdef", at)).unwrap();
    store.receive(turn, 0, b"abc").unwrap();
    lock(&store.receiving).current.as_mut().unwrap().output =
        receiving::Output::File(Steady::new(fs::File::options().write(true).open("/dev/full").unwrap()));
    assert!(store.receive(turn, 3, b"def").is_err());
    assert!(store.mark_received(turn).is_err());
    let (turn, offset) = store.begin_receiving(offer(b"abcdef", at)).unwrap();
    assert_eq!(offset, 0);
    store.receive(turn, 0, b"abcdef").unwrap();
    store.mark_received(turn).unwrap();
}

#[test]
fn a_received_file_is_marked_only_if_every_byte_is_right() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let at = LogId::new(1, 9);
    for bytes in [&b"abcdeg"[..], b"abc"] {
        let (turn, _) = store.begin_receiving(offer(b"abcdef", at)).unwrap();
        store.receive(turn, 0, bytes).unwrap();
        assert!(matches!(store.mark_received(turn), Err(Error::Corrupt { .. })));
        assert!(store.marked().is_none());
    }
    let (turn, offset) = store.begin_receiving(offer(b"abcdef", at)).unwrap();
    assert_eq!(offset, 0);
    store.receive(turn, 0, b"abcdef").unwrap();
    store.mark_received(turn).unwrap();
    assert!(store.begin_receiving(offer(b"other", LogId::new(1, 10))).is_err(), "one at a time");
    let store = reopen(store);
    let (record, path) = store.marked().unwrap();
    assert_eq!((record.at(), fs::read(path).unwrap()), (at, b"abcdef".to_vec()));
    assert!(store.newest().is_none());
}

#[test]
fn a_mark_goes_once_the_machine_and_the_log_have_followed() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let at = LogId::new(1, 9);
    let (turn, _) = store.begin_receiving(offer(b"abc", at)).unwrap();
    store.receive(turn, 0, b"abc").unwrap();
    let (_, mut receipt) = store.mark_received(turn).unwrap();
    store.purged(LogId::new(1, 20));
    assert!(store.marked().is_some(), "a purge before the machine has it says nothing");
    let confirmation = store.installed(at);
    assert!(receipt.try_recv().is_err(), "the consensus core does not know yet");
    confirmation.send();
    assert_eq!(receipt.try_recv(), Ok(true));
    assert!(store.marked().is_some());
    store.purged(at);
    assert!(store.marked().is_none());
    assert_eq!(reopen(store).newest().unwrap().at(), at);
}

#[test]
fn a_discarded_snapshot_leaves_nothing_and_its_sender_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let at = LogId::new(1, 9);
    let (turn, _) = store.begin_receiving(offer(b"abc", at)).unwrap();
    store.receive(turn, 0, b"abc").unwrap();
    let (_, mut receipt) = store.mark_received(turn).unwrap();
    store.discard(at, false);
    assert_eq!(receipt.try_recv(), Ok(false));
    assert_eq!(fs::read_dir(&store.dir).unwrap().count(), 0);
}

#[test]
fn a_removal_that_was_interrupted_is_no_obstacle() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    // The mark was taken away, and the power went before what was under it.
    fs::create_dir_all(dir.path().join(DISCARDED)).unwrap();
    fs::write(dir.path().join(DISCARDED).join(DATA), b"abc").unwrap();
    let store = reopen(store);
    assert_eq!(fs::read_dir(&store.dir).unwrap().count(), 0);
    // The disk refused to take the mark away.
    fs::create_dir_all(dir.path().join(INSTALLING)).unwrap();
    fs::write(dir.path().join(INSTALLING).join(DATA), b"old").unwrap();
    let (turn, _) = store.begin_receiving(offer(b"abc", LogId::new(1, 9))).unwrap();
    store.receive(turn, 0, b"abc").unwrap();
    store.mark_received(turn).unwrap();
    assert_eq!(fs::read(store.marked().unwrap().1).unwrap(), b"abc");
}

#[test]
fn a_temporary_store_goes_with_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::temporary(dir.path().join("t"), 1);
    build(&store, LogId::new(1, 1), b"abc");
    let path = store.dir.clone();
    assert!(path.exists());
    drop(store);
    assert!(!path.exists());
}

#[test]
fn an_old_snapshot_loses_its_name_before_its_files_and_a_start_removes_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(&dir.path().join("snapshots"), 1, CLUSTER).unwrap();
    let old = store.dir_of(build(&store, LogId::new(1, 1), b"abc").at());
    // A file in place of the directory can be renamed, but stops the deletion.
    fs::remove_dir_all(&old).unwrap();
    fs::write(&old, b"").unwrap();
    let new = store.dir_of(build(&store, LogId::new(1, 2), b"abc").at());
    let rest = entries(&store.dir).unwrap().into_iter().find(|path| *path != new).unwrap();
    fs::remove_file(&rest).unwrap();
    fs::create_dir_all(rest.join("local-checkpoint")).unwrap();
    assert!(check::check_snapshots(dir.path()).is_empty());
    assert_eq!(entries(&reopen(store).dir).unwrap(), [new]);
}

#[test]
fn a_new_snapshot_removes_only_older_directories_without_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let [remnant, garbled, newer] = [1, 2, 9].map(|index| store.dir_of(LogId::new(1, index)));
    let foreign = dir.path().join("1-1");
    let paths = [&remnant, &garbled, &newer, &foreign];
    for path in paths {
        fs::create_dir(path).unwrap();
        fs::write(path.join(DATA), b"abc").unwrap();
    }
    fs::write(garbled.join(files::METADATA), b"?").unwrap();
    build(&reopen(store), LogId::new(1, 5), b"abc");
    assert_eq!(paths.map(|path| path.exists()), [false, true, true, true]);
}

const TREE: [(&str, &str); 4] = [("db/empty", ""), ("db/table", "abc"), ("files", "de"), ("snapshot.bin", "")];

fn with_directory(dir: &Path) -> (Arc<SnapshotStore>, Opened) {
    let store = Arc::new(SnapshotStore::open(&dir.join("sender"), 1, CLUSTER).unwrap());
    let built = store.begin_build().unwrap();
    fs::create_dir_all(built.join("db/nothing")).unwrap();
    TREE.iter().chain(&[("local-hint", "x")]).for_each(|(name, text)| fs::write(built.join(name), text).unwrap());
    let configuration = Configuration { index: 1, membership: membership() };
    store.keep_portable(LogId::new(1, 9), &configuration, SnapshotChecksum::new([1; 32])).unwrap();
    let opened = store.open_newest().unwrap().unwrap();
    (store, opened)
}

#[test]
fn the_transfer_of_a_directory_resumes_at_any_byte_and_outlasts_newer_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let (sender, opened) = with_directory(dir.path());
    build(&sender, LogId::new(1, 9), b"same entry");
    build(&sender, LogId::new(1, 10), b"newer");
    sender.give_up_spare();
    let store = SnapshotStore::open(&dir.path().join("receiver"), 1, CLUSTER).unwrap();
    let turn = loop {
        let (turn, offset) = store.begin_receiving(Record::clone(&opened.record)).unwrap();
        if offset == opened.record.metadata.size {
            break turn;
        }
        store.receive(turn, offset, &opened.read_at(offset, 1).unwrap()).unwrap();
    };
    store.mark_received(turn).unwrap();
    let (record, path) = reopen(store).marked().unwrap();
    assert_eq!(check::verify(path.parent().unwrap(), &mut ()).unwrap().0, *record);
    assert_eq!(TREE.map(|(name, _)| fs::read_to_string(path.join(name)).unwrap()), TREE.map(|(_, text)| text));
    assert!(path.join("db/nothing").is_dir() && !path.join("local-hint").exists());
    drop(opened);
    build(&sender, LogId::new(1, 11), b"newest");
    assert_eq!(entries(&sender.dir).unwrap().len(), 1);
}

#[test]
fn the_transfer_of_a_directory_resumes_after_a_restart_at_any_byte_after_its_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let (_, opened) = with_directory(dir.path());
    let bytes = opened.read_at(0, opened.record.metadata.size as usize).unwrap();
    let manifest_len = bytes.len() - TREE.iter().map(|(_, text)| text.len()).sum::<usize>();
    for arrived in manifest_len - 1..=bytes.len() {
        let store = SnapshotStore::open(&dir.path().join(arrived.to_string()), 1, CLUSTER).unwrap();
        let (turn, _) = store.begin_receiving(Record::clone(&opened.record)).unwrap();
        store.receive(turn, 0, &bytes[..arrived]).unwrap();
        let store = reopen(store);
        let (turn, offset) = store.begin_receiving(Record::clone(&opened.record)).unwrap();
        assert_eq!(offset as usize, if arrived < manifest_len { 0 } else { arrived });
        store.receive(turn, offset, &bytes[offset as usize..]).unwrap();
        store.mark_received(turn).unwrap();
        let (record, path) = store.marked().unwrap();
        assert_eq!(check::verify(path.parent().unwrap(), &mut ()).unwrap().0, *record);
    }
}

#[test]
fn a_directory_with_any_damaged_byte_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (_, opened) = with_directory(dir.path());
    let intact = opened.read_at(0, opened.record.metadata.size as usize).unwrap();
    let store = SnapshotStore::open(&dir.path().join("receiver"), 1, CLUSTER).unwrap();
    for position in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[position] ^= 1;
        let (turn, _) = store.begin_receiving(Record::clone(&opened.record)).unwrap();
        let received = store.receive(turn, 0, &bytes).and_then(|()| store.mark_received(turn));
        assert!(matches!(received, Err(Error::Corrupt { .. })), "byte {position}");
        assert!(entries(&store.dir).unwrap().is_empty(), "byte {position}");
    }
}

#[test]
fn a_copy_is_replaced_once_no_transfer_needs_it_and_a_position_once_copies_are_wanted() {
    let dir = tempfile::tempdir().unwrap();
    let (store, opened) = with_directory(dir.path());
    let due = |takes_local| [1, 60, 600].map(|idle| store.is_replacement_due(takes_local, Duration::from_secs(idle)));
    assert_eq!(due(true), [false; 3]);
    drop(opened);
    assert_eq!([due(true), due(false)], [[false, true, true], [false; 3]]);
    let _unfinished = store.expect_resumption();
    assert_eq!(due(true), [false, false, true]);
    let configuration = Configuration { index: 1, membership: membership() };
    let sealed = store.seal(LogId::new(1, 9), &configuration, store.build_position().unwrap(), &mut ());
    store.keep_sealed(sealed.unwrap()).unwrap();
    assert_eq!([due(true), due(false)], [[false; 3], [true; 3]]);
    assert!(store.check_newest().unwrap() && store.open_newest().unwrap().is_none() && store.newest_path().is_none());
}

#[test]
fn an_offer_does_not_queue_behind_a_hung_write() {
    let dir = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path(), 1, CLUSTER).unwrap();
    let record = offer(b"abc", LogId::new(1, 2));
    let write = lock(&store.receiving);
    let refusal = store.begin_receiving(record.clone()).unwrap_err().to_string();
    assert!(refusal.contains("waiting for the receiver's disk"), "{refusal}");
    drop(write);
    store.begin_receiving(record).unwrap();
}
