//! The library that nodes preload (`shim.c`), and the switches that control it on one machine.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = include_str!("shim.c");
const WORD_LEN: u64 = 8;
/// The name that resolves to the addresses of all members.
pub(crate) const MEMBERS: &str = "members.test";

/// A file that the library maps, so that a change takes effect at once.
pub(crate) struct Switches {
    path: PathBuf,
    file: File,
}

#[derive(Clone, Copy)]
pub(crate) enum Switch {
    /// Set by the library.
    Loaded,
    /// Reads fail with `EIO`.
    ReadErrors,
    /// Writes fail with `EROFS`.
    ReadOnly,
    /// Writes and fsyncs fail with `EDQUOT`, although the file system reports free space.
    OverQuota,
    /// Writes and fsyncs block.
    Stalled,
    /// Reads, writes and fsyncs of the key-value data block, while the log keeps working.
    StalledData,
    /// Writes and fsyncs of the key-value data fail with `ENOMEM`, while the log keeps working.
    DataErrors,
    /// Seconds that are added to the wall clock.
    ClockOffset,
    /// The machine that [`MEMBERS`] lists first.
    FirstAddress,
}

impl Switches {
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        file.set_len((Switch::FirstAddress as u64 + 1) * WORD_LEN)?;
        Ok(Self { path, file })
    }

    pub(crate) fn set(&self, switch: Switch, value: i64) -> io::Result<()> {
        self.file.write_all_at(&value.to_ne_bytes(), switch as u64 * WORD_LEN)
    }

    pub(crate) fn is_on(&self, switch: Switch) -> bool {
        let mut word = [0; WORD_LEN as usize];
        self.file.read_exact_at(&mut word, switch as u64 * WORD_LEN).is_ok() && i64::from_ne_bytes(word) != 0
    }

    /// Subjects `command` to these switches. The disk faults apply to the files in `disk`.
    pub(crate) fn preload(&self, command: &mut Command, library: &Path, disk: &Path) {
        command.env("LD_PRELOAD", library).env("CHAOS_SWITCHES", &self.path).env("CHAOS_DISK", disk.join(""));
    }
}

/// Compiles the library into `directory`, and checks that `program` loads it.
pub(crate) fn build(directory: &Path, program: &Path) -> io::Result<PathBuf> {
    let (source, library) = (directory.join("shim.c"), directory.join("shim.so"));
    fs::write(&source, SOURCE)?;
    let mut cc = Command::new("cc");
    let compiled = cc.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl").output();
    let compiled = compiled.map_err(|error| io::Error::other(format!("cannot run cc: {error}")))?;
    if !compiled.status.success() {
        return Err(io::Error::other(format!("cc failed: {}", String::from_utf8_lossy(&compiled.stderr))));
    }
    let (switches, mut version) = (Switches::create(directory.join("switches"))?, Command::new(program));
    switches.preload(version.arg("--version"), &library, directory);
    version.output().map_err(|error| io::Error::other(format!("cannot run {}: {error}", program.display())))?;
    if !switches.is_on(Switch::Loaded) {
        return Err(io::Error::other(format!("{} must be dynamically linked against glibc", program.display())));
    }
    Ok(library)
}

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn disk_faults_hit_only_files_on_the_disk_and_only_while_they_are_on() {
        let directory = tempfile::tempdir().unwrap();
        let (root, disk) = (directory.path(), directory.path().join("disk"));
        let library = build(root, Path::new("cat")).unwrap();
        let switches = Switches::create(root.join("machine")).unwrap();
        fs::create_dir_all(disk.join("data")).unwrap();
        let succeeds = |script: &str| {
            let mut shell = Command::new("sh");
            switches.preload(shell.args(["-c", script]).current_dir(root), &library, &disk);
            shell.output().unwrap().status.success()
        };
        let scripts = ["echo 1 >>disk/a", "echo 1 >>b", "read line <disk/a", "read line <b"];
        assert_eq!(scripts.map(succeeds), [true; 4]);
        switches.set(Switch::ReadErrors, 1).unwrap();
        assert_eq!(scripts.map(succeeds), [true, true, false, true]);
        switches.set(Switch::ReadErrors, 0).unwrap();
        switches.set(Switch::ReadOnly, 1).unwrap();
        assert_eq!(["rm b", "unlink \"$PWD/disk/a\"", scripts[2]].map(succeeds), [true, false, true]);
        assert_eq!(["mkdir /proc/self/fd/7/c 7<.", "mkdir /proc/self/fd/7/c 7<disk/data"].map(succeeds), [true, false]);
    }
}
