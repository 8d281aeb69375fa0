//! Replacements for parts of `std` that are newer than the minimum Rust version. This module is not part of the public API.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

/// The conditional pops of Rust 1.93. The names differ, because older compilers warn about a collision.
pub trait PopWhen<T> {
    /// Removes the first element if it satisfies `predicate`.
    fn pop_front_when(&mut self, predicate: impl FnOnce(&mut T) -> bool) -> Option<T>;

    /// Removes the last element if it satisfies `predicate`.
    fn pop_back_when(&mut self, predicate: impl FnOnce(&mut T) -> bool) -> Option<T>;
}

impl<T> PopWhen<T> for VecDeque<T> {
    fn pop_front_when(&mut self, predicate: impl FnOnce(&mut T) -> bool) -> Option<T> {
        self.front_mut().is_some_and(predicate).then(|| self.pop_front())?
    }

    fn pop_back_when(&mut self, predicate: impl FnOnce(&mut T) -> bool) -> Option<T> {
        self.back_mut().is_some_and(predicate).then(|| self.pop_back())?
    }
}

/// Appends a dot and `extension` to the path of a file, as Rust 1.91 can.
pub fn with_added_extension(path: &Path, extension: &str) -> PathBuf {
    [path.as_os_str(), extension.as_ref()].join(std::ffi::OsStr::new(".")).into()
}
