//! What all trials of a run share.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::shim;

pub(super) struct Rig {
    /// The binary under test.
    pub(super) program: PathBuf,
    /// Whether the binary knows `node.identity_file`. The nodes then set it, as those of the Debian package do.
    pub(super) has_identity_file: bool,
    /// Whether the nodes run a continuous backup, which is then checked too.
    pub(super) backs_up: bool,
    /// How long a trial waits for something that must happen.
    pub(super) guard: Duration,
    /// Runs the clients and proxies. Each trial has a thread of its own, which may block.
    pub(super) runtime: Handle,
    pub(super) directory: PathBuf,
}

impl Rig {
    pub(super) fn new(program: &Path, directory: &Path, guard: Duration, backs_up: bool) -> io::Result<Self> {
        // The shim compares paths with those in /proc, which are canonical.
        let (program, directory) = (std::path::absolute(program)?, directory.canonicalize()?);
        shim::check(&program)?;
        let keys = Command::new(&program).args(["config", "reference"]).env_clear().output()?;
        let has_identity_file = String::from_utf8_lossy(&keys.stdout).contains("`identity_file`");
        Ok(Self { program, has_identity_file, backs_up, guard, runtime: Handle::current(), directory })
    }
}

/// The variables that tell a program's backend where its server is. The rest of the environment is not passed on.
pub(super) fn storage_options() -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"D_ENGINE__STORAGE__OPTIONS__"))
}
