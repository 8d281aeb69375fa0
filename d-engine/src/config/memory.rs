//! The settings that follow the memory available to the process: the quota, and the defaults of buffers and queues.

use super::NodeConfig;

/// The memory that a node needs without data or load: its threads, tables and smallest buffers.
const BASE_BYTES: u64 = 32 << 20;
/// The share of the remaining memory that the data may occupy, in per cent. Buffers, snapshots and the allocator need the rest.
const DATA_PERCENT: u64 = 70;
/// The lowest quota.
const QUOTA_MIN: u64 = 1 << 20;

impl NodeConfig {
    /// Returns this node's quota, given the `memory` available to the process. `None` means unlimited.
    pub(crate) fn quota_bytes(&self, memory: Option<u64>) -> Option<u64> {
        match self.limits.max_data_bytes {
            Some(0) => None,
            Some(bytes) => Some(bytes),
            None => memory.map(|memory| (memory.saturating_sub(BASE_BYTES) * DATA_PERCENT / 100).max(QUOTA_MIN)),
        }
    }

    /// Refuses a quota that is so small that its unit was probably forgotten. One voter's quota limits the whole cluster.
    pub(super) fn check_quota(&self, problems: &mut Vec<(String, String)>) {
        if let Some(bytes @ 1..QUOTA_MIN) = self.limits.max_data_bytes {
            let why =
                format!("must be at least 1 MiB, or 0 for no quota, found {bytes} bytes; add a unit, as in \"8GiB\"");
            problems.push(("limits.max_data_bytes".into(), why));
        }
    }

    /// Lowers each limit that is still at its default to its share of `memory`. With 8 GiB or more, nothing changes.
    pub(crate) fn fit_to_memory(&mut self, memory: Option<u64>) {
        let Some(memory) = memory else { return };
        let share = |part: usize| usize::try_from(memory).unwrap_or(usize::MAX) / part;
        // Room for the largest command in a full batch of requests, so that the configuration stays valid.
        let requests = share(32).max(self.max_appended_bytes().saturating_add(2 << 20));
        let entries = share(64).max(2 << 20);
        let (Self { raft, limits, storage, .. }, default) = (self, Self::default());
        fit(&mut raft.max_inflight_bytes, default.raft.max_inflight_bytes, entries);
        fit(&mut raft.max_unapplied_bytes, default.raft.max_unapplied_bytes, requests);
        fit(&mut storage.tail_bytes, default.storage.tail_bytes, entries);
        fit(&mut storage.cache_bytes, default.storage.cache_bytes, (memory / 4).max(1 << 20));
        fit(&mut limits.max_inflight_bytes, default.limits.max_inflight_bytes, requests);
        fit(&mut limits.max_request_bytes, default.limits.max_request_bytes, requests);
        fit(&mut limits.max_partial_bytes, default.limits.max_partial_bytes, requests);
        fit(&mut limits.max_unread_bytes, default.limits.max_unread_bytes, requests);
        fit(&mut limits.max_inflight_proposals, default.limits.max_inflight_proposals, share(32 << 10).max(1024));
        fit(&mut limits.max_watches, default.limits.max_watches, share(32 << 10).max(1024));
        fit(&mut limits.max_connections, default.limits.max_connections, share(256 << 10).max(256));
    }
}

fn fit<T: Ord + Copy>(setting: &mut T, default: T, max: T) {
    if *setting == default {
        *setting = default.min(max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(mut config: NodeConfig, memory: u64) -> NodeConfig {
        config.fit_to_memory(Some(memory));
        config
    }

    #[test]
    fn the_quota_follows_the_memory_unless_it_is_set() {
        let mut config = NodeConfig::default();
        assert_eq!(config.quota_bytes(Some(512 << 20)), Some(336 << 20));
        assert_eq!(config.quota_bytes(Some(0)), Some(QUOTA_MIN));
        assert_eq!(config.quota_bytes(None), None);
        config.limits.max_data_bytes = Some(1 << 30);
        assert_eq!(config.quota_bytes(Some(512 << 20)), Some(1 << 30));
        config.limits.max_data_bytes = Some(0);
        assert_eq!(config.quota_bytes(Some(512 << 20)), None);
    }

    #[test]
    fn a_quota_without_a_unit_is_refused() {
        let check = |bytes| {
            let mut config = NodeConfig::for_dir("x");
            config.limits.max_data_bytes = Some(bytes);
            config.check().map_err(|errors| errors.to_string())
        };
        assert_eq!([check(0), check(QUOTA_MIN)], [Ok(()), Ok(())]);
        for bytes in [8, QUOTA_MIN - 1] {
            assert!(check(bytes).unwrap_err().contains("limits.max_data_bytes must be at least 1 MiB"));
        }
    }

    #[test]
    fn a_small_node_sends_old_entries_in_small_messages() {
        let bytes = |mib: u64| fitted(NodeConfig::for_dir("x"), mib << 20).raft_config().cold_read_bytes;
        assert_eq!([256, 512, 1024, 8192].map(bytes), [1 << 20, 2 << 20, 4 << 20, 4 << 20]);
    }

    #[test]
    fn a_small_node_keeps_room_for_the_largest_command() {
        let mut config = NodeConfig::for_dir("x").listen("127.0.0.1:9081");
        config.limits.max_command_bytes = Some(16 << 20);
        fitted(config, 64 << 20).check().unwrap();
    }

    #[test]
    fn defaults_shrink_with_the_memory_and_stay_valid() {
        let config = NodeConfig::for_dir("x").listen("127.0.0.1:9081");
        assert_eq!(fitted(config.clone(), 8 << 30), config);
        assert_eq!(fitted(config.clone(), 512 << 20).limits.max_inflight_bytes, 16 << 20);
        for (memory, max_value_bytes) in [(0, 1), (64 << 20, 1 << 20), (512 << 20, 7 << 20)] {
            let mut config = config.clone();
            (config.limits.max_value_bytes, config.limits.max_partial_bytes) = (max_value_bytes, 95 << 20);
            let config = fitted(config, memory);
            config.check().unwrap();
            assert_eq!(config.limits.max_partial_bytes, 95 << 20, "a value that is set stays");
            assert_eq!(fitted(config.clone(), memory), config);
        }
    }
}
