//! Macros for stores whose implementation is selected at run time.

/// Implements [`LogStore`](crate::LogStore) by forwarding every method to a field.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_log_store {
    ($name:ident $(<$parameter:ident: $bound:path>)?, $field:tt) => {
        #[deny(clippy::missing_trait_methods, reason = "a default method would hide the store's own")]
        #[$crate::async_trait]
        impl $(<$parameter: $bound>)? $crate::LogStore for $name $(<$parameter>)? {
            async fn persist_entries(&self, entries: Vec<$crate::Entry>) -> $crate::Result<()> {
                self.$field.persist_entries(entries).await
            }
            async fn entry(&self, index: u64) -> $crate::Result<Option<$crate::Entry>> {
                self.$field.entry(index).await
            }
            async fn get_entries(&self, range: ::std::ops::RangeInclusive<u64>) -> $crate::Result<Vec<$crate::Entry>> {
                self.$field.get_entries(range).await
            }
            async fn purge(&self, up_to: $crate::LogId) -> $crate::Result<()> {
                self.$field.purge(up_to).await
            }
            async fn truncate(&self, from_index: u64) -> $crate::Result<()> {
                self.$field.truncate(from_index).await
            }
            async fn flush(&self) -> $crate::Result<()> {
                self.$field.flush().await
            }
            async fn reset(&self) -> $crate::Result<()> {
                self.$field.reset().await
            }
            fn last_index(&self) -> u64 {
                self.$field.last_index()
            }
            fn purged(&self) -> $crate::LogId {
                self.$field.purged()
            }
            fn is_write_durable(&self) -> bool {
                self.$field.is_write_durable()
            }
            fn store_limits(&self) -> $crate::StoreLimits {
                self.$field.store_limits()
            }
            async fn replace_from(&self, from: u64, entries: Vec<$crate::Entry>) -> $crate::Result<()> {
                self.$field.replace_from(from, entries).await
            }
            async fn read_limited(&self, range: ::std::ops::RangeInclusive<u64>, max_bytes: usize) -> $crate::Result<Vec<$crate::Entry>> {
                self.$field.read_limited(range, max_bytes).await
            }
            async fn summary(&self) -> $crate::Result<$crate::LogSummary> {
                self.$field.summary().await
            }
            async fn scrub(&self, scrubber: &mut dyn $crate::Scrubber) -> $crate::Result<()> {
                self.$field.scrub(scrubber).await
            }
            fn disk_bytes(&self, range: ::std::ops::RangeInclusive<u64>) -> Option<u64> {
                self.$field.disk_bytes(range)
            }
            fn store_metrics(&self) -> Vec<$crate::StoreMetric> {
                self.$field.store_metrics()
            }
            fn is_in_doubt(&self) -> bool {
                self.$field.is_in_doubt()
            }
            async fn clear_doubt(&self) -> $crate::Result<()> {
                self.$field.clear_doubt().await
            }
        }
    };
}

/// Implements [`MetaStore`](crate::MetaStore) by forwarding every method to a field.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_meta_store {
    ($name:ident $(<$parameter:ident: $bound:path>)?, $field:tt) => {
        #[deny(clippy::missing_trait_methods, reason = "a default method would hide the store's own")]
        impl $(<$parameter: $bound>)? $crate::MetaStore for $name $(<$parameter>)? {
            fn save_hard_state(&self, state: &$crate::HardState) -> $crate::Result<()> {
                self.$field.save_hard_state(state)
            }
            fn load_hard_state(&self) -> $crate::Result<Option<$crate::HardState>> {
                self.$field.load_hard_state()
            }
            fn flush(&self) -> $crate::Result<()> {
                self.$field.flush()
            }
            fn scrub(&self, scrubber: &mut dyn $crate::Scrubber) -> $crate::Result<()> {
                self.$field.scrub(scrubber)
            }
        }
    };
}

/// Within a wrapper's implementation of [`KvStore`](crate::KvStore), forwards the methods that describe the store to a field.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_kv_properties {
    ($field:tt) => {
        $crate::forward_kv_properties!($field, may_wait: false);
    };
    ($field:tt, may_wait: $may_wait:literal) => {
        $crate::forward_kv_properties!($field, may_wait: $may_wait, may_lose_state: false);
    };
    ($field:tt, may_wait: $may_wait:literal, may_lose_state: $may_lose_state:literal) => {
        fn memory_bytes(&self) -> Option<u64> {
            self.$field.memory_bytes()
        }
        fn never_waits(&self) -> bool {
            !$may_wait && self.$field.never_waits()
        }
        fn is_congested(&self) -> bool {
            self.$field.is_congested()
        }
        fn is_bloated(&self) -> bool {
            self.$field.is_bloated()
        }
        fn reclaim_limit(&self, free_bytes: u64) -> Option<u64> {
            self.$field.reclaim_limit(free_bytes)
        }
        fn copies_short_values(&self) -> bool {
            self.$field.copies_short_values()
        }
        fn is_volatile(&self) -> bool {
            self.$field.is_volatile()
        }
        fn store_limits(&self) -> $crate::StoreLimits {
            self.$field.store_limits()
        }
        fn store_metrics(&self) -> Vec<$crate::StoreMetric> {
            self.$field.store_metrics()
        }
        fn has_durable_state(&self) -> bool {
            !$may_lose_state && self.$field.has_durable_state()
        }
        fn checkpoints(&self) -> Option<&dyn $crate::Checkpoints> {
            self.$field.checkpoints()
        }
    };
}
