//! The file `LINEAGE`, which records what this node has committed, so that a later run notices a leader that lacks it.
//!
//! An old record is still true, and a torn one is ignored. The file is therefore overwritten in place and never fsynced, which needs
//! no free space and does not delay the log.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{Identity, LogId, Result, checksum};
use d_engine_raft::{Lineage, Role, Status, TermStart};

use crate::file_names::LINEAGE;
use crate::util::fs::{io_error, private};
use crate::util::sync::lock;

const VERSION: &str = "d-engine lineage 1";

/// Writes the file of a running node. The default one has no directory.
#[derive(Debug, Default)]
pub(crate) struct LineageFile(Mutex<Option<OpenDirectory>>);

impl LineageFile {
    pub(crate) fn open(dir: &Path) -> Self {
        Self(Mutex::new(Some(OpenDirectory::at(dir))))
    }

    /// Records the lineage in `status`, unless the node has failed. Blocks.
    pub(crate) fn record(&self, status: &Status) -> Result<()> {
        lock(&self.0).as_ref().map_or(Ok(()), |dir| write(dir, status))
    }

    /// Makes the last record of this run. Blocks.
    pub(crate) fn close(&self, status: &Status) -> Result<()> {
        lock(&self.0).take().map_or(Ok(()), |dir| write(&dir, status))
    }
}

/// Returns the record of this data directory, or an empty one if it is missing, unreadable or another incarnation's. Blocks.
pub(crate) fn read(dir: &Path, owner: Identity) -> Lineage {
    fs::read_to_string(dir.join(LINEAGE)).ok().and_then(|text| decode(&text, owner)).unwrap_or_default()
}

fn write(dir: &OpenDirectory, status: &Status) -> Result<()> {
    let Some(lineage) = status.lineage.as_ref().filter(|it| it.committed.index > 0 && status.role != Role::Failed)
    else {
        return Ok(());
    };
    let text = encode(lineage, status.identity);
    dir.within(|dir| {
        let path = dir.join(LINEAGE);
        let file = private().write(true).create(true).truncate(false).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.set_len(text.len() as u64)))
            .map_err(io_error("writing", &path))
    })
}

/// The lines are the version, the owner, the committed entry, one for each term, and a checksum.
fn encode(Lineage { committed, terms }: &Lineage, owner: Identity) -> String {
    let mut text = format!(
        "{VERSION}\n{:032x} {:032x}\n{} {}\n",
        owner.cluster, owner.incarnation, committed.term, committed.index
    );
    text.extend(
        terms.iter().map(|TermStart { term, prev, nonce }| format!("{term} {} {} {nonce}\n", prev.term, prev.index)),
    );
    format!("{text}{}\n", checksum(&[text.as_bytes()]))
}

fn decode(text: &str, owner: Identity) -> Option<Lineage> {
    let fields = text.lines().skip(2).flat_map(str::split_whitespace);
    let numbers: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [term, index, starts @ .., _checksum] = &numbers[..] else { return None };
    let start = |it: &[u64]| TermStart { term: it[0], prev: LogId::new(it[1], it[2]), nonce: it[3] };
    let lineage = Lineage { committed: LogId::new(*term, *index), terms: starts.chunks_exact(4).map(start).collect() };
    (encode(&lineage, owner) == text).then_some(lineage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_only_if_it_is_intact_and_belongs_to_this_incarnation() {
        let golden = format!("d-engine lineage 1\n{:032x} {:032x}\n4 20\n4 2 10 99\n2820679368\n", 7, 0xab);
        let owner = Identity::unformed(1, 0xab).form(7);
        let terms = [TermStart { term: 4, prev: LogId::new(2, 10), nonce: 99 }].into();
        let lineage = Lineage { committed: LogId::new(4, 20), terms };
        assert_eq!(encode(&lineage, owner), golden);
        assert_eq!(decode(&golden, owner), Some(lineage));
        assert_eq!(decode(&golden, Identity::unformed(1, 0xac).form(7)), None);
        assert_eq!(decode(&golden.replace(" 99", " 98"), owner), None);
        assert!((0..golden.len()).all(|len| decode(&golden[..len], owner).is_none()));
    }
}
