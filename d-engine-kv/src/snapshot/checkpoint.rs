//! Local snapshots that consist of a store's [checkpoint](d_engine_core::Checkpoints).

use std::path::Path;

use d_engine_core::snapshot::local::{self, DIRECTORY, checksum, differs, unreadable};
pub use d_engine_core::snapshot::local::{Sizes, is_in, verify};
use d_engine_core::{Checkpoints, Direction, Error, KvStore, KvView, Result, SnapshotChecksum, SnapshotMetadata};

use crate::access::Access;
use crate::format::layout::{Bookkeeping, StoreRange};
use crate::snapshot::portable::SNAPSHOT_FILE;
use crate::store::scan::Scan;
use crate::store::stack::with_wrapped_view;
use crate::tables::Tables;

/// Saves a checkpoint of `store`, to which nothing may write meanwhile, in the empty directory `dir`.
pub(crate) fn save(store: &dyn KvStore, dir: &Path) -> Result<SnapshotChecksum> {
    let (checkpoints, files) = (of(store)?, dir.join(DIRECTORY));
    store.flush()?;
    checkpoints.save(&files)?;
    local::write_list(dir)
}

/// Replaces the contents of `store` with the checkpoint in `dir`. `before` is called before any key is readable.
pub(crate) fn install(
    metadata: &SnapshotMetadata,
    dir: &Path,
    store: &dyn KvStore,
    cluster: Option<u128>,
    before: impl Fn(&Access),
) -> Result<Bookkeeping> {
    let path = dir.join(SNAPSHOT_FILE);
    if checksum(&path).map_err(unreadable(&path))? != metadata.checksum {
        return Err(differs(&path));
    }
    verify(dir)?;
    let mut installed = None;
    let mut copy = |view: &dyn KvView| {
        let book = Bookkeeping::load(view)?;
        if book.last_applied != metadata.last_included {
            return Err(differs(&path));
        }
        before(&Tables::load(view)?.access);
        let ranges =
            [StoreRange::internal(), StoreRange::users(), StoreRange::versions(), StoreRange::revisions(0, u64::MAX)];
        let pairs = ranges.into_iter().flat_map(|range| {
            let mut scan = Scan::new(view, range, Direction::Forward, usize::MAX);
            std::iter::from_fn(move || scan.next_pair().transpose())
        });
        store.replace_all(&mut pairs.chain(cluster.map(crate::format::cluster_label::pair).map(Ok)))?;
        installed = Some(book);
        Ok(())
    };
    of(store)?.read(&dir.join(DIRECTORY), &mut |stored| with_wrapped_view(stored, &mut copy))?;
    installed.ok_or_else(|| Error::backend("Checkpoints::read returned without calling its closure"))
}

pub(super) fn of(store: &dyn KvStore) -> Result<&dyn Checkpoints> {
    store.checkpoints().ok_or_else(|| Error::unsupported("this storage engine has no checkpoints"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_list_of_version_1_stays_readable_and_finds_damage() {
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("local-checkpoint");
        let list = "d-engine checkpoint 1\n4 - a table\n3 ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad own\n";
        fs::write(dir.path().join("snapshot.bin"), list).unwrap();
        fs::create_dir(&files).unwrap();
        assert!(is_in(dir.path()) && verify(dir.path()).is_err());
        for (table, own, total) in [("data", "abc", Some(7)), ("dat", "abc", None), ("data", "abd", None)] {
            fs::write(files.join("a table"), table).and(fs::write(files.join("own"), own)).unwrap();
            assert_eq!(verify(dir.path()).ok().map(|sizes| sizes.total), total);
        }
    }
}
