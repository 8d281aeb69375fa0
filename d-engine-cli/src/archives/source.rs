//! Opens the file that a restore reads: an archive or an etcd snapshot, from a path or a pipe.

use std::fs::File;
use std::io::{Read, Seek as _};
use std::path::Path;

use d_engine::Error;
use d_engine::archive::Archive;

use super::unusable;
use crate::common::failure::Failure;

const OTHER_DIR: &str = "d-engine snapshot restore FILE --dir WRITABLE_DIR …";

pub(super) struct Source {
    pub(super) archive: Archive,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    Archive,
    /// An etcd snapshot has no users, even if its store had access control on.
    Etcd {
        is_protected: bool,
    },
}

/// Opens and verifies `path`, which is to be restored into `dir`.
pub(super) fn open(path: &Path, dir: &Path) -> Result<Source, Failure> {
    let failed = |error| unusable(&Error::io(format!("opening the archive {}", path.display()), error));
    let (name, file) = if path == Path::new("-") {
        let name = Path::new("standard input");
        (name, copied(&mut std::io::stdin().lock(), name, dir)?)
    } else {
        let mut file = File::open(path).map_err(failed)?;
        let is_pipe = file.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
        (path, if is_pipe { copied(&mut file, path, dir)? } else { file })
    };
    let mut signature = [0; 4];
    let is_foreign = (&file).read_exact(&mut signature).is_ok() && signature != *b"deng";
    if is_foreign {
        let (archive, is_protected) = of_etcd(name, file, dir)?;
        return Ok(Source { archive, kind: Kind::Etcd { is_protected } });
    }
    Ok(Source { archive: Archive::of_file(name, file).map_err(|error| unusable(&error))?, kind: Kind::Archive })
}

/// Returns the snapshot as an archive, and whether it is protected.
#[cfg(feature = "etcd")]
fn of_etcd(name: &Path, file: File, dir: &Path) -> Result<(Archive, bool), Failure> {
    use d_engine_etcd::snapshot_file::{ReadError, Reader};

    use crate::common::output::print_error;

    let shown = name.display();
    let reader = Reader::open(file).map_err(|error| {
        Failure::new(match error {
            ReadError::Foreign { why } => format!("{shown} is not a d-engine archive or an etcd snapshot: {why}"),
            error => format!("cannot restore the etcd snapshot {shown}: {error}"),
        })
        .next("d-engine snapshot restore ANOTHER_FILE …")
    })?;
    if !reader.has_hash() {
        print_error(format_args!(
            "warning: {shown} has no checksum, so damage to its values cannot be detected. A copy of member/snap/db \
             may also lack the latest writes; prefer a file from `etcdctl snapshot save`"
        ));
    }
    let is_protected = reader.is_protected();
    let archive = reader.into_archive(name, scratch(dir)?).map_err(|error| unusable(&error))?;
    Ok((archive, is_protected))
}

#[cfg(not(feature = "etcd"))]
fn of_etcd(name: &Path, _: File, _: &Path) -> Result<(Archive, bool), Failure> {
    let why =
        "is not a d-engine archive, and this program was built without the feature `etcd`, which reads etcd snapshots";
    Err(Failure::new(format!("{} {why}", name.display())).next("d-engine snapshot --help"))
}

fn copied(input: &mut impl Read, name: &Path, dir: &Path) -> Result<File, Failure> {
    let mut file = scratch(dir)?;
    let copied = std::io::copy(input, &mut file).and_then(|_| file.rewind());
    let failed = |error| Failure::new(format!("cannot copy {} to a temporary file: {error}", name.display()));
    copied.map_err(|error| failed(error).next(OTHER_DIR))?;
    Ok(file)
}

/// Creates a file without a name on the file system of `dir`, which may be the only writable one in a container.
fn scratch(dir: &Path) -> Result<File, Failure> {
    let existing = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let failed = |error| Failure::new(format!("cannot create a temporary file in {}: {error}", existing.display()));
    tempfile::tempfile_in(existing).map_err(|error| failed(error).next(OTHER_DIR))
}
