//! Fuzzes the log objects of a continuous backup.

// The file is included, because depending on its crate would add an HTTP client to every build of the tests.
#[path = "../../../d-engine-backup/src/log_object.rs"]
mod log_object;

use d_engine_core::{Entry, EntryKind, SnapshotChecksum};
use log_object::{Builder, LogObject, Mark};

/// Takes a log object without its checksum. What can be decoded is the same after another encoding.
pub fn backup(data: &[u8]) {
    let _ = LogObject::decode(data);
    let Ok(log) = LogObject::decode(&[data, SnapshotChecksum::of(data).as_ref()].concat()) else { return };
    let (first, last) = (log.entries[0].index, log.entries[log.entries.len() - 1].index);
    // No object has a name with these indexes.
    if first > 0 && last < u64::MAX - 1 {
        let again = encoded(&log.entries, log.cluster, &log.marks, 2);
        assert_eq!(LogObject::decode(&again).ok(), Some(log), "a log object survives its encoding");
    }
}

fn encoded(entries: &[Entry], cluster: u128, marks: &[Mark], per_block: usize) -> Vec<u8> {
    let mut builder = Builder::after(entries[0].index - 1);
    for block in entries.chunks(per_block) {
        builder.push(block).expect("the entries are consecutive");
    }
    builder.finish(cluster, marks)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let kinds = [EntryKind::Command, EntryKind::Noop, EntryKind::Membership];
    let seed = |count: usize| {
        let entry = |at: usize| Entry::new(5 + at as u64, 2, kinds[at % 3], "ab".repeat(at));
        let marks: Vec<_> = (0..count as u64 / 3)
            .map(|at| Mark { time_ms: 1000 + at, index: 5 + at, after_ms: (count > 6).then_some(at) })
            .collect();
        let mut bytes = encoded(&(0..count).map(entry).collect::<Vec<_>>(), 7, &marks, 4);
        bytes.truncate(bytes.len() - 32);
        bytes
    };
    (1..=10).map(seed).collect()
}
