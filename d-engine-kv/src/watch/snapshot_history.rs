//! Saves the watch history next to a snapshot, so that a node that starts from the snapshot after a crash still has it.
//!
//! `checksum u32 | length u32, record | …`, little-endian, with the records of `saved.rs`.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use bytes::Bytes;
use d_engine_core::directory::create_file;
use d_engine_core::{LogId, Reader, checksum};

use super::history::History;

/// The `local-` prefix tells the engine to keep the file on this node.
const NAME: &str = "local-watches";

/// Writes the history of the state at `last_applied`, and fsyncs the file but not its directory. An error does not fail
/// the snapshot: at worst, watchers find after a restart that past changes are no longer available.
pub(crate) fn save(dir: &Path, mut history: History, last_applied: LogId) {
    let records = history.encode(last_applied);
    let mut bytes = vec![0; 4];
    for record in &records {
        bytes.extend_from_slice(&(record.len() as u32).to_le_bytes());
        bytes.extend_from_slice(record);
    }
    let sum = checksum(&[&bytes[4..]]);
    bytes[..4].copy_from_slice(&sum.to_le_bytes());
    let path = dir.join(NAME);
    let written = create_file(&path).and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_all()));
    if written.is_err() {
        let _ = fs::remove_file(path);
    }
}

/// Reads the records saved next to the snapshot `file`. Returns none if they are missing or damaged.
pub(crate) fn load(file: &Path) -> Vec<Bytes> {
    fs::read(file.with_file_name(NAME)).ok().and_then(|bytes| decode(&bytes.into())).unwrap_or_default()
}

fn decode(bytes: &Bytes) -> Option<Vec<Bytes>> {
    let mut reader = Reader::new(bytes, "watch history of a snapshot");
    if reader.u32().ok()? != checksum(&[reader.rest()]) {
        return None;
    }
    let mut records = Vec::new();
    while !reader.rest().is_empty() {
        records.push(bytes.slice_ref(reader.bytes().ok()?));
    }
    Some(records)
}
