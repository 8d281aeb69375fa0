//! A damaged last batch puts the log in doubt, durably. A torn one does not.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use d_engine_core::{Entry, EntryKind, LogId, LogStore, Result, StorageEngine};
use d_engine_file::vfs::Vfs;
use d_engine_file::vfs::sim::SimDisk;
use d_engine_file::{Compression, FileLogStore, FileStorageEngine, FileStorageOptions};

use crate::common::{now, tiny};

const PAGE: usize = 4096;
/// Whether the segment is recycled, and its compression.
const KINDS: [(bool, Compression); 3] =
    [(false, Compression::None), (true, Compression::None), (true, Compression::Lz4)];

fn open(disk: &SimDisk, options: &FileStorageOptions) -> Result<Arc<FileLogStore>> {
    Ok(FileStorageEngine::open_on(Arc::new(disk.clone()), "data", options)?.log_store())
}

/// An entry whose data cannot be mistaken for zeros or noise.
fn text_entry(index: u64, len: usize) -> Entry {
    let mut rng = fastrand::Rng::with_seed(index);
    let word: Vec<u8> = std::iter::repeat_with(|| rng.u8(b'a'..=b'z')).take(len / 2 + 1).collect();
    Entry::new(index, 1, EntryKind::Command, &word.repeat(2)[..len])
}

/// The disk of a process that was killed right after it wrote its last batch.
struct Killed {
    disk: SimDisk,
    options: FileStorageOptions,
    segment: PathBuf,
    batch: Range<usize>,
    /// The last index before that batch.
    kept: u64,
    /// The segment when it was last synced, and after each write since.
    versions: Vec<Vec<u8>>,
}

impl Killed {
    /// The batch has entries of these lengths, and is not synced yet.
    fn new(is_recycled: bool, compression: Compression, lengths: &[usize]) -> Self {
        Self::with_batches(is_recycled, compression, &[lengths])
    }

    /// None of the batches is synced yet. `batch` and `kept` refer to the first.
    fn with_batches(is_recycled: bool, compression: Compression, batches: &[&[usize]]) -> Self {
        let (disk, mut options) = (SimDisk::new(), tiny());
        (options.segment_bytes_min, options.segment_bytes_max, options.compression) = (32 << 10, 32 << 10, compression);
        let log = open(&disk, &options).unwrap();
        let append = |lengths: &[usize]| {
            let entries = lengths.iter().zip(log.last_index() + 1..).map(|(len, index)| text_entry(index, *len));
            now(log.persist_entries(entries.collect())).unwrap();
        };
        let last_segment = || {
            let path = disk.paths().into_iter().rfind(|path| path.extension().is_some_and(|it| it == "wal")).unwrap();
            let file = disk.open(&path).unwrap();
            let mut bytes = vec![0; file.len().unwrap() as usize];
            file.read_exact_at(&mut bytes, 0).unwrap();
            (path, bytes)
        };
        // Byte 104 of a segment says whether it was zero-filled.
        while is_recycled && last_segment().1[104] == 1 {
            let full = last_segment().0;
            while last_segment().0 == full {
                append(&[2_000]);
            }
            append(&[10]);
            now(log.purge(LogId::new(1, log.last_index() - 1))).unwrap();
        }
        append(&[10]);
        now(log.flush()).unwrap();
        let (kept, (segment, before)) = (log.last_index(), last_segment());
        let mut versions = vec![before.clone()];
        for lengths in batches {
            append(lengths);
            versions.push(last_segment().1);
        }
        let (path, after) = last_segment();
        assert_eq!(path, segment);
        let start = before.iter().zip(&after).position(|(old, new)| old != new).unwrap() / PAGE * PAGE;
        let len = u64::from_le_bytes(after[start + 24..start + 32].try_into().unwrap()) as usize;
        Self { disk: disk.after_kill(), options, segment, batch: start..start + len, kept, versions }
    }

    /// Each sector or page is left in any of its versions, and one page may be left as noise.
    fn interrupted(&self, seed: u64) -> SimDisk {
        let mut rng = fastrand::Rng::with_seed(seed);
        let unit = [512, PAGE][rng.usize(..2)];
        self.damaged(|bytes| {
            for (at, bytes) in (self.batch.start..).step_by(unit).zip(bytes.chunks_mut(unit)) {
                bytes.copy_from_slice(&self.versions[rng.usize(..self.versions.len())][at..at + unit]);
            }
            if rng.u8(..4) == 0 {
                let page = rng.usize(..2) * PAGE;
                rng.fill(&mut bytes[page..page + PAGE]);
            }
        })
    }

    fn damaged(&self, change: impl FnOnce(&mut [u8])) -> SimDisk {
        let disk = self.disk.after_kill();
        disk.open(&self.segment).unwrap().sync_data().unwrap();
        disk.damage(&self.segment, |bytes| change(&mut bytes[self.batch.start..])).unwrap();
        disk
    }

    fn is_in_doubt_after(&self, change: impl FnOnce(&mut [u8])) -> bool {
        let log = open(&self.damaged(change), &self.options).unwrap();
        assert_eq!(log.last_index(), self.kept);
        log.is_in_doubt()
    }
}

fn every_kind(lengths: &[usize]) -> impl Iterator<Item = Killed> {
    KINDS.into_iter().map(|(is_recycled, compression)| Killed::new(is_recycled, compression, lengths))
}

#[test]
fn a_flipped_bit_anywhere_in_the_last_batch_puts_the_log_in_doubt() {
    for (kind, killed) in every_kind(&[20, 6_000, 0, 300]).enumerate() {
        for at in (0..200).step_by(3).chain((200..killed.batch.len()).step_by(211)) {
            assert!(killed.is_in_doubt_after(|batch| batch[at] ^= 1 << (at % 8)), "kind {kind}, byte {at}");
        }
    }
}

#[test]
fn wider_damage_that_no_unwritten_sector_explains_puts_the_log_in_doubt() {
    let large = Killed::new(false, Compression::None, &[9_000]);
    for sector in (0..large.batch.len()).step_by(512) {
        let noise = |batch: &mut [u8]| fastrand::Rng::with_seed(sector as u64).fill(&mut batch[sector..sector + 512]);
        assert!(large.is_in_doubt_after(|batch| batch[sector..sector + 512].fill(0xa5)), "sector at {sector}");
        assert!(large.is_in_doubt_after(noise), "sector at {sector}");
    }
    let recycled = Killed::new(true, Compression::None, &[100; 3]);
    assert!(recycled.is_in_doubt_after(|batch| batch[200..220].fill(0xa5)));
}

#[test]
fn a_power_cut_during_a_write_leaves_no_doubt() {
    for (kind, killed) in every_kind(&[20, 6_000, 0, 300, 300, 300]).enumerate() {
        let mut torn = 0;
        for seed in 0..300 {
            let log = open(&killed.disk.after_power_cut(seed), &killed.options).unwrap();
            assert!(!log.is_in_doubt(), "kind {kind}, seed {seed}");
            torn += u32::from(log.last_index() == killed.kept);
        }
        assert!((100..300).contains(&torn), "kind {kind}: {torn} batches were lost");
    }
}

#[test]
fn a_power_cut_with_several_unsynced_batches_leaves_no_doubt() {
    let groups: [&[&[usize]]; 3] =
        [&[&[20], &[6_000]], &[&[3_000], &[300], &[1_500], &[20]], &[&[5_000], &[3_500, 20]]];
    for (kind, batches) in KINDS.into_iter().flat_map(|kind| groups.map(|batches| (kind, batches))) {
        let killed = Killed::with_batches(kind.0, kind.1, batches);
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..300 {
            let log = open(&killed.interrupted(seed), &killed.options).unwrap();
            assert!(!log.is_in_doubt(), "{kind:?}, {batches:?}, seed {seed}");
            lengths.insert(log.last_index());
        }
        assert!(lengths.len() > 1, "{kind:?}, {batches:?}: every cut left the same entries");
    }
}

#[test]
fn a_flipped_bit_is_detected_in_an_entry_that_holds_a_sector_of_zeros() {
    let (disk, options) = (SimDisk::new(), tiny());
    let log = open(&disk, &options).unwrap();
    let data = [[7; 1024], [0; 1024]].concat();
    now(log.persist_entries(vec![Entry::new(1, 1, EntryKind::Command, &data[..])])).unwrap();
    let disk = disk.after_kill();
    disk.damage("data/wal/0000000000000001.wal".as_ref(), |bytes| bytes[PAGE + 600] ^= 1).unwrap();
    assert!(open(&disk, &options).unwrap().is_in_doubt());
}

#[test]
fn a_flipped_bit_in_unused_space_leaves_no_doubt() {
    let killed = Killed::new(false, Compression::None, &[20]);
    for at in [killed.batch.len() + 9, PAGE, PAGE + 40, 2 * PAGE] {
        let log = open(&killed.damaged(|batch| batch[at] ^= 4), &killed.options).unwrap();
        assert_eq!((log.last_index(), log.is_in_doubt()), (killed.kept + 1, false), "byte {at}");
    }
}

#[test]
fn the_doubt_survives_a_power_cut_at_every_step_of_opening_until_it_is_cleared() {
    let killed = Killed::new(false, Compression::None, &[20]);
    for (steps, seed) in (1..25).flat_map(|steps| (0..8).map(move |seed| (steps, seed))) {
        let disk = killed.damaged(|batch| batch[125] ^= 1);
        disk.burn_after(steps);
        drop(open(&disk, &killed.options));
        let disk = disk.after_power_cut(seed);
        let log = open(&disk, &killed.options).unwrap();
        assert!(log.is_in_doubt(), "{steps} steps, seed {seed}");

        now(log.purge(LogId::new(2, 9))).unwrap();
        assert!(
            open(&disk.after_power_cut(seed), &killed.options).unwrap().is_in_doubt(),
            "{steps} steps, seed {seed}"
        );
        now(log.clear_doubt()).unwrap();
        assert!(
            !open(&disk.after_power_cut(seed), &killed.options).unwrap().is_in_doubt(),
            "{steps} steps, seed {seed}"
        );
    }
}
