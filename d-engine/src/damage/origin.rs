//! The file `ORIGIN`, which says whether the state is a copy of another replica's that no check has confirmed yet.
//!
//! A copy inherits any divergence of its source, so their agreement proves nothing. A state that was applied from the log alone has no
//! such file.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Mutex;

use d_engine_core::directory::OpenDirectory;
use d_engine_core::{Membership, Result};
use tokio::sync::watch;

pub(crate) use crate::file_names::ORIGIN;
use crate::util::fs::replace;
use crate::util::sync::lock;

const VERSION: &str = "d-engine origin 1";
const UNKNOWN: u128 = 0;

/// The origin of a node's state, and its file. The default one has no file.
#[derive(Debug, Default)]
pub(crate) struct OriginFile {
    dir: Option<OpenDirectory>,
    origin: watch::Sender<Origin>,
    writing: Mutex<()>,
}

/// The fields `copied_from` and `origin_index` of a [`DigestReport`](d_engine_api::DigestReport).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) copied_from: Option<u128>,
    pub(crate) index: u64,
}

impl OriginFile {
    /// Reads the origin of `dir`. If the file is unreadable, the state counts as a copy of an unknown source. Blocks.
    pub(crate) fn open(dir: &Path) -> Self {
        let path = dir.join(ORIGIN);
        let origin = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Some(Origin::default()),
            text => text.ok().and_then(|text| Origin::decode(&text)),
        };
        let origin = origin.unwrap_or(Origin { copied_from: Some(UNKNOWN), index: 0 });
        Self { dir: Some(OpenDirectory::at(dir)), origin: watch::Sender::new(origin), writing: Mutex::default() }
    }

    pub(crate) fn get(&self) -> Origin {
        *self.origin.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Origin> {
        self.origin.subscribe()
    }

    /// Records, before its installation, a snapshot up to `index` that has `membership` and comes from node `source`. Blocks.
    pub(crate) fn note_copy(&self, source: u64, membership: &Membership, index: u64) -> Result<()> {
        let source = membership.member(source).map_or(UNKNOWN, |member| member.incarnation);
        self.change(|origin| origin.after_copy(source, index))
    }

    /// Records that the check at `index` has confirmed the state. Blocks.
    pub(crate) fn confirm(&self, index: u64) -> Result<()> {
        self.change(|origin| origin.after_confirmation(index))
    }

    fn change(&self, change: impl FnOnce(Origin) -> Origin) -> Result<()> {
        let _writing = lock(&self.writing);
        let next = change(self.get());
        if next != self.get() {
            self.dir.as_ref().map_or(Ok(()), |dir| dir.within(|dir| replace(&dir.join(ORIGIN), &next.encode())))?;
            self.origin.send_replace(next);
        }
        Ok(())
    }
}

impl Origin {
    pub(crate) fn after_copy(self, source: u128, index: u64) -> Self {
        let copy = Self { copied_from: Some(source), index };
        match self.copied_from {
            // If the installation fails, the state is still that of the earlier source.
            Some(_) if self != copy => Self { copied_from: Some(UNKNOWN), index },
            _ => copy,
        }
    }

    pub(crate) fn after_confirmation(self, index: u64) -> Self {
        // An earlier check has measured the state that the copy replaces.
        if self.copied_from.is_some() && index > self.index { Self { copied_from: None, index } } else { self }
    }

    fn encode(self) -> String {
        let kind = self.copied_from.map_or_else(|| "confirmed".to_owned(), |source| format!("copy {source:032x}"));
        format!("{VERSION}\n{kind}\n{}\n", self.index)
    }

    fn decode(text: &str) -> Option<Self> {
        let [VERSION, kind, index] = text.lines().collect::<Vec<_>>()[..] else { return None };
        let copied_from = match kind {
            "confirmed" => None,
            _ => Some(u128::from_str_radix(kind.strip_prefix("copy ")?, 16).ok()?),
        };
        Some(Self { copied_from, index: index.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use d_engine_core::{ClusterSettings, Member, MemberKind};

    use super::*;

    #[test]
    fn a_copy_is_remembered_until_a_later_check_confirms_it() {
        let dir = tempfile::tempdir().unwrap();
        let (open, path) = (|| OriginFile::open(dir.path()), dir.path().join(ORIGIN));
        let members = Membership::new(1, vec![Member::new(2, 0xab, "", MemberKind::Voter)], ClusterSettings::default());
        assert_eq!(open().get(), Origin::default());
        open().note_copy(2, &members, 9).unwrap();
        open().confirm(8).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "d-engine origin 1\ncopy 000000000000000000000000000000ab\n9\n");
        assert_eq!(open().get(), Origin { copied_from: Some(0xab), index: 9 });
        open().confirm(12).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "d-engine origin 1\nconfirmed\n12\n");
        assert_eq!(open().get(), Origin { copied_from: None, index: 12 });
        fs::write(&path, "garbage").unwrap();
        assert_eq!(open().get().copied_from, Some(UNKNOWN));
    }
}
