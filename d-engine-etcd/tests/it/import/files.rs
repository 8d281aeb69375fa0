//! The writer and the reader, on good and on damaged files.

use std::collections::BTreeMap;

use d_engine_etcd::proto::mvccpb::KeyValue;
use d_engine_etcd::snapshot_file::{ReadError, Reader};
use fastrand::Rng;

use super::{SAVED_BY_ETCD, key, open, write};

const PAGE_LEN: usize = 4096;

fn records(reader: &Reader) -> Vec<KeyValue> {
    reader.keys().values().map(|entry| reader.read(entry).unwrap()).collect()
}

fn without_hash(file: &[u8]) -> Vec<u8> {
    file[..file.len() - 32].to_vec()
}

/// A database without a hash whose keys take a leaf each, from page 2 on; their branches follow.
fn with_leaves(count: i64) -> Vec<u8> {
    let keys: Vec<_> = (0..count).map(|number| key(number.to_string(), vec![7; 3000], number + 2, 0)).collect();
    without_hash(&write(&keys, &[(1, 60)], count + 1))
}

fn patched(file: &[u8], offset: usize, bytes: &[u8]) -> Vec<u8> {
    [&file[..offset], bytes, &file[offset + bytes.len()..]].concat()
}

#[track_caller]
fn assert_refused(file: &[u8], cause: &str) {
    let error = open(file).unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn a_file_of_etcd_gives_the_latest_values_and_no_deleted_keys() {
    for (file, has_hash) in [(SAVED_BY_ETCD.to_vec(), true), (without_hash(SAVED_BY_ETCD), false)] {
        let reader = open(&file).unwrap();
        let (&lease, &ttl_seconds) = reader.leases().first_key_value().unwrap();
        assert_eq!((reader.revision(), reader.has_hash(), ttl_seconds), (12, has_hash, 600));
        let colour = KeyValue { create_revision: 2, version: 2, ..key("colour", "blue", 5, 0) };
        let long = key("long", "x".repeat(5000), 10, 0);
        assert_eq!(records(&reader), [key("back", "2", 8, 0), colour, long, key("session", "here", 9, lease)]);
    }
}

#[test]
fn what_is_written_is_read() {
    for seed in 0..40 {
        let mut rng = Rng::with_seed(seed);
        let leases: Vec<(i64, i64)> = (0..rng.usize(..400)).map(|_| (rng.i64(..), rng.i64(1..))).collect();
        let revision = rng.i64(2..2000);
        let mut keys = BTreeMap::new();
        for _ in 0..[0, 1, 30, 1500][seed as usize % 4] {
            let value_len_max = [0, 50, PAGE_LEN, 3 * PAGE_LEN][rng.usize(..4)];
            let (mut name, mut value) = (vec![0; rng.usize(1..40)], vec![0; rng.usize(..=value_len_max)]);
            rng.fill(&mut name);
            rng.fill(&mut value);
            let lease = rng.choice(&leases).filter(|_| rng.bool()).map_or(0, |(id, _)| *id);
            keys.insert(name.clone(), key(name, value, rng.i64(2..=revision), lease));
        }
        let keys = Vec::from_iter(keys.into_values());
        let reader = open(&write(&keys, &leases, revision)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert!(records(&reader) == keys, "seed {seed}");
        assert_eq!((reader.revision(), reader.leases()), (revision, &BTreeMap::from_iter(leases)), "seed {seed}");
    }
}

#[test]
fn the_empty_record_of_a_bumped_revision_is_skipped_only_if_that_revision_is_compacted() {
    let bumped = 1_000_000_002;
    let file = write(&[key("old", vec![7; 3000], 2, 0), key("x", vec![7; 3000], bumped, 0)], &[], bumped);
    // Sets the value length of the second leaf's only element to zero.
    let file = patched(&without_hash(&file), 3 * PAGE_LEN + 28, &[0; 4]);
    let reader = open(&file).unwrap();
    assert_eq!((reader.revision(), records(&reader)), (bumped, vec![key("old", vec![7; 3000], 2, 0)]));

    let revision = 3 * PAGE_LEN + 32;
    assert_refused(&patched(&file, revision, &(bumped + 1).to_be_bytes()), "is stored under the wrong revision");
}

#[test]
fn no_branch_has_a_single_child() {
    let file = with_leaves(121);
    let branches = file.chunks(PAGE_LEN).filter(|page| page[8] == 1);
    assert_eq!(Vec::from_iter(branches.map(|page| page[10])), [60, 61, 2]);
}

#[test]
fn foreign_and_truncated_files_are_named() {
    assert_refused(b"", "it is empty");
    assert_refused(b"\x1f\x8b\x08", "gzip");
    assert_refused(&[b'{'; 10_000], "has no bbolt header");
    assert_refused(&SAVED_BY_ETCD[..3 * PAGE_LEN], "truncated: it is 12288 bytes long");
    assert_refused(&SAVED_BY_ETCD[..SAVED_BY_ETCD.len() - 1], "31 trailing bytes after the database");
    let file = with_leaves(1);
    let name = file.windows(3).position(|bytes| bytes == b"key").unwrap();
    assert_refused(&patched(&file, name, b"kex"), "has no \"key\" bucket");
}

#[test]
fn damage_is_named() {
    assert_refused(&patched(SAVED_BY_ETCD, 3000, b"?"), "SHA-256 checksum mismatch");
    let file = with_leaves(3);
    let (leaf, branch) = (2 * PAGE_LEN, 5 * PAGE_LEN);
    let first_child = branch + 24;
    for (offset, bytes, cause) in [
        (first_child, &[5][..], "the tree contains a cycle"),
        (first_child, &[4], "out of order"),
        (first_child, &[200], "refers to page 200"),
        (branch + 10, &[0], "a branch page with no children"),
        (leaf, &[9], "has page id 9, expected 2"),
        (leaf + 8, &[0x10], "neither a branch page nor a leaf page"),
        (leaf + 10, &[0xff; 2], "too small for the number of elements"),
        (leaf + 12, &[0xff; 4], "has an invalid overflow count: it would span 4294967296 pages"),
        (leaf + 28, &[0xff; 4], "invalid offset or length"),
    ] {
        assert_refused(&patched(&file, offset, bytes), cause);
    }
}

#[test]
fn one_valid_meta_page_is_enough() {
    let file = with_leaves(3);
    for offset in [16, 40, PAGE_LEN + 40] {
        assert_eq!(open(&patched(&file, offset, b"?")).unwrap().keys().len(), 3);
    }
    assert_refused(&patched(&patched(&file, 40, b"?"), PAGE_LEN + 40, b"?"), "neither meta page");
}

#[test]
fn random_damage_causes_no_panic_and_no_read_beyond_the_end() {
    let files = [without_hash(SAVED_BY_ETCD), with_leaves(3)];
    for seed in 0..4000 {
        let mut rng = Rng::with_seed(seed);
        let mut file = rng.choice(&files).unwrap().clone();
        for _ in 0..rng.usize(1..6) {
            // The structure is at the beginning of pages.
            let within = [32, 128, 1024][rng.usize(..3)];
            let offset = rng.usize(..file.len() / PAGE_LEN) * PAGE_LEN + rng.usize(..within);
            file[offset] = if rng.bool() { rng.u8(..8) } else { rng.u8(..) };
        }
        if seed % 10 == 0 {
            file.truncate(rng.usize(..file.len()));
        }
        let read = std::panic::catch_unwind(|| open(&file).map(|reader| records(&reader)));
        assert!(!matches!(read, Err(_) | Ok(Err(ReadError::Io(_)))), "seed {seed}: {read:?}");
    }
}

#[test]
fn the_database_of_a_running_etcd_is_refused() {
    let database = tempfile::NamedTempFile::new().unwrap();
    database.as_file().lock().unwrap();
    assert!(matches!(Reader::open(database.reopen().unwrap()), Err(ReadError::Locked)));
}
