//! Unpacks the data that released versions wrote. The tests of several crates include this file as a module.

use std::fs::File;
use std::path::Path;

use tempfile::TempDir;

/// Unpacks a file in `tests/data/releases`, such as `7c710aa/redb.tar.zst`.
pub(crate) fn unpack(file: &str) -> TempDir {
    let mut candidates = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|dir| dir.join("tests/data/releases"));
    let releases = candidates.find(|dir| dir.is_dir()).unwrap();
    let packed = File::open(releases.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let decoder = ruzstd::decoding::StreamingDecoder::new(packed).unwrap();
    let unpacked = tempfile::tempdir().unwrap();
    tar::Archive::new(decoder).unpack(unpacked.path()).unwrap();
    unpacked
}
