//! Lets a builder open its store in a directory of the suite's choice.
//!
//! A builder that implements `at` does this itself. One that does not, like those in the guides, creates a temporary
//! directory and opens its store there. In a process that the suite has started, that is the only such directory, so it
//! can be replaced by a link to another process's data, or to a copy of it.

use std::fs;
use std::io::ErrorKind;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use d_engine_core::Error;

/// The temporary directory of this process's builder, if the suite has started the process.
static LINK: OnceLock<Option<PathBuf>> = OnceLock::new();

/// Finds the directory that the builder has made. To be called once the builder exists and before anything else makes one.
pub(crate) fn find(temporary: &Path) {
    let found = fs::read_dir(temporary).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> = found.filter(|path| path.is_dir()).collect();
    // On Windows, creating a link requires a privilege that users usually lack.
    LINK.get_or_init(|| found.pop().filter(|_| cfg!(unix) && found.is_empty()));
}

/// The temporary directory of this process's builder, which may be a link.
pub(crate) fn link() -> Option<&'static Path> {
    LINK.get()?.as_deref()
}

/// A builder and the directory in which it opens its store.
pub(crate) enum BuilderIn<'b, B> {
    /// The one that it chose itself.
    OwnDirectory(&'b B),
    /// The one that was given to its `at`.
    Directory(B),
    /// `to`, by a link in place of its temporary directory.
    LinkedDirectory { builder: &'b B, link: &'static Path, to: PathBuf },
}

impl<'b, B> BuilderIn<'b, B> {
    /// The same for `dir`; `made` is the builder that `at` gave for it, if it gave one.
    pub(crate) fn at(&self, dir: &Path, made: Option<B>) -> Option<Self> {
        if let Some(made) = made {
            return Some(Self::Directory(made));
        }
        let builder = match self {
            Self::OwnDirectory(builder) | Self::LinkedDirectory { builder, .. } => *builder,
            Self::Directory(_) => return None,
        };
        let link = link()?;
        Some(Self::LinkedDirectory { builder, link, to: dir.to_owned() })
    }

    /// From now on the builder opens its store here.
    pub(crate) fn enter(&self) -> Result<(), Error> {
        match self {
            Self::OwnDirectory(_) | Self::Directory(_) => Ok(()),
            Self::LinkedDirectory { link, to, .. } => {
                point(link, to).map_err(|error| Error::io("redirecting the builder's temporary directory", error))
            }
        }
    }
}

impl<B> Deref for BuilderIn<'_, B> {
    type Target = B;

    fn deref(&self) -> &B {
        match self {
            Self::OwnDirectory(builder) | Self::LinkedDirectory { builder, .. } => builder,
            Self::Directory(builder) => builder,
        }
    }
}

/// Replaces `link`, a directory or another link, by a link to `to`.
fn point(link: &Path, to: &Path) -> std::io::Result<()> {
    if fs::read_link(link).is_ok_and(|old| old == to) {
        return Ok(());
    }
    // Of a link, this removes the link alone.
    match fs::remove_dir_all(link) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    super::os::symlink_dir(to, link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_moves_and_leaves_what_it_pointed_to() {
        let dir = tempfile::tempdir().unwrap();
        let (link, one, other) = (dir.path().join("link"), dir.path().join("one"), dir.path().join("other"));
        for made in [&link, &one, &other] {
            fs::create_dir(made).unwrap();
        }
        point(&link, &one).unwrap();
        fs::write(link.join("file"), "content").unwrap();
        point(&link, &other).unwrap();
        assert!(!link.join("file").exists());
        assert_eq!(fs::read_to_string(one.join("file")).unwrap(), "content");
    }
}
