//! The files in which a node remembers facts about the other members across restarts. They are only a cache.
//!
//! After the version, each line has a node ID and then an incarnation and a feature level, the limits on keys, values and entries, or
//! a quota.

use std::fs;
use std::path::Path;

use d_engine_api::MemberLevel;
use d_engine_core::{Result, StoreLimits};

use crate::file_names::{MEMBER_LEVELS, MEMBER_LIMITS, MEMBER_QUOTAS};

const FILES: [&str; 3] = [MEMBER_LEVELS, MEMBER_LIMITS, MEMBER_QUOTAS];
const VERSION: &str = "version 1\n";

/// Skips whatever is missing, damaged or of a later version.
pub(crate) fn read(dir: &Path) -> Vec<MemberLevel> {
    let mut members = std::collections::BTreeMap::new();
    let mut parse = |name: &str, line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let node = fields.first()?.parse().ok()?;
        let known = members.entry(node).or_insert(MemberLevel::new(node, 0, 0));
        match (name, &fields[1..]) {
            (MEMBER_LEVELS, [of, level]) => {
                (known.incarnation, known.level) = (u128::from_str_radix(of, 16).ok()?, level.parse().ok()?)
            }
            (MEMBER_LIMITS, [key, value, entry]) => {
                known.store_limits = StoreLimits::new(key.parse().ok()?, value.parse().ok()?, entry.parse().ok()?)?
            }
            (MEMBER_QUOTAS, [bytes]) => known.quota_bytes = bytes.parse().ok(),
            _ => {}
        }
        Some(())
    };
    for name in FILES {
        let text = fs::read_to_string(dir.join(name)).unwrap_or_default();
        text.strip_prefix(VERSION).unwrap_or_default().lines().for_each(|line| _ = parse(name, line));
    }
    members.into_values().collect()
}

/// Replaces the files in which `members` differ from `stored`.
pub(crate) fn write(dir: &Path, stored: &[MemberLevel], members: &[MemberLevel]) -> Result<()> {
    let mut changed = FILES.into_iter().filter(|name| text(name, stored) != text(name, members));
    changed.try_for_each(|name| crate::util::fs::replace(&dir.join(name), &text(name, members)))
}

fn text(name: &str, members: &[MemberLevel]) -> String {
    let line = |&MemberLevel { node, incarnation, level, store_limits: limits, quota_bytes, .. }| match name {
        MEMBER_LEVELS => (level > 0).then(|| format!("{node} {incarnation:032x} {level}\n")),
        MEMBER_LIMITS => (limits != StoreLimits::FULL)
            .then(|| format!("{node} {} {} {}\n", limits.key_bytes(), limits.value_bytes(), limits.entry_bytes())),
        _ => quota_bytes.map(|bytes| format!("{node} {bytes}\n")),
    };
    std::iter::once(VERSION.to_owned()).chain(members.iter().filter_map(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_written_and_read_and_anything_else_is_ignored() {
        let golden = ["2 000000000000000000000000000000ab 3\n", "2 511 5000000 6000000\n", "2 4096\n"];
        let (dir, mut known) = (tempfile::tempdir().unwrap(), MemberLevel::new(2, 0xab, 3));
        (known.store_limits, known.quota_bytes) = (StoreLimits::new(511, 5_000_000, 6_000_000).unwrap(), Some(4096));
        write(dir.path(), &[], &[known]).unwrap();
        assert_eq!(read(dir.path()), [known]);
        let others = ["version 1\n2 ? 3\n", "version 1\n2 5 5000000 6000000\n", "version 2\n2 4096\n"];
        for ((name, golden), other) in FILES.into_iter().zip(golden).zip(others) {
            assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), format!("version 1\n{golden}"));
            fs::write(dir.path().join(name), other).unwrap();
        }
        assert_eq!(read(dir.path()), [MemberLevel::new(2, 0, 0)]);
    }
}
