//! Formatting of records and keys.

use bytes::Bytes;
use d_engine::command::KvRecord;
use serde_json::{Value, json};

use crate::common::output::{print_bytes, print_error, print_table, set_bytes};
use crate::common::text::shown;

/// A table; long keys and values are cut.
pub(super) fn print_records(records: &[KvRecord], keys_only: bool) {
    let heading = ["KEY", "REVISION", "VALUE"];
    let columns = if keys_only { 2 } else { 3 };
    let row = |record: &KvRecord| {
        let cells = [shown(&record.key), record.mod_revision.to_string(), shown(&record.value)];
        cells.into_iter().take(columns).collect::<Vec<_>>()
    };
    let rows: Vec<_> = records.iter().map(row).collect();
    print_table(&heading[..columns], &rows);
    if rows.iter().flatten().any(|cell| cell.ends_with('…')) {
        print_error("long keys and values are truncated; use -o json or -o plain to see them in full");
    }
}

pub(super) fn record_json(record: &KvRecord, keys_only: bool) -> Value {
    let KvRecord { key, value, version, create_revision, mod_revision, lease, .. } = record;
    let mut json = json!({ "version": version, "create_revision": create_revision, "mod_revision": mod_revision });
    set_bytes(&mut json, "key", key);
    if !keys_only {
        set_bytes(&mut json, "value", value);
    }
    if *lease != 0 {
        json["lease"] = (*lease).into();
    }
    json
}

pub(super) fn records_json(records: &[KvRecord], keys_only: bool) -> Value {
    records.iter().map(|record| record_json(record, keys_only)).collect()
}

/// One line for each record.
pub(super) fn print_plain(records: &[KvRecord], keys_only: bool) {
    print_lines(records.iter().map(|record| (&record.key, Some(&record.value).filter(|_| !keys_only))));
}

/// One line for each key.
pub(super) fn print_keys(keys: &[Bytes]) {
    print_lines(keys.iter().map(|key| (key, None)));
}

fn print_lines<'a>(lines: impl Iterator<Item = (&'a Bytes, Option<&'a Bytes>)>) {
    let mut is_ambiguous = false;
    let mut text = Vec::new();
    for (key, value) in lines {
        let separator = if value.is_some() { &b"\t"[..] } else { b"" };
        let value = value.map_or(&b""[..], |value| value);
        is_ambiguous |= key.iter().chain(value).any(|byte| matches!(byte, b'\t' | b'\n'));
        for part in [key, separator, value, b"\n"] {
            text.extend_from_slice(part);
        }
    }
    print_bytes(&text);
    if is_ambiguous {
        print_error("some keys or values contain tabs or line breaks; use -o json for unambiguous output");
    }
}
