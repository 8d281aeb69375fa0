//! The file `MEMBER_LIMITS`, in which a node remembers the limits that other members' stores have declared.
//!
//! After the version, each line has a node ID and the limits on keys, values and entries. The file is only a cache.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use d_engine_core::StoreLimits;

const MEMBER_LIMITS: &str = "MEMBER_LIMITS";
const VERSION: &str = "version 1\n";

/// Returns no limits if the file is missing, damaged or of a later version.
pub(crate) fn read(dir: &Path) -> BTreeMap<u64, StoreLimits> {
    let parse = |line: &str| {
        let [node, key, value, entry] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some((node.parse().ok()?, StoreLimits::new(key.parse().ok()?, value.parse().ok()?, entry.parse().ok()?)?))
    };
    let text = fs::read_to_string(dir.join(MEMBER_LIMITS)).unwrap_or_default();
    text.strip_prefix(VERSION).and_then(|lines| lines.lines().map(parse).collect()).unwrap_or_default()
}

pub(crate) fn write(dir: &Path, declared: &BTreeMap<u64, StoreLimits>) -> d_engine_core::Result<()> {
    let lines = declared.iter().map(|(node, limits)| {
        format!("{node} {} {} {}\n", limits.key_bytes(), limits.value_bytes(), limits.entry_bytes())
    });
    let text: String = std::iter::once(VERSION.to_owned()).chain(lines).collect();
    crate::util::fs::replace(&dir.join(MEMBER_LIMITS), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_written_and_read_and_anything_else_is_ignored() {
        const GOLDEN: &str = "version 1\n2 511 5000000 6000000\n";
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(MEMBER_LIMITS);
        let declared = BTreeMap::from([(2, StoreLimits::new(511, 5_000_000, 6_000_000).unwrap())]);
        write(dir.path(), &declared).unwrap();
        assert_eq!((&*fs::read_to_string(&path).unwrap(), read(dir.path())), (GOLDEN, declared));
        for other in [GOLDEN.replace("version 1", "version 2"), GOLDEN.replace("511", "5"), String::new()] {
            fs::write(&path, other).unwrap();
            assert!(read(dir.path()).is_empty());
        }
    }
}
