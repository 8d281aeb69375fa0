//! Looks for the data of another backend or program in a directory in which a node is about to create its log.
//!
//! Text files, certificates, archives, executables, hidden files and `lost+found` are common in a data directory, and do not count.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::StartupError;
use crate::file_names::{KV, LOG, MACHINE, Role, SEAL, role_of};

const DATA_EXTENSIONS: &[&str] = &["db", "mdb", "redb", "sqlite", "sqlite3", "sst", "wal"];
const OTHER_EXTENSIONS: &[&str] = &[
    "archive", "bz2", "cer", "crl", "crt", "deb", "der", "gpg", "gz", "jks", "key", "keystore", "log", "p12", "pdf",
    "pfx", "tar", "tgz", "xz", "zip", "zst",
];
/// The first bytes of an archive, and of executables on Linux and macOS.
const OTHER_SIGNATURES: &[&[u8]] = &[b"dengarch", b"\x7fELF", b"\xcf\xfa\xed\xfe"];
const SAMPLE_BYTES: u64 = 4096;
/// The search ends after this many directory entries.
const ENTRIES_MAX: usize = 10_000;

/// Refuses a directory that has no log of `backend` but holds other data. Writes nothing.
///
/// `is_shared` means that a custom state machine may keep its own files in the directory. Those count only if a node has run there.
pub(crate) fn check_unused(dir: &Path, backend: &str, is_shared: bool) -> Result<(), StartupError> {
    let has_run = dir.join(MACHINE).exists();
    let searched =
        if is_shared && !has_run && !dir.join("snapshots").exists() { dir.join("log") } else { dir.to_path_buf() };
    let has_other_log = has_run && !super::traces::has_no_files(dir, LOG);
    match find_data(searched).or_else(|| has_other_log.then(|| dir.join(MACHINE))) {
        Some(found) => Err(StartupError::UnknownContents {
            path: dir.display().to_string(),
            found: found.strip_prefix(dir).unwrap_or(&found).display().to_string(),
            backend: backend.to_owned(),
        }),
        None => Ok(()),
    }
}

/// Returns the first data file below `root`. Symbolic links are not followed, and unreadable entries are skipped.
fn find_data(root: PathBuf) -> Option<PathBuf> {
    let (mut dirs, mut left) = (vec![root], ENTRIES_MAX);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            left = left.checked_sub(1)?;
            let (name, path) = (entry.file_name(), entry.path());
            let is_skipped = name.to_str().is_some_and(is_skipped);
            match entry.file_type() {
                Ok(kind) if kind.is_dir() && !is_skipped => dirs.push(path),
                Ok(kind) if kind.is_file() && !is_skipped && is_data(&path) => return Some(path),
                _ => {}
            }
        }
    }
    None
}

/// What a node rebuilds from its log or has set aside, and a directory that the file system owns.
fn is_skipped(name: &str) -> bool {
    name.starts_with('.')
        || [KV, SEAL, "lost+found"].contains(&name)
        || matches!(role_of(name), Some(Role::Aside | Role::Snapshots))
}

fn is_data(path: &Path) -> bool {
    let has_extension =
        |list: &[&str]| list.iter().any(|one| path.extension().is_some_and(|found| found.eq_ignore_ascii_case(one)));
    if has_extension(DATA_EXTENSIONS) {
        return true;
    }
    let mut start = Vec::new();
    if has_extension(OTHER_EXTENSIONS)
        || File::open(path).and_then(|file| file.take(SAMPLE_BYTES).read_to_end(&mut start)).is_err()
    {
        return false;
    }
    let has_byte_order_mark = encoding_rs::Encoding::for_bom(&start).is_some();
    let is_text = has_byte_order_mark || start.iter().all(|byte| *byte >= b'\t');
    !is_text && !OTHER_SIGNATURES.iter().any(|signature| start.starts_with(signature))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &[u8])], is_shared: bool) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        match check_unused(dir.path(), "file", is_shared) {
            Ok(()) => None,
            Err(StartupError::UnknownContents { found, .. }) => Some(found),
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn what_people_keep_in_a_data_directory_is_not_unknown_contents() {
        let files: &[(&str, &[u8])] = &[
            ("lost+found/#12", b"\0\0"),
            ("damaged/1/log/raft.redb", b"\0\0"),
            (".DS_Store", b"\0\0"),
            ("node.toml", b"[node]\r\nid = 1\r\n"),
            ("notes", b"caf\xe9"),
            ("utf16.txt", b"\xff\xfea\0"),
            ("tls/node.pem", b"-----BEGIN"),
            ("tls/node.P12", b"\x30\x82\0"),
            ("backup-monday", b"dengarch\x01\0"),
            ("d-engine", b"\x7fELF\x02\0"),
            ("log/app.log.1.gz", b"\x1f\x8b\0"),
            ("empty", b""),
        ];
        assert_eq!(found(files, false), None);
    }

    #[test]
    fn the_data_of_another_backend_or_program_is_named() {
        for name in ["raft.redb", "member/snap/db", "log/00001", "data.bin"] {
            assert_eq!(found(&[(name, b"\0\x01")], false).as_deref(), Some(name));
        }
        assert_eq!(found(&[(MACHINE, b"key-value"), ("log/SCHEMA", b"name")], true).as_deref(), Some(MACHINE));
    }

    #[test]
    fn a_custom_state_machine_may_create_its_files_first() {
        assert_eq!(found(&[("state/00001", b"\0")], true), None);
        assert!(found(&[("log/00001", b"\0")], true).is_some());
        assert!(found(&[("raft.redb", b"\0"), ("snapshots/1-1/data", b"")], true).is_some());
    }
}
