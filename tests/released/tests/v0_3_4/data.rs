//! Unpacks the data of this release.

use std::fs::File;
use std::path::Path;

use tempfile::TempDir;

#[path = "../v0_3_2/data.rs"]
pub(crate) mod earlier;

pub(crate) use earlier::{assert_has_export, config, start};

pub(crate) fn unpack(name: &str) -> TempDir {
    let unpacked = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../data/releases/8fc0e7f/{name}.tar.zst"));
    let decoder = ruzstd::decoding::StreamingDecoder::new(File::open(packed).unwrap()).unwrap();
    tar::Archive::new(decoder).unpack(unpacked.path()).unwrap();
    unpacked
}
