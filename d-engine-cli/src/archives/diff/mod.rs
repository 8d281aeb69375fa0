//! `snapshot diff`: shows what each of two archives of one cluster has written and deleted since their histories parted.

mod parting;
mod report;

use std::cmp::Ordering;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use d_engine::Error;
use d_engine::archive::Archive;
use d_engine::command::KvRecord;
use d_engine::state_machine::SnapshotKeys;
use tempfile::NamedTempFile;

use super::{open, unusable};
use crate::common::failure::Failure;
use crate::common::input::quoted;
use crate::common::output::Format;
use crate::key_value::export_line;
use parting::{Change, Pair, Parting};
use report::Report;

/// Shows what each of two archives of one cluster has written and deleted since their histories parted
///
/// Use this to choose a side after a majority was restored from older copies. It infers the last shared revision from the revisions of
/// the keys. Archives keep no trace of deleted keys, so a change around that revision can be undecided; it is shown with "maybe". An
/// equal write at the same revision on both sides counts as shared history.
#[derive(Debug, Args)]
pub(crate) struct Diff {
    /// Archive file; with --export, the side that you keep
    first: PathBuf,
    /// Archive file of the other side
    second: PathBuf,
    /// Saves the keys that only SECOND has written to a new file, for `import`. Keys with a lease are skipped
    #[arg(long, value_name = "FILE")]
    export: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn diff(Diff { first, second, export, output }: Diff) -> Result<(), Failure> {
    let mut sides = Sides::open([&first, &second])?;
    let mut export = export.map(Export::create).transpose()?;
    let revisions = sides.revisions()?;
    let parting = Parting::find(revisions, &mut |visit| {
        let scanned = sides.scan(|pair| {
            visit(pair);
            Ok(())
        });
        scanned.map(drop)
    })?;
    let mut report = Report::new([&first, &second], revisions, parting, output);
    let has_same_access = sides.scan(|pair| {
        if pair[0] == pair[1] {
            return Ok(());
        }
        let changes = parting.changes(pair);
        report.add(pair, changes);
        match (&mut export, changes, &pair[1]) {
            (Some(export), [Change::Unchanged, Change::Wrote], Some(record)) if record.lease == 0 => export.add(record),
            _ => Ok(()),
        }
    })?;
    let exported = export.map(Export::finish).transpose()?;
    report.print(has_same_access, exported);
    Ok(())
}

/// Two archives of one cluster's key-value store.
struct Sides([Archive; 2]);

impl Sides {
    fn open([first, second]: [&Path; 2]) -> Result<Self, Failure> {
        let archives = [open(first)?, open(second)?];
        if let Some(custom) = archives.iter().find(|archive| archive.head().names.is_some()) {
            return Err(not_key_value(custom.path()));
        }
        let [one, other] = archives.each_ref().map(|archive| archive.head().metadata.cluster);
        if one != other {
            return Err(Failure::new(format!(
                "{} is from cluster {one:032x} and {} from cluster {other:032x}, so their revisions cannot be compared",
                first.display(),
                second.display()
            ))
            .next(inspect(second)));
        }
        Ok(Self(archives))
    }

    fn revisions(&mut self) -> Result<[u64; 2], Failure> {
        let [first, second] = &mut self.0;
        Ok([keys(first)?.revision(), keys(second)?.revision()])
    }

    /// Visits every key of either side in order. Returns whether both have the same users and roles.
    fn scan(&mut self, mut visit: impl FnMut(&Pair) -> Result<(), Failure>) -> Result<bool, Failure> {
        let [first, second] = &mut self.0;
        let mut readers = [keys(first)?, keys(second)?];
        let mut heads: Pair = [None, None];
        loop {
            for (head, reader) in heads.iter_mut().zip(&mut readers).filter(|(head, _)| head.is_none()) {
                *head = reader.next_key().map_err(|error| unusable(&error))?;
            }
            let order = match &heads {
                [None, None] => return Ok(readers[0].has_same_access(&readers[1])),
                [Some(first), Some(second)] => first.key.cmp(&second.key),
                [Some(_), None] => Ordering::Less,
                [None, Some(_)] => Ordering::Greater,
            };
            visit(&[heads[0].take_if(|_| order.is_le()), heads[1].take_if(|_| order.is_ge())])?;
        }
    }
}

fn keys(archive: &mut Archive) -> Result<SnapshotKeys<impl io::Read>, Failure> {
    let path = archive.path().to_owned();
    archive.snapshot().and_then(SnapshotKeys::new).map_err(|error| match error {
        // The archive is verified, so another state machine has written the snapshot.
        Error::Corrupt { .. } => not_key_value(&path),
        error => unusable(&error),
    })
}

fn not_key_value(archive: &Path) -> Failure {
    let why = format!("{} holds a custom state machine, which has no revisions to compare", archive.display());
    Failure::new(why).next(inspect(archive))
}

fn inspect(archive: &Path) -> String {
    format!("d-engine snapshot inspect {}", quoted(&archive.display().to_string()))
}

/// The file of `--export`, which gets its name once it is complete.
struct Export {
    path: PathBuf,
    file: BufWriter<NamedTempFile>,
    keys: u64,
}

impl Export {
    fn create(path: PathBuf) -> Result<Self, Failure> {
        if path.symlink_metadata().is_ok() {
            let why = format!("{} already exists and was not overwritten", path.display());
            return Err(Failure::new(why).next("d-engine snapshot diff FIRST SECOND --export ANOTHER_FILE"));
        }
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let file = NamedTempFile::new_in(directory).map_err(|error| unwritable(&path, &error))?;
        Ok(Self { path, file: BufWriter::new(file), keys: 0 })
    }

    fn add(&mut self, record: &KvRecord) -> Result<(), Failure> {
        self.keys += 1;
        let line = export_line(&record.key, &record.value).map_err(io::Error::from);
        line.and_then(|line| writeln!(self.file, "{line}")).map_err(|error| unwritable(&self.path, &error))
    }

    /// Returns the number of keys.
    fn finish(self) -> Result<u64, Failure> {
        let Self { path, file, keys } = self;
        let file = file.into_inner().map_err(|error| unwritable(&path, error.error()))?;
        file.as_file().sync_all().map_err(|error| unwritable(&path, &error))?;
        file.persist_noclobber(&path).map_err(|error| unwritable(&path, &error.error))?;
        Ok(keys)
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}", path.display())).next("d-engine snapshot diff --help")
}
