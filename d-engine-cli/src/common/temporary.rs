//! Temporary directories. Those left by a killed process are removed by the next command that creates one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// A file that is locked while the process lives; it tells a temporary directory from others with a similar name.
const MARK: &str = ".temporary";

pub(crate) struct Temporary {
    path: PathBuf,
    is_kept: bool,
    _lock: File,
}

impl Temporary {
    /// Makes one; `purpose` is part of its name.
    pub(crate) fn new(purpose: &str) -> io::Result<Self> {
        Self::within(&std::env::temp_dir(), purpose)
    }

    /// Makes one in `parent`.
    pub(crate) fn within(parent: &Path, purpose: &str) -> io::Result<Self> {
        let beginning = format!("d-engine-{purpose}-");
        remove_abandoned(parent, &beginning);
        loop {
            let mut builder = tempfile::Builder::new();
            // Copies of the log lie in it.
            #[cfg(unix)]
            builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
            let directory = builder.prefix(&beginning).tempdir_in(parent)?;
            let path = directory.path().join(MARK);
            let lock = File::create(&path)?;
            // Another command may have removed it before the lock.
            if lock.try_lock().is_ok() && path.exists() {
                return Ok(Self { path: directory.keep(), is_kept: false, _lock: lock });
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves the directory where it is, for good.
    pub(crate) fn keep(mut self) {
        let _ = fs::remove_file(self.path().join(MARK));
        self.is_kept = true;
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_kept {
            // The next command removes what is left.
            let _ = remove(&self.path);
        }
    }
}

/// What cannot be removed stays for the next command.
fn remove_abandoned(temporary: &Path, beginning: &str) {
    for entry in fs::read_dir(temporary).into_iter().flatten().flatten() {
        // Not through a link: it could lead anywhere.
        if entry.file_name().to_string_lossy().starts_with(beginning)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && let Ok(lock) = File::open(entry.path().join(MARK))
            && lock.try_lock().is_ok()
        {
            let _ = remove(&entry.path());
        }
    }
}

/// Removes the mark last, so that the next command recognises what an interruption leaves.
fn remove(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != MARK {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(dir)
}

/// Returns the place for copies of a whole state. /tmp is often held in memory.
pub(crate) fn default_work_dir() -> PathBuf {
    #[cfg(unix)]
    if std::env::var_os("TMPDIR").is_none() && rustix::fs::access("/var/tmp", rustix::fs::Access::WRITE_OK).is_ok() {
        return "/var/tmp".into();
    }
    std::env::temp_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn others_cannot_look_into_it() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = Temporary::new("test").unwrap();
        assert_eq!(fs::metadata(directory.path()).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn only_what_a_killed_process_has_left_is_removed() {
        let all = tempfile::tempdir().unwrap();
        let make = |name: &str, marked: bool| {
            let dir = all.path().join(name);
            fs::create_dir(&dir).unwrap();
            let file = File::create(dir.join(if marked { MARK } else { "LOCK" })).unwrap();
            (dir, file)
        };
        let (left, _) = make("d-engine-copy-1", true);
        let (of_a_user, _) = make("d-engine-copy-2", false);
        let (other, _) = make("x", true);
        let (in_use, lock) = make("d-engine-copy-3", true);
        lock.try_lock().unwrap();
        remove_abandoned(all.path(), "d-engine-copy-");
        assert!(!left.exists());
        assert!(of_a_user.exists() && other.exists() && in_use.exists());
    }
}
