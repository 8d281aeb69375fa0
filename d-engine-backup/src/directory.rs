//! What a `file://` backup needs beyond the object store: private permissions, and the removal of partial uploads. All functions block.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use d_engine::storage::directory::make_private;

use crate::name::{Kind, Object};

/// Creates a cluster's directory for its owner only, which protects the files that the object store creates in it.
pub(crate) fn create_private(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    for parent in missing.iter().filter_map(|dir| dir.parent()) {
        fs::File::open(parent)?.sync_all()?;
    }
    close_to_others(dir);
    Ok(())
}

/// Some network file systems have no permissions, which must not stop the backup.
pub(crate) fn close_to_others(path: &Path) {
    let _ = make_private(path);
}

/// Removes the files named `OBJECT#NUMBER`, in which uploads are staged.
pub(crate) fn remove_partial_uploads(root: &Path, cluster: u128, kind: Kind) {
    let directory = kind.directory(cluster);
    for entry in fs::read_dir(root.join(directory.as_ref())).into_iter().flatten().flatten() {
        if let Some((name, number)) = entry.file_name().to_str().and_then(|name| name.split_once('#'))
            && number.parse::<u64>().is_ok()
            && Object::parse(&format!("{directory}/{name}").into()).is_some()
            && let Err(error) = fs::remove_file(entry.path())
        {
            tracing::warn!("cannot remove the partial upload {}: {error}", entry.path().display());
        }
    }
}
