//! The library that nodes preload (`shim.c`), and the switches that control it on one machine.
//!
//! Unlike a name server or a faulty device, it needs no privileges, and it works with the binary of any version.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

const SOURCE: &str = include_str!("shim.c");
const WORD_LEN: u64 = 8;
/// The name that resolves to the addresses of all members.
pub(crate) const MEMBERS: &str = "members.test";

/// The compiled library. A run may have hundreds of clusters, so it is compiled only once.
static LIBRARY: LazyLock<io::Result<Vec<u8>>> = LazyLock::new(compile);

/// A file that the library maps, so that a change takes effect at once.
pub(crate) struct Switches {
    path: PathBuf,
    file: File,
    library: PathBuf,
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
    /// Milliseconds that each fsync takes, on any disk.
    FsyncDelay,
    /// Milliseconds that each name lookup takes.
    LookupDelay,
    /// Seconds that are added to the wall clock.
    ClockOffset,
    /// The next snapshot hangs just before it is recorded. The library then clears the switch.
    HangBeforeSnapshot,
    /// The same just after it is recorded, and so before the log is purged.
    HangAfterSnapshot,
    /// The machine that [`MEMBERS`] lists first.
    FirstAddress,
}

impl Switches {
    /// Creates the file with all switches off, and a copy of the library next to it.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        file.set_len((Switch::FirstAddress as u64 + 1) * WORD_LEN)?;
        let compiled = LIBRARY.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
        let library = path.with_extension("so");
        fs::write(&library, compiled)?;
        Ok(Self { path, file, library })
    }

    pub(crate) fn set(&self, switch: Switch, value: i64) -> io::Result<()> {
        self.file.write_all_at(&value.to_ne_bytes(), switch as u64 * WORD_LEN)
    }

    /// Sets a delay, which also applies to the calls in progress.
    pub(crate) fn set_delay(&self, switch: Switch, delay: Duration) -> io::Result<()> {
        self.set(switch, i64::try_from(delay.as_millis()).unwrap_or(i64::MAX))
    }

    pub(crate) fn is_on(&self, switch: Switch) -> bool {
        let mut word = [0; WORD_LEN as usize];
        self.file.read_exact_at(&mut word, switch as u64 * WORD_LEN).is_ok() && i64::from_ne_bytes(word) != 0
    }

    /// Subjects `command` to these switches. The disk faults apply to the files in `disk`.
    pub(crate) fn preload(&self, command: &mut Command, disk: &Path) {
        command.env("LD_PRELOAD", &self.library).env("CHAOS_SWITCHES", &self.path).env("CHAOS_DISK", disk.join(""));
    }
}

/// Fails unless `program` loads the library.
pub(crate) fn check(program: &Path) -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let switches = Switches::create(directory.path().join("switches"))?;
    let mut version = Command::new(program);
    switches.preload(version.arg("--version"), directory.path());
    version.output().map_err(|error| io::Error::other(format!("cannot run {}: {error}", program.display())))?;
    if !switches.is_on(Switch::Loaded) {
        return Err(io::Error::other(format!(
            "{} must be dynamically linked against glibc, and TMPDIR must not be mounted with noexec",
            program.display()
        )));
    }
    Ok(())
}

fn compile() -> io::Result<Vec<u8>> {
    let directory = tempfile::tempdir()?;
    let source = directory.path().join("shim.c");
    let library = directory.path().join("shim.so");
    fs::write(&source, SOURCE)?;
    let mut cc = Command::new("cc");
    let compiled = cc.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl").output();
    let compiled = compiled.map_err(|error| io::Error::other(format!("cannot run cc: {error}")))?;
    if !compiled.status.success() {
        return Err(io::Error::other(format!("cc failed: {}", String::from_utf8_lossy(&compiled.stderr))));
    }
    fs::read(library)
}

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use std::process::Stdio;
    use std::time::Instant;

    use super::*;

    const DELAY: Duration = Duration::from_millis(200);

    #[test]
    fn fsyncs_and_lookups_succeed_after_their_delay_or_when_it_is_lifted() {
        let directory = tempfile::tempdir().unwrap();
        let switches = Switches::create(directory.path().join("switches")).unwrap();
        for (switch, script) in [
            (Switch::FsyncDelay, "sync switches"),
            (Switch::FsyncDelay, "sync --data switches"),
            (Switch::LookupDelay, "getent ahosts localhost"),
        ] {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).current_dir(directory.path()).stdout(Stdio::null());
            switches.preload(&mut shell, &directory.path().join("disk"));

            switches.set_delay(switch, DELAY).unwrap();
            let started = Instant::now();
            assert!(shell.status().unwrap().success(), "{script}");
            assert!(started.elapsed() >= DELAY, "{script}");

            switches.set_delay(switch, Duration::MAX).unwrap();
            let mut stalled = shell.spawn().unwrap();
            std::thread::sleep(DELAY);
            let early_exit = stalled.try_wait().unwrap();
            switches.set_delay(switch, Duration::ZERO).unwrap();
            assert!(stalled.wait().unwrap().success(), "{script}");
            assert_eq!(early_exit, None, "{script}");
        }
    }

    #[test]
    fn disk_faults_hit_only_files_on_the_disk_and_only_while_they_are_on() {
        let directory = tempfile::tempdir().unwrap();
        let (root, disk) = (directory.path(), directory.path().join("disk"));
        check(Path::new("cat")).unwrap();
        let switches = Switches::create(root.join("machine")).unwrap();
        fs::create_dir_all(disk.join("data")).unwrap();
        let succeeds = |script: &str| {
            let mut shell = Command::new("sh");
            switches.preload(shell.args(["-c", script]).current_dir(root), &disk);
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
