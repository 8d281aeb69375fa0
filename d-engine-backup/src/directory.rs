//! What a `file://` backup needs beyond the object store: private permissions, and the removal of partial uploads. All functions block.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use crate::name::{Kind, Object};

/// Creates a cluster's directory for its owner only. An existing one keeps the permissions of its group.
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
    if let Some(mode) = path.metadata().ok().map(|found| found.permissions().mode()).filter(|mode| mode & 0o007 != 0) {
        let _ = fs::set_permissions(path, Permissions::from_mode(mode & !0o007));
    }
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
