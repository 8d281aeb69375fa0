//! The storage engines that a node can be started with, by name.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A built-in storage engine, which stores a node's log and data.
///
/// All variants exist in every build. If an engine was not compiled in, [`open`](crate::open()) fails with an error that names the Cargo
/// feature to enable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Engine {
    /// Stores the log and the data in files, and keeps all data in memory as well.
    File,
    /// Keeps everything in memory. A restart loses all data.
    Mem,
    /// Stores the data in RocksDB, so it can be larger than memory, and the log in files.
    Rocksdb,
    /// Stores the log and the data in sled. Experimental: a power failure can lose data.
    Sled,
}

impl Engine {
    /// All engines, including those that were not compiled in.
    pub const ALL: &[Self] = &[Self::File, Self::Mem, Self::Rocksdb, Self::Sled];

    /// Returns the name used in configuration files and flags.
    pub fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Mem => "mem",
            Self::Rocksdb => "rocksdb",
            Self::Sled => "sled",
        }
    }

    /// Returns whether the engine was compiled into this program.
    pub fn is_available(self) -> bool {
        match self {
            Self::File => cfg!(feature = "embedded"),
            Self::Mem => cfg!(feature = "mem"),
            Self::Rocksdb => cfg!(feature = "rocksdb"),
            Self::Sled => cfg!(feature = "sled"),
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Engine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|engine| engine.name().eq_ignore_ascii_case(text.trim()));
        found.copied().ok_or_else(|| format!("must be file, mem, rocksdb or sled, found \"{text}\""))
    }
}
