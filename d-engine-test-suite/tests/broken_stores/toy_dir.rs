//! The directory of a toy store. It is locked while open, and records whether it was ever used.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine_core::{Error, Result};

use crate::fault::{Fault, is};

/// Written last of all files: where it is, every other one must be.
const USED: &str = "used";

pub(crate) struct ToyDir {
    pub(crate) path: PathBuf,
    is_used: bool,
    _lock: Lock,
}

impl ToyDir {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        fs::create_dir_all(path)?;
        let lock = Lock::take(path)?;
        Ok(Self { path: path.to_owned(), is_used: path.join(USED).exists(), _lock: lock })
    }

    /// The path of a file, which is made with `content` if the directory is new.
    pub(crate) fn file(&self, name: &str, content: &[u8]) -> Result<PathBuf> {
        let path = self.path.join(name);
        if path.exists() {
            return Ok(path);
        }
        if self.is_used && !(is(Fault::MissingVoteIsNone) && name == "vote") {
            return Err(Error::corrupt(format!("{}: the file is missing", path.display())));
        }
        if is(Fault::FirstOpenWritesInPlace) {
            let file = File::create(&path)?;
            file.write_all_at(content, 0)?;
            file.sync_all()?;
            File::open(&self.path)?.sync_all()?;
        } else {
            replace(&self.path, name, content)?;
        }
        Ok(path)
    }

    /// All files are there now.
    pub(crate) fn mark_used(&self) -> Result<()> {
        if !self.is_used {
            replace(&self.path, USED, b"used")?;
        }
        Ok(())
    }
}

/// Puts a file in place of another, durably. A failure leaves the old one.
pub(crate) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<File> {
    let temporary = dir.join(format!("{name}.tmp"));
    let syncs_file = !is(Fault::VoteIsNotSynced) || name != "vote";
    let syncs_name = syncs_file && (!is(Fault::NewNameIsNotSynced) || name != "records");
    let written = (|| {
        let is_new = is(Fault::TemporaryFileMustBeNew) && dir.join(USED).exists();
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .create_new(is_new)
            .open(&temporary)?;
        file.write_all_at(bytes, 0)?;
        if syncs_file {
            file.sync_all()?;
        }
        fs::rename(&temporary, dir.join(name))?;
        if syncs_name {
            File::open(dir)?.sync_all()?;
        }
        Ok(file)
    })();
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written
}

/// What keeps others out.
enum Lock {
    /// The system's lock on a file, which goes with the process.
    System(File),
    /// Nobody is kept out.
    None,
    /// A name in the memory of this process.
    InMemory(PathBuf),
    /// A file that is there.
    ByName(PathBuf),
}

static OPEN: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

impl Lock {
    fn take(dir: &Path) -> Result<Self> {
        let locked = || Err(Error::Locked { path: dir.display().to_string() });
        if is(Fault::SecondOpenIsAllowed) {
            return Ok(Self::None);
        }
        if is(Fault::SecondProcessIsAllowed) {
            let is_free = OPEN.lock().unwrap().insert(dir.to_owned());
            return if is_free { Ok(Self::InMemory(dir.to_owned())) } else { locked() };
        }
        if is(Fault::LockOutlivesItsProcess) {
            let path = dir.join("locked");
            return match File::create_new(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => locked(),
                Err(error) => Err(error.into()),
                Ok(_) => Ok(Self::ByName(path)),
            };
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join("lock"))?;
        if file.try_lock().is_ok() { Ok(Self::System(file)) } else { locked() }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        match self {
            Self::InMemory(path) => drop(OPEN.lock().unwrap().remove(path)),
            Self::ByName(path) => drop(fs::remove_file(path)),
            // Closing the file is not enough, because other tests start processes that share the lock between fork and exec.
            Self::System(file) => drop(file.unlock()),
            Self::None => {}
        }
    }
}
