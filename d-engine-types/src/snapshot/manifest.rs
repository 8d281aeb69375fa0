//! The manifest of a snapshot that is a directory. Peers and archives get the manifest, followed by the files in its order.
//!
//! ```text
//! magic "dengtree" | version u8 = 1 | length of the entries u32
//! entry   length u32 and bytes of the path | 0 for a directory, or 1 and the file's length u64
//! ```
//!
//! Numbers are little-endian. Paths are relative, in UTF-8, separated by `/`, and in strictly ascending order. The snapshot's SHA-256
//! covers the manifest, but is known only at the end of a transfer, so the parser trusts nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::{Error, Reader, Result};

const MAGIC: &[u8] = b"dengtree";
const VERSION: u8 = 1;
const SUBJECT: &str = "snapshot manifest";
const ENTRIES_MAX: usize = 1_000_000;
const PATH_LEN_MAX: usize = 1024;
const LEN_MAX: usize = 128 << 20;

/// The files and subdirectories of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The length of each file, or `None` for a directory.
    entries: BTreeMap<String, Option<u64>>,
    entries_len: usize,
    file_bytes: u64,
}

impl Manifest {
    /// The number of bytes that [`announced_len`](Self::announced_len) needs.
    pub const PREFIX_LEN: usize = 13;

    /// Lists `root`. Returns `Invalid` if a receiver would refuse its contents.
    pub fn of_directory(root: &Path) -> Result<Self> {
        let unreadable = |error| Error::refused(format!("listing {}", root.display()), error);
        let mut manifest = Self::default();
        let mut prefixes = vec![String::new()];
        while let Some(prefix) = prefixes.pop() {
            for entry in fs::read_dir(root.join(&prefix)).map_err(unreadable)? {
                let entry = entry.map_err(unreadable)?;
                let found = entry.metadata().map_err(unreadable)?;
                let name = entry.file_name();
                let path = format!("{prefix}{}", name.to_string_lossy());
                let added = if name.to_str().is_none() {
                    Err("its name is not UTF-8")
                } else if found.is_dir() {
                    prefixes.push(format!("{path}/"));
                    manifest.add(&path, None)
                } else if found.is_file() {
                    manifest.add(&path, Some(found.len()))
                } else {
                    Err("it is a symbolic link or a special file")
                };
                added.map_err(|why| Error::invalid(format!("a snapshot cannot contain {path:?}: {why}")))?;
            }
        }
        Ok(manifest)
    }

    /// Returns the length of the encoded manifest that starts with `prefix`.
    pub fn announced_len(prefix: &[u8]) -> Result<usize> {
        let mut reader = Reader::new(prefix, SUBJECT);
        if reader.take(MAGIC.len())? != MAGIC || reader.u8()? != VERSION {
            return Err(malformed("unknown signature or version"));
        }
        match reader.u32()? as usize {
            len @ ..=LEN_MAX => Ok(Self::PREFIX_LEN + len),
            _ => Err(malformed("it is longer than 128 MiB")),
        }
    }

    /// Decodes the output of [`encode`](Self::encode). Returns `Corrupt` for any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        if Self::announced_len(bytes)? != bytes.len() {
            return Err(malformed("its length differs from the one in its header"));
        }
        let mut reader = Reader::new(&bytes[Self::PREFIX_LEN..], SUBJECT);
        let mut manifest = Self::default();
        let mut previous = "";
        while !reader.rest().is_empty() {
            let path = std::str::from_utf8(reader.bytes()?).map_err(|_| malformed("a path is not UTF-8"))?;
            let len = match reader.u8()? {
                0 => None,
                1 => Some(reader.u64()?),
                _ => return Err(malformed("an entry is neither a file nor a directory")),
            };
            if path <= previous {
                return Err(malformed("a path is empty, repeated or out of order"));
            }
            manifest.add(path, len).map_err(malformed)?;
            previous = path;
        }
        Ok(manifest)
    }

    /// Encodes the manifest.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = [MAGIC, &[VERSION], &(self.entries_len as u32).to_le_bytes()].concat();
        for (path, len) in &self.entries {
            out.extend((path.len() as u32).to_le_bytes());
            out.extend(path.as_bytes());
            out.push(u8::from(len.is_some()));
            out.extend(len.iter().flat_map(|len| len.to_le_bytes()));
        }
        out
    }

    /// The length of the manifest and all files.
    pub fn sequence_len(&self) -> u64 {
        self.file_bytes + (Self::PREFIX_LEN + self.entries_len) as u64
    }

    /// The path and the length of each file, in the order in which they are sent.
    pub fn files(&self) -> impl Iterator<Item = (&str, u64)> {
        self.entries.iter().filter_map(|(path, len)| Some((path.as_str(), (*len)?)))
    }

    /// The subdirectories, each after its parent.
    pub fn directories(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().filter(|(_, len)| len.is_none()).map(|(path, _)| path.as_str())
    }

    fn add(&mut self, path: &str, len: Option<u64>) -> Result<(), &'static str> {
        if path.len() > PATH_LEN_MAX {
            return Err("a path is longer than 1,024 bytes");
        }
        let is_reserved = |c: char| c.is_control() || c == '\\' || cfg!(windows) && c == ':';
        if path.contains(is_reserved) || path.split('/').any(|part| part.trim_end_matches(['.', ' ']).is_empty()) {
            return Err("a path must be relative, without `.`, `..`, backslashes or control characters");
        }
        if path.rsplit_once('/').is_some_and(|(parent, _)| self.entries.get(parent) != Some(&None)) {
            return Err("the parent of a path is not a directory");
        }
        self.entries_len += 5 + path.len() + len.map_or(0, |_| 8);
        self.file_bytes = self.file_bytes.saturating_add(len.unwrap_or(0));
        if self.entries.len() == ENTRIES_MAX || self.entries_len > LEN_MAX || self.file_bytes > 1 << 60 {
            return Err("the limit is 1,000,000 files and directories, 128 MiB of paths and 1 EiB of data");
        }
        self.entries.insert(path.to_owned(), len);
        Ok(())
    }
}

fn malformed(why: &str) -> Error {
    Error::corrupt(format!("{SUBJECT}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"dengtree\x01\x18\0\0\0\x02\0\0\0db\0\x04\0\0\0db/a\x01\x03\0\0\0\0\0\0\0";

    fn with_files(files: &[(&str, u64)]) -> Result<Manifest> {
        let encode = |(path, len): &(&str, u64)| {
            [&(path.len() as u32).to_le_bytes(), path.as_bytes(), &[1], &len.to_le_bytes()].concat()
        };
        let entries: Vec<u8> = files.iter().flat_map(encode).collect();
        Manifest::decode(&[&GOLDEN[..9], &(entries.len() as u32).to_le_bytes(), &entries].concat())
    }

    #[test]
    fn version_1_stays_readable() {
        let manifest = Manifest::decode(GOLDEN).unwrap();
        assert!(manifest.directories().eq(["db"]) && manifest.files().eq([("db/a", 3)]));
        assert_eq!(manifest.sequence_len(), GOLDEN.len() as u64 + 3);
        assert_eq!(manifest.encode(), GOLDEN);
        assert!((0..GOLDEN.len()).all(|len| Manifest::decode(&GOLDEN[..len]).is_err()));
    }

    #[test]
    fn paths_that_escape_or_collide_and_sizes_beyond_the_limits_are_refused() {
        with_files(&[(".a", 0), ("b c", 1), ("ü", 2)]).unwrap();
        for path in ["", "/a", "..", "../a", ".", "a/", "a/b", "..\\a", "a\nb", &"a".repeat(1025)] {
            assert!(with_files(&[(path, 1)]).is_err(), "{path}");
        }
        for second in [("b", 1), ("a", 1), ("b/c", 1), ("c", u64::MAX)] {
            assert!(with_files(&[("b", 1), second]).is_err(), "{second:?}");
        }
        assert!(Manifest::announced_len(b"dengtree\x01\xff\xff\xff\xff").is_err());
    }
}
