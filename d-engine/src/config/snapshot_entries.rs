//! The defaults of the two snapshot settings that count entries. Both give way to sizes in bytes.

use super::{NodeConfig, SnapshotSection};

/// By default, the entry threshold causes at most this many bytes of snapshots per entry.
const SNAPSHOT_BYTES_PER_ENTRY: u64 = 256;

impl NodeConfig {
    /// Whether `snapshot.entries` was left at its default.
    pub(crate) fn scales_snapshot_entries(&self) -> bool {
        !self.unlisted.sets_snapshot_entries && self.snapshot.entries == SnapshotSection::default().entries
    }

    /// The value of `snapshot.max_entries_behind`, unless it was left at its default.
    pub(crate) fn chosen_max_entries_behind(&self) -> Option<u64> {
        let is_default = |max: &u64| *max == SnapshotSection::default().max_entries_behind;
        Some(self.snapshot.max_entries_behind).filter(|max| self.unlisted.sets_max_entries_behind || !is_default(max))
    }
}

impl SnapshotSection {
    /// The number of entries that triggers the next snapshot after one of `snapshot_bytes`.
    pub(crate) fn entries_after(&self, snapshot_bytes: u64, scales: bool) -> u64 {
        if scales { self.entries.max(snapshot_bytes / SNAPSHOT_BYTES_PER_ENTRY) } else { self.entries }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_grows_with_the_state() {
        let entries = |config: NodeConfig| {
            [0, 256_000_000, 25_600_000_000]
                .map(|bytes| config.snapshot.entries_after(bytes, config.scales_snapshot_entries()))
        };
        let file = |text| NodeConfig::from_toml("test", text).unwrap();
        assert_eq!(entries(file("")), [1_000_000, 1_000_000, 100_000_000]);
        assert_eq!(entries(file("[snapshot]\nentries = 1000000")), [1_000_000; 3]);
        let mut in_code = NodeConfig::default();
        in_code.snapshot.entries = 50;
        assert_eq!(entries(in_code), [50; 3]);
    }
}
