//! A state machine with an index, which `get` and `len` do not reveal, and with one fault at a time.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use d_engine_core::snapshot::{SnapshotHeader, SnapshotReader, SnapshotWriter};
use d_engine_core::*;
use d_engine_test_suite::Outcome;
use d_engine_test_suite::state_machine_test::StateMachineBuilder;
use tempfile::TempDir;

use crate::fault::{self, Fault, is};
use crate::toy_dir::replace;
use crate::toy_kv::ToyKv;
use crate::{child, expect_found, machine_laws, wait};

const ROW: u8 = b'd';
const INDEX: u8 = b'i';
const MARKER: &[u8] = b"m";
/// The value of the rows that were there before the first command.
const EXISTING: &[u8] = b"existing";
/// The name and the contents of a file that only `apply` reads, and responds with.
const RESPONSE: &str = "stored";

/// A command is an 8-byte key followed by a value.
struct Indexed {
    store: ToyKv,
    dir: PathBuf,
    last: Mutex<LogId>,
}

impl Indexed {
    fn open(dir: &Path) -> Result<Self> {
        let store = ToyKv::open(dir)?;
        if !dir.join(RESPONSE).exists() {
            replace(dir, RESPONSE, RESPONSE.as_bytes())?;
        }
        let marker = store.get(MARKER)?.unwrap_or(vec![0; 16].into());
        let mut marker = Reader::new(&marker, "the marker");
        Ok(Self { store, dir: dir.into(), last: Mutex::new(LogId::new(marker.u64()?, marker.u64()?)) })
    }

    fn response(&self) -> Result<Bytes> {
        match fs::read(self.dir.join(RESPONSE))? {
            stored if stored == RESPONSE.as_bytes() => Ok(stored.into()),
            _ if is(Fault::FailedReadIsAResponse) => Ok("error: checksum mismatch".into()),
            _ => Err(Error::corrupt("checksum mismatch")),
        }
    }

    fn table(&self, table: u8) -> Result<Vec<(Bytes, Bytes)>> {
        self.store.scan(KeyRange::new(&[table], &[table + 1]), usize::MAX, Direction::Forward)
    }

    /// Encodes both tables and the marker. With `fault`, it leaves out the existing rows.
    fn encode(&self, last: LogId, fault: Fault) -> Result<Vec<u8>> {
        let mut writer = SnapshotWriter::new(Vec::new(), SnapshotHeader::new(last, 0))?;
        for (key, value) in [self.table(ROW)?, self.table(INDEX)?].concat() {
            if !(is(fault) && value == EXISTING) {
                writer.push(&key, &value)?;
            }
        }
        Ok(writer.finish()?.0)
    }
}

fn key_in(table: u8, key: &[u8]) -> Vec<u8> {
    [&[table], key].concat()
}

fn marker(last: LogId) -> Vec<u8> {
    [last.term, last.index].map(u64::to_le_bytes).concat()
}

#[async_trait]
impl StateMachine for Indexed {
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        if !chunk.is_sorted_by(|one, next| one.index < next.index) {
            return Err(Error::invalid("indexes that do not increase"));
        }
        let response = self.response()?;
        let results = chunk.iter().map(|entry| ApplyResult::new(entry.index, response.clone())).collect();
        let mut last = self.last.lock().unwrap();
        let Some(newest) = chunk.last().filter(|newest| newest.index > last.index) else { return Ok(results) };
        let is_split = is(Fault::QueriedIndexIsInASecondBatch) || is(Fault::DigestedIndexIsInASecondBatch);
        let mut first = WriteBatch::new();
        let mut second = WriteBatch::new();
        for entry in chunk.iter().filter(|entry| entry.index > last.index) {
            let (key, value) = entry.data.split_at(8);
            first.put(key_in(ROW, key), value.to_vec());
            if is_split { &mut second } else { &mut first }.put(key_in(INDEX, key), value.to_vec());
        }
        first.put(MARKER, marker(newest.id()));
        match self.store.write(first) {
            Err(_) if is(Fault::FailedCommitIsSwallowed) => {}
            written => written?,
        }
        if is_split {
            self.store.write(second)?;
        }
        *last = newest.id();
        Ok(results)
    }

    fn last_applied(&self) -> LogId {
        *self.last.lock().unwrap()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.store.get(&key_in(ROW, key))?.map(Vec::from))
    }

    fn len(&self) -> usize {
        self.table(ROW).unwrap().len()
    }

    fn read_at(&self, _: Bytes) -> Result<(Bytes, LogId)> {
        let last = self.last.lock().unwrap();
        let table = if is(Fault::DigestedIndexIsInASecondBatch) { ROW } else { INDEX };
        Ok((self.table(table)?.into_iter().flat_map(|(_, value)| value).collect(), *last))
    }

    fn begin_digest(&self) -> Result<Option<Box<dyn DigestView>>> {
        if is(Fault::QueriedIndexIsInASecondBatch) {
            return Ok(None);
        }
        let last = self.last.lock().unwrap();
        Ok(Some(Box::new(StateDigest::of(1, &self.encode(*last, Fault::DigestOmitsExistingRows)?))))
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        let last = self.last.lock().unwrap();
        if last_included != *last {
            return Err(Error::invalid("another entry"));
        }
        let encoded = self.encode(*last, Fault::SnapshotOmitsExistingRows)?;
        fs::write(dir.join("snapshot"), &encoded)?;
        Ok(SnapshotChecksum::of(&encoded))
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let encoded = fs::read(path)?;
        if encoded.len() as u64 != metadata.size || SnapshotChecksum::of(&encoded) != metadata.checksum {
            return Err(Error::corrupt("checksum mismatch"));
        }
        let mut pairs = std::collections::BTreeMap::from([(MARKER.into(), marker(metadata.last_included).into())]);
        if is(Fault::InstallKeepsExistingRows) {
            pairs.extend(self.table(ROW)?.into_iter().filter(|(_, value)| value == EXISTING));
        }
        let mut reader = SnapshotReader::new(&encoded[..])?;
        while let Some((key, value)) = reader.next_record()? {
            pairs.insert(key, value);
        }
        let mut last = self.last.lock().unwrap();
        self.store.replace_all(&mut pairs.into_iter().map(Ok))?;
        *last = metadata.last_included;
        self.store.flush()
    }

    async fn reset(&self) -> Result<()> {
        let mut last = self.last.lock().unwrap();
        self.store.replace_all(&mut std::iter::empty())?;
        *last = LogId::default();
        self.store.flush()
    }
}

struct Toy {
    dir: PathBuf,
    _temporary: Option<TempDir>,
}

impl Toy {
    fn new() -> Self {
        let temporary = TempDir::new().unwrap();
        Self { dir: temporary.path().join("state"), _temporary: Some(temporary) }
    }
}

#[async_trait]
impl StateMachineBuilder for Toy {
    async fn build(&self) -> Result<Arc<dyn StateMachine>> {
        Ok(Arc::new(Indexed::open(&self.dir)?))
    }

    async fn cleanup(&self) -> Result<()> {
        if self.dir.exists() {
            fs::remove_dir_all(&self.dir)?;
        }
        Ok(())
    }

    async fn populate(&self, items: RangeInclusive<u64>) -> Result<()> {
        let mut batch = WriteBatch::new();
        for n in items {
            batch.put(key_in(ROW, &n.to_be_bytes()), EXISTING);
            batch.put(key_in(INDEX, &n.to_be_bytes()), EXISTING);
        }
        let store = ToyKv::open(&self.dir)?;
        store.write(batch)?;
        store.flush()
    }

    fn at(dir: &Path) -> Option<Self> {
        Some(Self { dir: dir.join("state"), _temporary: None })
    }

    fn command(&self, n: u64) -> Bytes {
        [&n.to_be_bytes()[..], b"new"].concat().into()
    }

    fn overwrite(&self, n: u64) -> Bytes {
        [&n.to_be_bytes()[..], b"changed"].concat().into()
    }

    fn key(&self, n: u64) -> Option<Bytes> {
        Some(n.to_be_bytes().to_vec().into())
    }

    fn tells_torn_tail_from_damage(&self) -> bool {
        false
    }
}

d_engine_test_suite::state_machine_tests!(correct, Toy::new());

crate::found_in_a_crash! {
    a_queried_index_in_a_second_batch: QueriedIndexIsInASecondBatch, indexed_machine::correct, machine_laws::crash_images_hold_one_moment;
    a_digested_index_in_a_second_batch: DigestedIndexIsInASecondBatch, indexed_machine::correct, machine_laws::crash_images_hold_one_moment;
    a_failed_commit_that_is_swallowed: FailedCommitIsSwallowed, indexed_machine::correct, machine_laws::a_failed_write_or_sync_is_an_error;
    a_commit_on_a_full_disk_that_is_swallowed: FailedCommitIsSwallowed, indexed_machine::correct, machine_laws::a_full_disk_is_clean_and_retryable;
    a_failed_read_in_a_response: FailedReadIsAResponse, indexed_machine::correct, machine_laws::damage_is_corrupt_and_never_another_state;
    a_failed_read_in_a_response_while_open: FailedReadIsAResponse, indexed_machine::correct, machine_laws::damage_below_an_open_machine_is_noticed;
}

crate::found_by_one_law! {
    a_snapshot_without_the_existing_rows: SnapshotOmitsExistingRows, machine_laws::a_populated_start_is_part_of_the_state;
    a_digest_without_the_existing_rows: DigestOmitsExistingRows, machine_laws::a_populated_start_is_part_of_the_state;
    an_installation_that_keeps_the_existing_rows: InstallKeepsExistingRows, machine_laws::a_populated_start_is_part_of_the_state;
}

#[test]
fn a_full_disk_that_poisons_is_reported_with_the_way_to_declare_it() {
    let fault = Fault::FullDiskPoisons;
    match wait(machine_laws::a_full_disk_is_clean_and_retryable(&Toy::new(), &child("indexed_machine::correct", fault)))
    {
        Ok(outcome) => assert!(matches!(outcome, Outcome::NotChecked { .. }), "{outcome:?}"),
        Err(violation) => assert!(violation.to_string().contains("`refuses_cleanly_when_full`"), "{violation}"),
    }
}
