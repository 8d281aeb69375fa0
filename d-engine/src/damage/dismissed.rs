//! The file `REPAIR_DISMISSED`: the latest marker that a start has dropped without a repair.
//!
//! A scrub cannot find every kind of damage, such as a record that has a valid checksum but cannot be decoded. If the same kind of
//! damage is reported again soon after its dismissal, it is therefore repaired.

use std::fs;
use std::mem::discriminant;
use std::path::Path;

use d_engine_core::Result;

use super::{Damage, Marker, REPAIR, Stage};
use crate::file_names::DISMISSED;
use crate::util::fs::{io_error, replace, sync_dir};

const REMEMBERED_S: u64 = 24 * 3600;

impl Damage {
    /// Whether intact files disprove this damage. They say nothing about lost entries or a diverged state.
    pub(crate) fn may_pass(self) -> bool {
        matches!(self, Self::Log { .. } | Self::State | Self::Unwritable)
    }
}

impl Marker {
    /// Drops the marker of `dir`, and remembers it. This needs no disk space.
    pub(crate) fn dismiss(dir: &Path) -> Result<()> {
        let path = dir.join(REPAIR);
        fs::rename(&path, dir.join(DISMISSED)).map_err(io_error("renaming", &path))?;
        sync_dir(dir)
    }

    /// Remembers damage that has not been confirmed yet.
    pub(crate) fn remember(&self, dir: &Path) -> Result<()> {
        replace(&dir.join(DISMISSED), &self.encode())
    }

    /// Whether the same kind of damage was dismissed recently.
    pub(crate) fn recurs(&self, dir: &Path) -> bool {
        let earlier = fs::read_to_string(dir.join(DISMISSED)).ok().and_then(|text| Self::decode(&text));
        earlier.is_some_and(|earlier| match (earlier.stage, self.stage) {
            (Stage::Found(then), Stage::Found(now)) => {
                discriminant(&then) == discriminant(&now) && earlier.at_s.abs_diff(self.at_s) < REMEMBERED_S
            }
            _ => false,
        })
    }
}
