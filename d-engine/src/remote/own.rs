//! The remote stores and checkpoints that a running node needs.

use std::sync::Weak;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::snapshot::local;
use d_engine_core::{Error, KvStore, Result};

use super::{Remote, directories};

/// Every method blocks.
#[derive(Clone, Default)]
pub(crate) enum OwnStores {
    #[default]
    Unknown,
    Local,
    Remote {
        remote: Box<Remote>,
        dir: OpenDirectory,
        /// The open stores stay in use even if the files that name them are lost.
        open: Vec<String>,
        data: Option<Weak<dyn KvStore>>,
    },
}

impl OwnStores {
    /// Notes the stores that have just been opened in the data directory `dir`.
    pub(crate) fn remote(remote: Remote, dir: OpenDirectory, data: Option<Weak<dyn KvStore>>) -> Result<Self> {
        Ok(Self::Remote { open: remote.opened_in(dir.path())?, remote: Box::new(remote), dir, data })
    }

    /// Returns the stores that are open, or that anything in the data directory names.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only clients ask"))]
    pub(crate) fn needed(&self) -> Result<Vec<String>> {
        match self {
            Self::Unknown => Err(Error::unsupported(
                "its backend does not implement Backend::store_location, or its program opens a store itself",
            )),
            Self::Local => Ok(Vec::new()),
            Self::Remote { remote, dir, open, .. } => {
                let mut names = remote.named_below(dir.path())?;
                dir.check()?;
                names.extend(open.iter().cloned());
                Ok(names.into_iter().collect())
            }
        }
    }

    /// Tells the store which checkpoints are left in the data directory. No checkpoint may be saved meanwhile.
    pub(crate) fn release_checkpoints(&self) {
        let Self::Remote { dir, data: Some(data), .. } = self else { return };
        let data = data.upgrade();
        let Some(checkpoints) = data.as_ref().and_then(|data| data.checkpoints()) else { return };
        let released = directories(dir.path()).and_then(|all| {
            dir.check()?;
            checkpoints.retain(&Vec::from_iter(all.into_iter().filter(|path| path.ends_with(local::DIRECTORY))))
        });
        if let Err(error) = released {
            tracing::warn!(%error, "failed to release old checkpoints; will retry after the next snapshot");
        }
    }
}
