//! File ownership on Unix.

use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use super::Owner;
use crate::common::input::quoted;

const ROOT: u32 = 0;

/// Returns the owner of the data or log directory `dir`, if files that this process creates there would lock that user out.
pub(crate) fn other_owner(dir: &Path) -> Option<Owner> {
    let dir = std::path::absolute(dir).ok()?;
    let existing = dir.ancestors().find(|dir| dir.is_dir())?;
    let mut evidence = files_of_node(&dir);
    if evidence.is_empty() {
        // A directory that anyone can write to is meant for no user in particular.
        let metadata = existing.metadata().ok().filter(|metadata| metadata.mode() & 0o002 == 0)?;
        evidence.push((existing.to_owned(), metadata));
    }
    let caller = rustix::process::geteuid().as_raw();
    // A container's user can change, and then reaches the older files through its group.
    if caller != ROOT && evidence.iter().any(|(_, file)| file.uid() == caller) {
        return None;
    }
    let (path, file) = evidence.into_iter().find(|(_, file)| file.uid() != ROOT)?;
    match tempfile::tempfile_in(existing).and_then(|probe| probe.metadata()) {
        // Some network and shared file systems give all files the same owner.
        Ok(probe) if probe.uid() == file.uid() => None,
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => None,
        _ => Some(describe(path, &file, caller)),
    }
}

/// Lists files that a node has created. The directories prove less, because a volume may belong to anyone.
fn files_of_node(dir: &Path) -> Vec<(PathBuf, Metadata)> {
    let stores = ["log", "kv", "snapshots"].into_iter().filter_map(|store| fs::read_dir(dir.join(store)).ok());
    let stored = stores.flatten().flatten().map(|entry| entry.path()).filter(|path| !path.ends_with("lost+found"));
    let paths = ["ENGINE", "PROGRESS", "log_state"].into_iter().map(|name| dir.join(name)).chain(stored);
    paths.filter_map(|path| path.metadata().ok().map(|metadata| (path, metadata))).collect()
}

fn describe(path: PathBuf, file: &Metadata, caller: u32) -> Owner {
    let uid = file.uid().to_string();
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = users.lines().find(|line| line.split(':').nth(2) == Some(uid.as_str()));
    let name = entry.and_then(|line| line.split(':').next());
    let sudo = if caller == ROOT { "" } else { "sudo " };
    let run_as = match name {
        _ if !cfg!(target_os = "linux") => format!("sudo -u '#{uid}'"),
        Some(name) => format!("{sudo}runuser -u {} --", quoted(name)),
        None => format!("{sudo}setpriv --reuid {uid} --regid {} --clear-groups", file.gid()),
    };
    Owner { user: name.map_or(uid, str::to_owned), path, run_as }
}

/// Gives a new file the owner, group and mode of the one that it replaces, as far as this process may.
pub(crate) fn inherit(file: &File, old: &Metadata) {
    // Only root can keep another owner. The permissions of one group must not pass to another.
    let owned = fchown(file, Some(old.uid()), Some(old.gid()));
    let has_group = owned.or_else(|_| fchown(file, None, Some(old.gid()))).is_ok();
    let mode = old.mode() & if has_group { 0o777 } else { 0o707 };
    // Some file systems have no modes. After any other failure, the file keeps the mode that it was created with.
    let _ = file.set_permissions(PermissionsExt::from_mode(mode));
}
