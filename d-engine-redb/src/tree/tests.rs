//! Crashes on a simulated disk, which keeps any subset of the sectors that were written since the last fsync.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use d_engine_core::{Direction, KvView as _, WriteBatch, WriteOp};
use redb::BackendError;

use super::*;
use crate::layers::{Layers, View};
use crate::pages::PAGE;

const SECTOR: usize = 512;

#[derive(Debug, Default)]
struct Disk(Mutex<DiskState>);

#[derive(Debug, Default)]
struct DiskState {
    visible: Vec<u8>,
    durable: Vec<u8>,
    bytes_read: usize,
    read_error: Option<io::ErrorKind>,
    write_error: Option<io::ErrorKind>,
    /// While this is set, each fsync first adds a state that a power cut could leave.
    images: Option<(fastrand::Rng, Vec<Vec<u8>>)>,
}

impl Disk {
    fn with(bytes: Vec<u8>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(DiskState { durable: bytes.clone(), visible: bytes, ..DiskState::default() })))
    }

    fn state(&self) -> std::sync::MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state().visible.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut state = self.state();
        state.read_error.map_or(Ok(()), |kind| Err(io::Error::from(kind)))?;
        state.bytes_read += out.len();
        let found = state.visible.get(offset as usize..offset as usize + out.len());
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        resize(&mut self.state().visible, bytes as usize);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.state().write_error.map_or(Ok(()), |kind| Err(io::Error::from(kind)))?;
        self.state().visible[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let DiskState { visible, durable, images, .. } = &mut *self.state();
        if let Some((random, images)) = images {
            let mut image = durable.clone();
            if random.bool() {
                resize(&mut image, visible.len());
            }
            for (old, new) in image.chunks_mut(SECTOR).zip(visible.chunks(SECTOR)) {
                if random.bool() {
                    old.copy_from_slice(new);
                }
            }
            images.push(image);
        }
        durable.clone_from(visible);
        Ok(())
    }
}

/// `Vec::resize` is slow without optimisation.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.extend_from_slice(&vec![0; len - bytes.len()]);
}

fn settings(recovers_quickly: bool) -> Settings {
    Settings { cache_bytes: 64 << 10, recovers_quickly }
}

fn numbered(count: usize, value_bytes: usize) -> Vec<Pair> {
    (0..count).map(|n| (format!("{n:08}").into(), vec![n as u8; value_bytes].into())).collect()
}

fn contents(file: Arc<Disk>, settings: Settings) -> Result<Vec<Pair>> {
    Tree::open(file, PathBuf::new(), settings)?.pairs(KeyRange::ALL)?.collect()
}

/// Returns a tree whose pages are not cached.
fn cold_tree() -> (Arc<Disk>, Tree) {
    let disk = Disk::with(Vec::new());
    drop(Tree::create(disk.clone(), PathBuf::new(), settings(true), &numbered(500, 1000)).unwrap());
    (disk.clone(), Tree::open(disk, PathBuf::new(), settings(true)).unwrap())
}

#[test]
fn a_read_after_a_failed_commit_names_the_cause() {
    let (disk, tree) = cold_tree();
    disk.state().write_error = Some(io::ErrorKind::QuotaExceeded);
    assert!(matches!(tree.apply(&[("key".into(), Some("value".into()))]), Err(Error::Io { .. })));
    let error = tree.get(b"00000100").unwrap_err();
    assert!(matches!(&error, Error::Poisoned { why } if why.contains("quota exceeded")), "{error}");
}

#[test]
fn a_failed_read_has_the_store_reopened_once_the_file_is_readable() {
    let (disk, tree) = cold_tree();
    disk.state().read_error = Some(io::ErrorKind::TimedOut);
    assert!(matches!(tree.get(b"00000100"), Err(Error::Io { .. })));
    assert!(matches!(tree.get(b"00000100"), Err(Error::Poisoned { .. })));
    tree.check_reopen().unwrap();
    disk.state().read_error = None;
    assert!(matches!(tree.get(b"00000100"), Err(Error::Backend(_))));
    assert!(matches!(tree.check_reopen(), Err(Error::Backend(_))));
}

#[test]
fn a_power_cut_during_a_commit_or_a_recovery_leaves_the_old_or_the_new_contents() {
    for seed in 0..4 {
        let (settings, mut random) = (settings(seed % 2 == 0), fastrand::Rng::with_seed(seed));
        let mut disk = Disk::with(Vec::new());
        let mut tree = Tree::create(disk.clone(), PathBuf::new(), settings, &[]).unwrap();
        let mut model = BTreeMap::new();
        for step in 0..16 {
            let old: Vec<Pair> = model.clone().into_iter().collect();
            let mut changes = Vec::new();
            for _ in 0..10 {
                let key = Bytes::from(vec![random.u8(..40)]);
                let value = (random.u8(..4) > 0).then(|| Bytes::from(vec![random.u8(..); random.usize(..6000)]));
                match value.clone() {
                    Some(value) => model.insert(key.clone(), value),
                    None => model.remove(&key),
                };
                changes.push((key, value));
            }
            let new: Vec<Pair> = model.clone().into_iter().collect();
            let is_recovery = step % 4 == 3;
            if is_recovery {
                let durable = disk.state().durable.clone();
                disk = Disk::with(durable);
            }
            disk.state().images = Some((random.fork(), Vec::new()));
            if is_recovery {
                tree = Tree::open(disk.clone(), PathBuf::new(), settings).unwrap();
            }
            tree = tree.apply(&changes).unwrap();
            let (_, images) = disk.state().images.take().unwrap();
            for image in images {
                let found = contents(Disk::with(image), settings).unwrap();
                assert!(found == old || found == new, "seed {seed}, step {step}");
            }
            let durable = disk.state().durable.clone();
            assert!(contents(Disk::with(durable), settings).unwrap() == new, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn recovery_does_not_read_the_data() {
    let disk = Disk::with(Vec::new());
    let pairs = numbered(3000, 3000);
    let tree = Tree::create(disk.clone(), PathBuf::new(), settings(true), &pairs[..2999]).unwrap();
    let _running = tree.append(&pairs[2999..]).unwrap();
    let crashed = Disk::with(disk.state().durable.clone());
    let tree = Tree::open(crashed.clone(), PathBuf::new(), settings(true)).unwrap();
    let bytes_read = crashed.state().bytes_read;
    assert!(bytes_read < 100_000, "{bytes_read} bytes of 9 MB were read");
    assert!(tree.pairs(KeyRange::ALL).unwrap().map(Result::unwrap).eq(pairs));
}

#[test]
fn damage_to_any_page_of_a_crashed_file_is_corrupt_or_harmless() {
    for settings in [settings(true), settings(false)] {
        let (disk, pairs) = (Disk::with(Vec::new()), numbered(40, 2000));
        let _running = Tree::create(disk.clone(), PathBuf::new(), settings, &pairs).unwrap();
        let intact = disk.state().durable.clone();
        let mut detected = 0;
        for at in (0..intact.len()).step_by(PAGE) {
            let mut flipped = intact.clone();
            flipped[at + 9] ^= 1;
            for damaged in [flipped, intact[..at].to_vec()] {
                match contents(Disk::with(damaged), settings) {
                    Err(Error::Corrupt { .. }) => detected += 1,
                    found => assert!(found.unwrap() == pairs, "offset {at}"),
                }
            }
        }
        assert!(detected >= 40, "{detected}");
    }
}

#[test]
fn a_newer_format_is_unsupported_and_not_corrupt() {
    let disk = Disk::with(Vec::new());
    drop(Tree::create(disk.clone(), PathBuf::new(), settings(true), &[]).unwrap());
    let mut file = disk.state().durable.clone();
    let (header, checksum) = file[PAGE..][..SECTOR].split_at_mut(SECTOR - 4);
    header[SECTOR - 8] += 1;
    checksum.copy_from_slice(&d_engine_core::checksum(&[&[0; 8], header]).to_le_bytes());
    assert!(matches!(contents(Disk::with(file), settings(true)), Err(Error::Unsupported { .. })));
}

#[test]
fn runs_of_new_keys_match_a_model() {
    let mut tree = Tree::create(Disk::with(Vec::new()), PathBuf::new(), settings(false), &[]).unwrap();
    let (mut model, mut random) = (BTreeMap::new(), fastrand::Rng::with_seed(1));
    for step in 0..12 {
        let keys = (random.usize(..3_000)..).step_by([1, 1, 50][step % 3]).take(400);
        let value = Bytes::from(step.to_string());
        let changes: Vec<Change> =
            keys.map(|n| (format!("{n:08}").into(), (random.u8(..100) > 0).then(|| value.clone()))).collect();
        tree = tree.apply(&changes).unwrap();
        model.extend(changes);
        let expected = model.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        assert!(tree.pairs(KeyRange::ALL).unwrap().map(Result::unwrap).eq(expected), "step {step}");
    }
}

#[test]
fn ascending_keys_fill_their_pages() {
    let tree =
        Tree::create(Disk::with(Vec::new()), PathBuf::new(), settings(false), &[("z".into(), "z".into())]).unwrap();
    let changes: Vec<Change> = numbered(2_000, 184).into_iter().map(|(key, value)| (key, Some(value))).collect();
    let leaves = tree.apply(&changes).unwrap().table.stats().unwrap().leaf_pages();
    assert!(leaves < 130, "{leaves} leaves for 100 pages of data");
}

#[test]
fn the_consumer_of_a_queue_does_not_reread_what_it_has_deleted() {
    for direction in [Direction::Forward, Direction::Backward] {
        let disk = Disk::with(Vec::new());
        let mut pairs = numbered(60, 30_000);
        let layers = Arc::new(Layers::on(Tree::create(disk.clone(), PathBuf::new(), settings(false), &pairs).unwrap()));
        if direction == Direction::Backward {
            pairs.reverse();
        }
        for pair in pairs {
            disk.state().bytes_read = 0;
            assert!(View::of(layers.clone()).scan(KeyRange::ALL, 1, direction).unwrap() == [pair.clone()]);
            let bytes_read = disk.state().bytes_read;
            assert!(bytes_read < 8 * 30_000, "{bytes_read} bytes for {:?}", pair.0);
            layers.recent.write().unwrap().add(WriteBatch { ops: vec![WriteOp::Delete(pair.0)] });
        }
    }
}

#[test]
fn scans_that_seek_past_hidden_pairs_match_a_model_in_old_and_new_views() {
    for seed in 0..8 {
        let mut random = fastrand::Rng::with_seed(seed);
        let all = numbered(40, PAGE / 2);
        let stored: Vec<_> = all.iter().step_by(2).cloned().collect();
        let tree = Tree::create(Disk::with(Vec::new()), PathBuf::new(), settings(false), &stored).unwrap();
        let layers = Arc::new(Layers::on(tree));
        let mut model = BTreeMap::from_iter(stored);
        let mut views = Vec::new();
        for step in 0..80 {
            let key = all[random.usize(..40)].0.clone();
            let op = if random.u8(..4) == 0 {
                model.insert(key.clone(), step.to_string().into());
                WriteOp::Put(key, step.to_string().into())
            } else {
                model.remove(&key);
                WriteOp::Delete(key)
            };
            layers.recent.write().unwrap().add(WriteBatch { ops: vec![op] });
            views.push((View::of(layers.clone()), model.clone()));
            for (view, model) in [&views[step], &views[random.usize(..=step)]] {
                let start = Bound::Included(&all[random.usize(..25)].0[..]);
                let range = KeyRange { start, end: Bound::Excluded(&all[random.usize(15..40)].0[..]) };
                let limit = random.usize(1..20);
                let mut expected: Vec<_> = model.clone().into_iter().filter(|(key, _)| range.contains(key)).collect();
                for direction in [Direction::Forward, Direction::Backward] {
                    let found = view.scan(range, limit, direction).unwrap();
                    assert!(found.iter().eq(expected.iter().take(limit)), "seed {seed}, step {step}");
                    expected.reverse();
                }
            }
        }
    }
}

/// A disk on which a reader scans a tree whenever checksums are written.
#[derive(Default)]
struct ReadDuringFsync {
    disk: Disk,
    tree: Mutex<std::sync::Weak<Tree>>,
    /// A view that ends during the next commit. redb then frees its pages in an extra commit, after which readers write pages back.
    older: Mutex<Option<Arc<Tree>>>,
}

impl std::fmt::Debug for ReadDuringFsync {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReadDuringFsync")
    }
}

impl StorageBackend for ReadDuringFsync {
    fn len(&self) -> Result<u64, BackendError> {
        self.disk.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.disk.read(offset, out)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        self.disk.set_len(bytes)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let tree = self.tree.lock().unwrap().upgrade();
        if let Some(tree) = tree.filter(|_| offset < PAGE as u64) {
            tree.pairs(KeyRange::ALL).unwrap().for_each(|pair| drop(pair.unwrap()));
        }
        if data.len() == SECTOR {
            self.older.lock().unwrap().take();
        }
        self.disk.write(offset, data)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.disk.sync_data()
    }
}

#[test]
fn pages_that_a_reader_writes_back_while_the_file_grows_keep_their_checksums() {
    let file = Arc::new(ReadDuringFsync::default());
    let settings = Settings { cache_bytes: 64 << 10, recovers_quickly: true };
    let mut tree = Arc::new(Tree::create(file.clone(), "store".into(), settings, &[]).unwrap());
    for round in 0..12 {
        *file.tree.lock().unwrap() = Arc::downgrade(&tree);
        let changes = Vec::from_iter((0..100).map(|key| (vec![round, key].into(), Some(vec![key; 3_000].into()))));
        let next = Arc::new(tree.apply(&changes).unwrap());
        *file.older.lock().unwrap() = Some(std::mem::replace(&mut tree, next));
    }
    file.older.lock().unwrap().take();
    let reopened = Tree::open(Disk::with(file.disk.state().durable.clone()), "store".into(), settings).unwrap();
    assert_eq!(reopened.pairs(KeyRange::ALL).unwrap().collect::<Result<Vec<_>>>().unwrap().len(), 1_200);
}
