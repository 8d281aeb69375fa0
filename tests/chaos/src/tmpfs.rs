//! A disk that can be filled: a tmpfs in a private mount namespace. Nodes reserve and measure space with raw system calls, which a
//! preloaded library does not see.

use std::env;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

/// Set once this program runs in its own mount namespace.
const INSIDE: &str = "ACCIDENTS_MOUNT_NAMESPACE";
const UNSHARE: [&str; 3] = ["--user", "--map-root-user", "--mount"];
const SIZE: u64 = 1 << 30;
/// A full disk has room for a small file, but not for a log segment or a snapshot.
const FREE_WHEN_FULL: u64 = 16 << 10;

/// Unmounted when dropped.
pub(crate) struct Tmpfs(PathBuf);

impl Tmpfs {
    pub(crate) fn mount(path: PathBuf) -> io::Result<Self> {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={SIZE}"), "disk"]).arg(&path))?;
        Ok(Self(path))
    }

    pub(crate) fn used_bytes(&self) -> io::Result<u64> {
        let space = rustix::fs::statvfs(&self.0)?;
        Ok((space.f_blocks - space.f_bfree) * space.f_frsize)
    }

    pub(crate) fn shrink(&self) -> io::Result<()> {
        let shrink = || self.resize(self.used_bytes()? + FREE_WHEN_FULL);
        // The kernel refuses if the node has written more in between.
        (0..20).fold(shrink(), |shrunk, _| shrunk.or_else(|_| shrink()))
    }

    pub(crate) fn grow(&self) -> io::Result<()> {
        self.resize(SIZE)
    }

    pub(crate) fn resize(&self, bytes: u64) -> io::Result<()> {
        // A user namespace rejects the owner options that `mount` would otherwise pass again.
        let options = ["--options-mode", "ignore", "-o", &format!("remount,size={bytes}")];
        run(Command::new("mount").args(options).arg(&self.0))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // If this fails, the mount ends with the namespace.
        let _ = run(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

/// Restarts this program in a mount namespace of its own, which requires no privileges. Succeeds if it is already in one.
pub(crate) fn enter_namespace() -> io::Result<()> {
    if env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    run(Command::new("unshare").args(UNSHARE).args(["mount", "-t", "tmpfs", "disk"]).arg(env::temp_dir()))?;
    Err(Command::new("unshare")
        .args(UNSHARE)
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(INSIDE, "1")
        .exec())
}

fn run(command: &mut Command) -> io::Result<()> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| io::Error::other(format!("cannot run {name}: {error}")))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("{name} failed: {}", String::from_utf8_lossy(&output.stderr).trim()))),
    }
}
