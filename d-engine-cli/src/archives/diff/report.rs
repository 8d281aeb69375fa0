//! Prints the differences between two archives, and a summary of each side.

use std::path::Path;

use d_engine::command::KvRecord;
use serde_json::{Value, json};

use super::parting::{Change, Pair, Parting};
use crate::common::output::{Format, print, print_bytes, print_error, print_table, set_bytes};
use crate::common::text::{counted, shown, thousands};

/// The names of the sides in JSON.
const SIDES: [&str; 2] = ["first", "second"];

pub(super) struct Report {
    format: Format,
    parting: Parting,
    sides: [Side; 2],
    /// The number of keys that both sides have changed.
    conflicts: u64,
    rows: Vec<Vec<String>>,
    objects: Vec<Value>,
}

#[derive(Default)]
struct Side {
    name: String,
    revision: u64,
    wrote: u64,
    deleted: u64,
    undecided: u64,
}

impl Report {
    pub(super) fn new(files: [&Path; 2], revisions: [u64; 2], parting: Parting, format: Format) -> Self {
        let side = |n: usize| Side { name: files[n].display().to_string(), revision: revisions[n], ..Side::default() };
        Self { format, parting, sides: [side(0), side(1)], conflicts: 0, rows: Vec::new(), objects: Vec::new() }
    }

    /// Adds a key whose records differ. The plain format prints it at once.
    pub(super) fn add(&mut self, pair: &Pair, changes: [Change; 2]) {
        let Some(KvRecord { key, .. }) = pair.iter().flatten().next() else { return };
        for (side, change) in self.sides.iter_mut().zip(changes) {
            match change {
                Change::Unchanged => {}
                Change::Wrote => side.wrote += 1,
                Change::Deleted => side.deleted += 1,
                Change::MaybeWrote | Change::MaybeDeleted => side.undecided += 1,
            }
        }
        self.conflicts += u64::from(changes.iter().all(|change| matches!(change, Change::Wrote | Change::Deleted)));
        let [first, second] = pair.each_ref().map(Option::as_ref);
        match self.format {
            Format::Table => self.rows.push(vec![shown(key), cell(first, changes[0]), cell(second, changes[1])]),
            Format::Plain => {
                let changes = format!("{}\t{}\t", name(changes[0]), name(changes[1]));
                print_bytes(&[changes.as_bytes(), &key[..], b"\n"].concat());
            }
            Format::Json => {
                let mut object = json!({ SIDES[0]: as_json(first, changes[0]), SIDES[1]: as_json(second, changes[1]) });
                set_bytes(&mut object, "key", key);
                self.objects.push(object);
            }
        }
    }

    /// `exported` is the number of keys that `--export` has saved.
    pub(super) fn print(self, has_same_access: bool, exported: Option<u64>) {
        let Self { format, parting, sides, conflicts, rows, objects } = self;
        if format == Format::Json {
            let [first, second] = sides.map(|Side { name, revision, wrote, deleted, undecided }| {
                json!({ "file": name, "revision": revision, "wrote": wrote, "deleted": deleted, "undecided": undecided })
            });
            return print(json!({
                "parted": { "earliest": parting.earliest, "latest": parting.latest },
                SIDES[0]: first, SIDES[1]: second,
                "conflicts": conflicts, "same_access": has_same_access, "exported": exported, "keys": objects,
            }));
        }
        let mut lines = vec![match parting {
            Parting { earliest, latest } if earliest == latest => format!("the last shared revision is {latest}"),
            Parting { earliest, latest } => format!("the last shared revision is between {earliest} and {latest}"),
        }];
        lines.extend(sides.iter().map(Side::summary));
        lines.extend((conflicts > 0).then(|| format!("both sides changed {}", counted(conflicts, "key"))));
        lines.extend((!has_same_access).then(|| "their users, roles or access control settings differ".to_owned()));
        lines.extend(
            exported.map(|keys| format!("exported {} that only {} wrote", counted(keys, "key"), sides[1].name)),
        );
        if format == Format::Plain {
            return lines.iter().for_each(print_error);
        }
        if !rows.is_empty() {
            print_table(&["KEY", &sides[0].name, &sides[1].name], &rows);
            print("");
        }
        lines.iter().for_each(print);
    }
}

impl Side {
    fn summary(&self) -> String {
        let Self { name, revision, wrote, deleted, undecided } = self;
        let certain = format!("wrote {} and deleted {}", counted(*wrote, "key"), thousands(*deleted));
        let changes = match (wrote + deleted, *undecided) {
            (0, 0) => "changed nothing".to_owned(),
            (0, _) => format!("may have changed {}, or nothing", counted(*undecided, "key")),
            (_, 0) => certain,
            _ => format!("{certain}, and may have changed {} more", thousands(*undecided)),
        };
        format!("{name}, at revision {revision}, {changes}")
    }
}

fn cell(record: Option<&KvRecord>, change: Change) -> String {
    let verb = name(change).replace('_', " ");
    let Some(record) = record.filter(|_| change != Change::Unchanged) else { return verb };
    let lease = if record.lease == 0 { "" } else { ", with a lease" };
    format!("{verb} at {}{lease}: {}", record.mod_revision, shown(&record.value))
}

fn as_json(record: Option<&KvRecord>, change: Change) -> Value {
    let mut object = json!({ "change": name(change) });
    if let Some(record) = record {
        object["mod_revision"] = record.mod_revision.into();
        object["lease"] = record.lease.into();
        set_bytes(&mut object, "value", &record.value);
    }
    object
}

fn name(change: Change) -> &'static str {
    match change {
        Change::Unchanged => "unchanged",
        Change::Wrote => "wrote",
        Change::Deleted => "deleted",
        Change::MaybeWrote => "maybe_wrote",
        Change::MaybeDeleted => "maybe_deleted",
    }
}
