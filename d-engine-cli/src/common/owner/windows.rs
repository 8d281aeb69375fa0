//! File ownership on Windows, where a new file inherits the permissions of its directory.

use std::fs::{File, Metadata};
use std::path::Path;

use super::Owner;

pub(crate) fn other_owner(_: &Path) -> Option<Owner> {
    None
}

pub(crate) fn inherit(_: &File, _: &Metadata) {}
