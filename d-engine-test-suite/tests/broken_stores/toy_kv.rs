//! A key-value store over a toy file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use d_engine_core::{Direction, Error, KeyRange, KvStore, Result, WriteBatch, WriteOp};

use crate::fault::{Fault, in_slow_halves, is, is_huge};
use crate::toy_dir::ToyDir;
use crate::toy_file::ToyFile;

type Map = BTreeMap<Bytes, Bytes>;

struct State {
    file: ToyFile,
    map: Map,
    is_dirty: bool,
}

pub(crate) struct ToyKv {
    state: Mutex<State>,
    flushing: Mutex<()>,
}

impl ToyKv {
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        let dir = Arc::new(ToyDir::open(dir)?);
        let (file, records) = ToyFile::open(dir.clone(), None)?;
        dir.mark_used()?;
        let mut map = Map::new();
        let mut older = Map::new();
        for record in &records {
            for op in decode(record)? {
                match op {
                    WriteOp::Put(key, value) => older.extend(map.insert(key.clone(), value).map(|old| (key, old))),
                    WriteOp::Delete(key) => {
                        map.remove(&key);
                        map.extend(older.remove_entry(&key).filter(|_| is(Fault::DeleteUncoversTheOlderValue)));
                    }
                }
            }
        }
        Ok(Self { state: Mutex::new(State { file, map, is_dirty: false }), flushing: Mutex::new(()) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

fn apply(map: &mut Map, ops: Vec<WriteOp>) {
    for op in ops {
        match op {
            WriteOp::Put(key, value) => map.insert(key, value),
            WriteOp::Delete(key) => map.remove(&key),
        };
    }
}

/// `b`, then for each step its kind, its key and, for a put, its value, both behind their lengths.
fn encode(ops: &[WriteOp]) -> Vec<u8> {
    let mut record = vec![b'b'];
    let bytes = |bytes: &Bytes| {
        let mut out = (bytes.len() as u32).to_le_bytes().to_vec();
        out.extend_from_slice(bytes);
        out
    };
    let written = if is(Fault::LongBatchIsCut) { ops.len().min(1024) } else { ops.len() };
    for op in &ops[..written] {
        match op {
            WriteOp::Put(_, value) if value.is_empty() && is(Fault::EmptyValueIsLost) => {}
            WriteOp::Put(key, value) if is(Fault::ValueLengthHasTwoBytes) => {
                let cut = value.slice(..value.len() % (1 << 16));
                record.extend([vec![b'p'], bytes(key), bytes(&cut)].concat());
            }
            WriteOp::Put(key, value) => record.extend([vec![b'p'], bytes(key), bytes(value)].concat()),
            WriteOp::Delete(key) => record.extend([vec![b'd'], bytes(key)].concat()),
        }
    }
    record
}

fn decode(record: &[u8]) -> Result<Vec<WriteOp>> {
    fn bytes(rest: &mut &[u8]) -> Option<Bytes> {
        let (len, tail) = rest.split_first_chunk::<4>()?;
        let (bytes, tail) = tail.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        *rest = tail;
        Some(Bytes::copy_from_slice(bytes))
    }
    fn op(kind: u8, rest: &mut &[u8]) -> Option<WriteOp> {
        match kind {
            b'p' => Some(WriteOp::Put(bytes(rest)?, bytes(rest)?)),
            b'd' => Some(WriteOp::Delete(bytes(rest)?)),
            _ => None,
        }
    }
    let mut rest = record.strip_prefix(b"b").ok_or_else(|| Error::corrupt("a record of no kind"))?;
    let mut ops = Vec::new();
    while let Some((kind, tail)) = rest.split_first() {
        rest = tail;
        ops.push(op(*kind, &mut rest).ok_or_else(|| Error::corrupt("a record that is too short"))?);
    }
    Ok(ops)
}

impl KvStore for ToyKv {
    fn has_durable_state(&self) -> bool {
        true
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.state().map.get(key).cloned())
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let state = self.state();
        let found = state.map.iter().filter(|(key, _)| range.contains(key));
        let pair = |(key, value): (&Bytes, &Bytes)| (key.clone(), value.clone());
        Ok(match direction {
            Direction::Forward => found.take(limit).map(pair).collect(),
            Direction::Backward => found.rev().take(limit).map(pair).collect(),
        })
    }

    fn write(&self, mut batch: WriteBatch) -> Result<(), Error> {
        if is(Fault::LargeBatchIsSortedUnstably) && batch.ops.len() > 1000 {
            batch.ops.sort_unstable_by_key(|(WriteOp::Put(key, _) | WriteOp::Delete(key))| key.clone());
        }
        let mut state = self.state();
        state.is_dirty = true;
        if is(Fault::BatchIsWrittenInHalves) {
            let (one, other) = batch.ops.split_at(batch.ops.len() / 2);
            state.file.append(&[encode(one), encode(other)])?;
        } else if is_huge(Fault::HugeBatchIsWrittenInHalves, batch.ops.len()) {
            in_slow_halves(&batch.ops, |half| state.file.append(&[encode(half)]))?;
        } else {
            state.file.append(&[encode(&batch.ops)])?;
        }
        if is_huge(Fault::ReadersSeeHalfAHugeBatch, batch.ops.len()) {
            drop(state);
            return in_slow_halves(&batch.ops, |half| {
                apply(&mut self.state().map, half.to_vec());
                Ok(())
            });
        }
        if is(Fault::ReadersSeeHalfABatch) {
            drop(state);
            crate::fault::in_halves(batch.ops, |ops| apply(&mut self.state().map, ops));
            return Ok(());
        }
        apply(&mut state.map, batch.ops);
        Ok(())
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes), Error>>) -> Result<(), Error> {
        let new = sorted.collect::<Result<Map>>()?;
        let ops: Vec<WriteOp> = new.iter().map(|(key, value)| WriteOp::Put(key.clone(), value.clone())).collect();
        let mut state = self.state();
        if is(Fault::ReplaceAllIsNotAtomic) {
            let records: Vec<Vec<u8>> = ops.chunks(20).map(encode).collect();
            state.file.rewrite_in_place(&records)?;
        } else {
            state.file.rewrite(&[encode(&ops)])?;
        }
        state.map = new;
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        let sync_slowly = || {
            let synced = self.state().file.sync();
            std::thread::sleep(std::time::Duration::from_millis(50));
            synced
        };
        if is(Fault::FlushForgetsAConcurrentWrite) {
            if self.state().is_dirty {
                sync_slowly()?;
                self.state().is_dirty = false;
            }
            return Ok(());
        }
        if is(Fault::FlushJoinsAnEarlierFlush) {
            let Ok(_flushing) = self.flushing.try_lock() else {
                drop(self.flushing.lock());
                return Ok(());
            };
            return sync_slowly();
        }
        self.state().file.sync()
    }
}
