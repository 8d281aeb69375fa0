//! Private file systems that can lose power or fill up. They require root, and are removed on drop.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use d_engine_core::Error;
use tempfile::TempDir;

use crate::crash::os::{is_root, shut_down};
use crate::model::is_quick;
use crate::reopen::counted;

const IMAGE_BYTES: u64 = 256 << 20;

/// An ext4 file system on a file-backed loop device, for simulating power loss. After a cut, it loses all unsynced data and can
/// be mounted again.
pub struct Ext4 {
    mounted: Option<Mounted>,
    image: PathBuf,
    place: PathBuf,
    scratch: TempDir,
}

impl Ext4 {
    /// Creates and mounts a 256 MiB file system.
    ///
    /// # Errors
    /// Returns a description of the failure. This requires root, `mkfs.ext4` and loop devices.
    pub fn make() -> Result<Self, String> {
        Self::of_size(IMAGE_BYTES)
    }

    /// Leaves room for several copies of the largest write, unless the laws skip it.
    pub(crate) fn for_laws() -> Result<Self, String> {
        Self::of_size(if is_quick() { IMAGE_BYTES } else { 4 * IMAGE_BYTES })
    }

    fn of_size(bytes: u64) -> Result<Self, String> {
        be_root()?;
        let scratch = TempDir::new().map_err(|error| error.to_string())?;
        let image = scratch.path().join("image");
        File::create(&image).and_then(|file| file.set_len(bytes)).map_err(|error| error.to_string())?;
        command("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), image.as_ref()])?;
        let place = scratch.path().join("mounted/place");
        let mut disk = Self { mounted: None, image, place, scratch };
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&mut self) -> Result<(), String> {
        let dir = self.scratch.path().join("mounted");
        let mounted = Mounted::new(&dir, &["-o".as_ref(), "loop".as_ref(), self.image.as_ref(), dir.as_ref()])?;
        self.mounted = Some(mounted);
        Ok(())
    }

    /// Moves the image to a new inode. Another mount namespace may still hold the file system that was shut down, and `mount` would
    /// reuse it together with its loop device.
    fn renew_image(&self) -> Result<(), String> {
        let copy = self.image.with_extension("copy");
        command("cp", &[self.image.as_ref(), copy.as_ref()])?;
        std::fs::rename(copy, &self.image).map_err(|error| error.to_string())
    }

    /// Returns a directory on the file system, which is initially empty.
    pub fn dir(&self) -> &Path {
        &self.place
    }

    /// Simulates a power cut. Data that is not yet durable is lost, and every later write fails.
    ///
    /// # Errors
    /// Returns `Io` if the kernel cannot shut the file system down.
    pub fn cut(&self) -> Result<(), Error> {
        let doing = "shutting down the file system";
        let dir = File::open(self.scratch.path().join("mounted")).map_err(|error| Error::io(doing, error))?;
        shut_down(&dir).map_err(|error| Error::io(doing, error))
    }

    /// Remounts the file system, as after a reboot. No file on it may be open.
    ///
    /// # Errors
    /// Returns `Backend` if mounting fails.
    pub fn remount(&mut self) -> Result<(), Error> {
        self.mounted = None;
        self.renew_image()
            .and_then(|()| self.mount())
            .map_err(|what| Error::backend(format!("failed to mount the disk image after a power cut: {what}")))
    }
}

/// The file system of a [`LoopDisk`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileSystem {
    /// ext4, which overwrites data in place.
    Ext4,
    /// XFS, which needs free space to overwrite data that a file shares with a copy.
    Xfs,
    /// Btrfs, which needs free space for every overwrite.
    Btrfs,
}

/// A 320 MiB file system on a file-backed loop device, for full-disk tests.
#[derive(Debug)]
pub struct LoopDisk {
    // Unmounted before its image is removed.
    _mounted: Mounted,
    place: PathBuf,
    _scratch: TempDir,
}

impl LoopDisk {
    /// Creates and mounts a file system of the given kind.
    ///
    /// # Errors
    /// Returns a description of the failure. This requires root, loop devices and the file system's `mkfs` program.
    pub fn make(kind: FileSystem) -> Result<Self, String> {
        be_root()?;
        let scratch = TempDir::new().map_err(|error| error.to_string())?;
        let (image, dir) = (scratch.path().join("image"), scratch.path().join("mounted"));
        File::create(&image).and_then(|file| file.set_len(320 << 20)).map_err(|error| error.to_string())?;
        match kind {
            FileSystem::Ext4 => command("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), image.as_ref()])?,
            FileSystem::Xfs => command("mkfs.xfs", &["-q".as_ref(), image.as_ref()])?,
            FileSystem::Btrfs => command("mkfs.btrfs", &["-q".as_ref(), image.as_ref()])?,
        }
        let mounted = Mounted::new(&dir, &["-o".as_ref(), "loop".as_ref(), image.as_ref(), dir.as_ref()])?;
        Ok(Self { _mounted: mounted, place: dir.join("place"), _scratch: scratch })
    }

    /// Returns a directory on the file system, which is initially empty.
    pub fn dir(&self) -> &Path {
        &self.place
    }
}

/// A file system in memory of a fixed size.
pub(crate) struct Tmpfs {
    // Unmounted before its directory is removed.
    _mounted: Mounted,
    place: PathBuf,
    _scratch: TempDir,
}

impl Tmpfs {
    pub(crate) fn make(bytes: u64) -> Result<Self, String> {
        be_root()?;
        let scratch = TempDir::new().map_err(|error| error.to_string())?;
        let dir = scratch.path().join("mounted");
        let size = format!("size={bytes}");
        let line = ["-t".as_ref(), "tmpfs".as_ref(), "-o".as_ref(), size.as_ref(), "tmpfs".as_ref(), dir.as_ref()];
        Ok(Self { _mounted: Mounted::new(&dir, &line)?, place: dir.join("place"), _scratch: scratch })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.place
    }
}

/// A mount point, unmounted when dropped.
#[derive(Debug)]
struct Mounted {
    dir: PathBuf,
}

impl Mounted {
    fn new(dir: &Path, line: &[&std::ffi::OsStr]) -> Result<Self, String> {
        std::fs::create_dir_all(dir).map_err(|error| error.to_string())?;
        command("mount", line)?;
        let mounted = Self { dir: dir.to_owned() };
        std::fs::create_dir_all(dir.join("place")).map_err(|error| error.to_string())?;
        Ok(mounted)
    }
}

impl std::fmt::Debug for Ext4 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Ext4({})", self.place.display())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        for _ in 0..50 {
            if command("umount", &[self.dir.as_ref()]).is_ok() {
                return;
            }
            // A process that was killed may still be going.
            std::thread::sleep(Duration::from_millis(20));
        }
        // Out of sight at least, and gone with its last open file.
        let _ = command("umount", &["-l".as_ref(), self.dir.as_ref()]);
    }
}

fn be_root() -> Result<(), String> {
    if is_root() {
        return Ok(());
    }
    Err("mounting a file system requires root privileges".into())
}

fn command(name: &str, line: &[&std::ffi::OsStr]) -> Result<(), String> {
    let mut command = Command::new(name);
    command.args(line).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let output = counted(|| command.spawn()).and_then(std::process::Child::wait_with_output);
    let output = output.map_err(|error| format!("{name}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{name} failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_recovers_from_a_cut_while_another_mount_keeps_its_file_system_alive() {
        let mut disk = match Ext4::make() {
            Ok(disk) => disk,
            Err(why) => return crate::suite::law::say(&format!("NOT CHECKED: {why}")),
        };
        let (file, other) = (disk.dir().join("file"), TempDir::new().unwrap());
        let _alive =
            Mounted::new(other.path(), &["--bind".as_ref(), disk.dir().as_ref(), other.path().as_ref()]).unwrap();
        std::fs::write(&file, "flushed").unwrap();
        File::open(&file).unwrap().sync_all().unwrap();
        disk.cut().unwrap();
        disk.remount().unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "flushed");
        std::fs::write(&file, "writable").unwrap();
    }
}
