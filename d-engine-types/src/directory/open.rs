//! A directory that is held open, so that writes never reach another one that takes its path.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{Error, Result};

/// A directory that is held open. Clones share the file descriptor.
///
/// A path starts to name another directory when a volume is mounted or unmounted there. A store that creates, renames or removes
/// files by path would then destroy data that it never opened. Get such paths from [`locate`](Self::locate).
///
/// On Windows, it is never [open](Self::is_open), because a handle would prevent renaming the directories above it.
#[derive(Debug, Clone)]
pub struct OpenDirectory(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    /// `path` as it was resolved at first, because the process may change its working directory.
    absolute: PathBuf,
    file: Option<File>,
    /// A path that leads through the file descriptor. Only Linux has one.
    pinned: Option<PathBuf>,
    /// Some file systems give a directory a new inode number at each lookup, so their numbers prove nothing.
    is_comparable: bool,
    /// Some file systems do not count links.
    has_links: bool,
}

impl OpenDirectory {
    /// Opens the directory at `path`. If that fails, the result is not [open](Self::is_open), and uses the path as it is.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let absolute = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
        // Once a volume is mounted over the working directory, `absolute` leads elsewhere than a relative `path`. All other code
        // follows `path`, so that is opened, and `check` reports the difference.
        // With the trailing dot, anything but a directory fails to open. A named pipe would block.
        let file = File::open(path.join(".")).ok();
        let leads_here = |path: &Path| file.as_ref().is_some_and(|file| names(path, file).unwrap_or(false));
        let pinned = file.as_ref().and_then(descriptor_path).filter(|pinned| leads_here(pinned));
        let is_comparable = leads_here(&path);
        let has_links = file.as_ref().is_some_and(|file| file.metadata().is_ok_and(|it| !is_unlinked(&it)));
        Self(Arc::new(Inner { path, absolute, file, pinned, is_comparable, has_links }))
    }

    /// Returns whether the directory could be opened.
    pub fn is_open(&self) -> bool {
        self.0.file.is_some()
    }

    /// Returns the open directory, for example to fsync it.
    pub fn file(&self) -> Option<&File> {
        self.0.file.as_ref()
    }

    /// Returns the path at which the directory was opened, for messages.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Returns whether the directory has been deleted.
    pub fn is_deleted(&self) -> bool {
        self.0.has_links && self.file().is_some_and(|file| file.metadata().is_ok_and(|it| is_unlinked(&it)))
    }

    /// Verifies that the path still names this directory. This may block.
    ///
    /// # Errors
    /// Fails if the path names another directory, or nothing. An error of the lookup itself proves neither, and is ignored.
    pub fn check(&self) -> io::Result<()> {
        let Some(file) = self.file().filter(|_| self.0.is_comparable) else { return Ok(()) };
        let what = match names(&self.0.absolute, file) {
            Ok(true) => return Ok(()),
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
            _ if self.is_deleted() => "was deleted while the node was running",
            Ok(false) => {
                "is no longer the directory that the node opened: a volume was mounted or unmounted there, or \
                the directory was replaced"
            }
            Err(_) => {
                "is no longer the directory that the node opened: it was moved, or a volume was mounted or unmounted"
            }
        };
        Err(io::Error::other(format!("{} {what}", self.0.path.display())))
    }

    /// Translates `path`, which is [`path`](Self::path) or is below it, into one that leads into the open directory. The result is
    /// valid only in this process, and only while this value exists.
    ///
    /// On Linux, it leads there whatever happens to the original path. Elsewhere, it is the original path, so use it immediately.
    ///
    /// # Errors
    /// On other systems than Linux, returns the errors of [`check`](Self::check).
    pub fn locate(&self, path: &Path) -> io::Result<PathBuf> {
        let Some(below) = path.strip_prefix(&self.0.path).ok().filter(|_| self.is_open()) else {
            return Ok(path.to_path_buf());
        };
        let root = match &self.0.pinned {
            Some(pinned) => pinned,
            None => self.check().map(|()| &self.0.absolute)?,
        };
        Ok(if below.as_os_str().is_empty() { root.clone() } else { root.join(below) })
    }

    /// Calls `work` with the [located](Self::locate) path of the directory. Its errors name the original path.
    ///
    /// # Errors
    /// Returns the errors of `work` and of `locate`.
    pub fn within<T>(&self, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let root = self.locate(self.path()).map_err(|error| Error::io("using a directory", error))?;
        work(&root).map_err(|error| self.explain(error))
    }

    /// Replaces [located](Self::locate) paths in an error's message with the original ones.
    pub fn explain(&self, error: Error) -> Error {
        let source = |source: io::Error| match source.get_ref().map(ToString::to_string) {
            Some(text) if self.shown(&text) != text => io::Error::new(source.kind(), self.shown(&text)),
            _ => source,
        };
        match error {
            Error::Io { doing, source: cause } => Error::Io { doing: self.shown(&doing), source: source(cause) },
            Error::Shortage { doing, source } => Error::Shortage { doing: self.shown(&doing), source },
            Error::NoSpace { doing } => Error::NoSpace { doing: self.shown(&doing) },
            Error::Corrupt { place, indexes } => Error::Corrupt { place: self.shown(&place), indexes },
            Error::Poisoned { why } => Error::Poisoned { why: self.shown(&why) },
            Error::Locked { path } => Error::Locked { path: self.shown(&path) },
            Error::Unsupported { what } => Error::Unsupported { what: self.shown(&what) },
            Error::Invalid { why } => Error::Invalid { why: self.shown(&why) },
            Error::Backend(cause) if self.shown(&cause.to_string()) != cause.to_string() => {
                Error::backend(self.shown(&cause.to_string()))
            }
            other => other,
        }
    }

    /// Replaces [located](Self::locate) paths in `text` with the original ones.
    pub fn shown(&self, text: &str) -> String {
        let Some(pinned) = self.0.pinned.as_ref().and_then(|pinned| pinned.to_str()) else { return text.to_owned() };
        let mut parts = text.split(pinned);
        let mut shown = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            // A further digit makes it the path of another descriptor.
            match part.starts_with(|next: char| next.is_ascii_digit()) {
                true => shown.push_str(pinned),
                false => shown.push_str(&self.0.path.to_string_lossy()),
            }
            shown.push_str(part);
        }
        shown
    }
}

/// Whether `path` leads to `file`.
#[cfg(unix)]
fn names(path: &Path, file: &File) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt as _;
    let (named, open) = (fs::metadata(path)?, file.metadata()?);
    Ok((named.dev(), named.ino()) == (open.dev(), open.ino()))
}

#[cfg(not(unix))]
fn names(path: &Path, _: &File) -> io::Result<bool> {
    fs::metadata(path).map(|_| true)
}

#[cfg(unix)]
fn is_unlinked(metadata: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) == 0
}

#[cfg(not(unix))]
fn is_unlinked(_: &Metadata) -> bool {
    false
}

#[cfg(target_os = "linux")]
fn descriptor_path(file: &File) -> Option<PathBuf> {
    Some(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)).into())
}

#[cfg(not(target_os = "linux"))]
fn descriptor_path(_: &File) -> Option<PathBuf> {
    None
}
