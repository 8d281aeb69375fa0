//! The file `MEMBER_LEVELS`, in which a node remembers the feature levels of the other members across restarts.
//!
//! After the version, each line has a node ID, an incarnation and a level. The file is only a cache: without it, the node learns
//! the levels from the members that are running.

use std::fs;
use std::path::Path;

use d_engine_api::MemberLevel;

const MEMBER_LEVELS: &str = "MEMBER_LEVELS";
const VERSION: &str = "version 1\n";

/// Returns no levels if the file is missing, damaged or of a later version.
pub(crate) fn read(dir: &Path) -> Vec<MemberLevel> {
    let parse = |line: &str| {
        let [node, incarnation, level] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(MemberLevel::new(node.parse().ok()?, u128::from_str_radix(incarnation, 16).ok()?, level.parse().ok()?))
    };
    let text = fs::read_to_string(dir.join(MEMBER_LEVELS)).unwrap_or_default();
    text.strip_prefix(VERSION).and_then(|lines| lines.lines().map(parse).collect()).unwrap_or_default()
}

pub(crate) fn write(dir: &Path, levels: &[MemberLevel]) -> d_engine_core::Result<()> {
    let line =
        |MemberLevel { node, incarnation, level, .. }: &MemberLevel| format!("{node} {incarnation:032x} {level}\n");
    let text: String = std::iter::once(VERSION.to_owned()).chain(levels.iter().map(line)).collect();
    crate::util::fs::replace(&dir.join(MEMBER_LEVELS), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_written_and_read_and_anything_else_is_ignored() {
        const GOLDEN: &str = "version 1\n2 000000000000000000000000000000ab 3\n";
        let dir = tempfile::tempdir().unwrap();
        let (path, levels) = (dir.path().join(MEMBER_LEVELS), [MemberLevel::new(2, 0xab, 3)]);
        write(dir.path(), &levels).unwrap();
        assert_eq!((&*fs::read_to_string(&path).unwrap(), &*read(dir.path())), (GOLDEN, &levels[..]));
        for other in [GOLDEN.replace("version 1", "version 2"), GOLDEN.replace("ab", "?"), String::new()] {
            fs::write(&path, other).unwrap();
            assert_eq!(read(dir.path()), []);
        }
    }
}
