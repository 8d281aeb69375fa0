//! The file `NODE_CLAIM`, in which a store's directory records the claims that it has made.
//!
//! The file records its own [identity](FileId). It is therefore written in place, which also needs no free space. Its lines have a fixed
//! length, so that none spans two sectors:
//!
//! ```text
//! VERSION CHECKSUM_OF_THE_STORE'S_NAME INODE BIRTH_TIME
//! ORDER RUN COUNT PLACE                                  one line for each of the latest runs
//! ```
//!
//! The place is a checksum of the machine's boot ID and of the device, and 0 once the run has ended cleanly.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use d_engine_core::directory::private_file;
use d_engine_core::{Result, checksum};

use super::label::Token;
use crate::util::file_id::FileId;
use crate::util::fs::{device, io_error, read_optional, sync_dir, write_synced};

pub(super) const FILE: &str = "NODE_CLAIM";
const VERSION: u64 = 1;
const LINE_BYTES: usize = 64;
/// A server that goes back in time shows an earlier claim, which is recognised for this many starts.
const RUNS_MAX: usize = 255;

pub(super) struct ClaimFile {
    path: PathBuf,
    store: u64,
    recorded: FileId,
    actual: FileId,
    runs: Vec<Run>,
}

#[derive(Clone, Copy, Default)]
struct Run {
    /// 0 if the line is unused or unreadable.
    order: u64,
    last: Token,
    place: u64,
}

impl ClaimFile {
    /// Returns `None` if the file is missing, is unreadable, or is left from another store than `name`.
    pub(super) fn read(dir: &Path, name: &str) -> Result<Option<Self>> {
        let path = dir.join(FILE);
        let Some(bytes) = read_optional(&path)? else { return Ok(None) };
        let mut lines = bytes.chunks(LINE_BYTES);
        let Some([VERSION, store, inode, born_ns]) = lines.next().and_then(parse) else { return Ok(None) };
        if store != u64::from(checksum(&[name.as_bytes()])) {
            return Ok(None);
        }
        let actual = FileId::of(&path)?;
        let runs = (0..RUNS_MAX).map(|_| lines.next().and_then(parse).unwrap_or([0; 4]));
        let runs = runs.map(|[order, run, count, place]| Run { order, last: Token { run, count }, place }).collect();
        Ok(Some(Self { path, store, recorded: FileId { inode, born_ns }, actual, runs }))
    }

    /// Durably creates a file without claims.
    pub(super) fn create(dir: &Path, name: &str) -> Result<Self> {
        let path = dir.join(FILE);
        // An existing file may have other hard links.
        crate::util::fs::remove_file(&path)?;
        let file = private_file().write(true).create_new(true).open(&path);
        write_synced(file, &path, line(&[]).repeat(1 + RUNS_MAX))?;
        sync_dir(dir)?;
        let actual = FileId::of(&path)?;
        let runs = vec![Run::default(); RUNS_MAX];
        let created = Self { path, store: checksum(&[name.as_bytes()]).into(), recorded: actual, actual, runs };
        created.make_original().map(|()| created)
    }

    pub(super) fn is_copy(&self) -> bool {
        !self.recorded.is(self.actual)
    }

    /// Durably records that this file is not a copy.
    pub(super) fn make_original(&self) -> Result<()> {
        self.write_line(0, &[VERSION, self.store, self.actual.inode, self.actual.born_ns])
    }

    /// Whether the directory has made this claim, or was about to.
    pub(super) fn has(&self, token: Token) -> bool {
        self.line_of(token.run).is_some_and(|line| self.runs[line].last.count >= token.count)
    }

    /// Whether the run that has made this claim was on another machine or device, and has not ended cleanly.
    pub(super) fn may_run_elsewhere(&self, token: Token) -> bool {
        self.line_of(token.run).is_some_and(|line| ![0, self.place()].contains(&self.runs[line].place))
    }

    /// Durably records a claim before it is made. The store's `current` claim is never forgotten.
    pub(super) fn record(&self, token: Token, current: Option<Token>, is_running: bool) -> Result<()> {
        let kept = current.and_then(|current| self.line_of(current.run));
        let oldest = (0..RUNS_MAX).filter(|line| Some(*line) != kept).min_by_key(|line| self.runs[*line].order);
        let line = self.line_of(token.run).or(oldest).expect("there is room for more than one run");
        let others = self.runs.iter().filter(|other| other.last.run != token.run);
        let order = others.map(|other| other.order).max().unwrap_or(0).saturating_add(1);
        let place = if is_running { self.place() } else { 0 };
        self.write_line(1 + line, &[order, token.run, token.count, place])
    }

    fn line_of(&self, run: u64) -> Option<usize> {
        self.runs.iter().position(|it| it.order > 0 && it.last.run == run)
    }

    fn place(&self) -> u64 {
        let boot = std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let device = device(&self.path).unwrap_or(0);
        u64::from(checksum(&[&boot, &device.to_le_bytes()])).max(1)
    }

    fn write_line(&self, number: usize, fields: &[u64]) -> Result<()> {
        let write = || -> io::Result<()> {
            let mut file = File::options().write(true).open(&self.path)?;
            file.seek(SeekFrom::Start((number * LINE_BYTES) as u64))?;
            file.write_all(line(fields).as_bytes())?;
            file.sync_all()
        };
        write().map_err(io_error("writing", &self.path))
    }
}

fn line(fields: &[u64]) -> String {
    let fields = Vec::from_iter(fields.iter().map(|field| format!("{field:x}")));
    format!("{:1$}\n", fields.join(" "), LINE_BYTES - 1)
}

fn parse<const N: usize>(line: &[u8]) -> Option<[u64; N]> {
    let fields = std::str::from_utf8(line).ok()?.split_whitespace().map(|digits| u64::from_str_radix(digits, 16).ok());
    fields.collect::<Option<Vec<_>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn read(dir: &Path) -> ClaimFile {
        ClaimFile::read(dir, "store").unwrap().unwrap()
    }

    #[test]
    fn version_1_stays_readable() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), format!("{:63}\n{:63}\n", "1 ff575877 7 8", "1 a1 10 0")).unwrap();
        let file = read(dir.path());
        assert!(file.is_copy());
        let known = [(0xa1, 1), (0xa1, 16), (0xa1, 17), (0, 0)].map(|(run, count)| file.has(Token { run, count }));
        assert_eq!(known, [true, true, false, false]);
        assert!(ClaimFile::read(dir.path(), "another").unwrap().is_none());
    }

    #[test]
    fn failed_starts_never_displace_the_current_claim() {
        let dir = tempfile::tempdir().unwrap();
        let token = |run| Token { run, count: 1 };
        ClaimFile::create(dir.path(), "store").unwrap().record(token(1), None, true).unwrap();
        let last = RUNS_MAX as u64 + 2;
        (2..=last).for_each(|run| read(dir.path()).record(token(run), Some(token(1)), true).unwrap());
        let file = read(dir.path());
        assert_eq!([1, 2, 3, 4, last].map(|run| file.has(token(run))), [true, false, false, true, true]);
        assert!(!file.is_copy());
    }
}
