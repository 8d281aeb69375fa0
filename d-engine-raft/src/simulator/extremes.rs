//! Conditions beyond transient faults: permanently lost nodes, slow disks and extreme settings.
//!
//! They use a separate random number generator, so a seed that draws none of them is unaffected by this module.

use std::time::Duration;

use fastrand::Rng;

use super::faults::{Profile, log_uniform};
use crate::Config;

/// The maximum duration of a log read in microseconds, unless reads are slow.
const READ_MAX: u64 = 2_000;
/// The longest fsync of uniformly slow disks, in microseconds.
const SYNC_MAX: u64 = 2_000_000;

/// The extreme conditions of one seed. Times are in microseconds.
#[derive(Debug, Clone)]
pub(super) struct Extremes {
    /// Nodes die, or their disks stall or fill up, permanently.
    pub(super) loses_nodes: bool,
    /// Every node starts with different settings, which change again when it restarts.
    pub(super) changes_settings: bool,
    /// The cluster's first entry is often lost in transit, and some founders crash before it arrives.
    pub(super) loses_formation: bool,
    /// The start and duration of a period in which every AppendEntries is lost.
    pub(super) silence: Option<(u64, u64)>,
    /// The maximum duration of a log read.
    pub(super) log_read_max: u64,
    /// How much longer every fsync on every disk takes, even after the faults have stopped.
    pub(super) sync_time: Option<u64>,
    /// The mean time between attempts to damage a node.
    pub(super) damage_interval: Option<u64>,
    /// The mean time between changes of a hold.
    pub(super) hold_interval: Option<u64>,
    /// The mean time between attempts to copy a disk or to restore a copy.
    pub(super) copy_interval: Option<u64>,
}

impl Extremes {
    /// No extreme conditions.
    pub(super) const NONE: Self = Self {
        loses_nodes: false,
        changes_settings: false,
        loses_formation: false,
        silence: None,
        log_read_max: READ_MAX,
        sync_time: None,
        damage_interval: None,
        hold_interval: None,
        copy_interval: None,
    };

    /// Draws the conditions for `seed`, and adjusts the previously drawn settings and profile.
    pub(super) fn draw(seed: u64, config: &mut Config, profile: &mut Profile) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x6c62_272e_07bb_0142);
        let mut one_in = |count: u8| rng.u8(..count) == 0;
        let (loses_nodes, changes_settings, loses_formation) = (one_in(3), one_in(4), one_in(4));
        let (has_cold_reads, is_narrow, is_silent, reads_slowly) = (one_in(6), one_in(10), one_in(16), one_in(8));
        if has_cold_reads {
            // A message of evicted entries can be larger than one configured log read.
            config.cold_read_bytes = [100, 500, 2_000][rng.usize(..3)];
            config.max_message_bytes = [2_000, 1 << 20][rng.usize(..2)];
            config.tail_bytes = [0, 300][rng.usize(..2)];
            profile.write_large(300);
            profile.be_patient();
        }
        if is_narrow {
            config.election_timeout_max = narrowest(config);
            profile.be_even();
        }
        let silence = is_silent.then(|| {
            // Leaders come and go, and each leaves a term that is only on its own disk.
            profile.be_quiet();
            let timeout = config.election_timeout_max.as_micros() as f64;
            (
                log_uniform(&mut rng, 100_000.0, 5_000_000.0) as u64,
                (log_uniform(&mut rng, 50.0, 500.0) * timeout) as u64,
            )
        });
        let log_read_max = if reads_slowly {
            // Entries are evicted from memory, and purged from the log, while they are being read.
            (config.tail_bytes, config.max_entries_behind_snapshot) = (0, 0);
            profile.make_snapshots_often();
            log_uniform(&mut rng, 100_000.0, 10_000_000.0) as u64
        } else {
            READ_MAX
        };
        let sync_time = (rng.u8(..8) == 0 && !is_silent && !changes_settings).then(|| {
            // A window that holds only a few entries would need an fsync for each, and take minutes to catch up.
            let usual = Config::new(1, "");
            config.max_inflight_messages = usual.max_inflight_messages;
            config.max_inflight_bytes = usual.max_inflight_bytes;
            config.max_message_bytes = usual.max_message_bytes;
            profile.be_patient();
            let slowest = (config.election_timeout_max.as_micros() as u64 * 2).min(SYNC_MAX);
            rng.u64(slowest / 8..=slowest)
        });
        let mut interval = |one_in: u8| {
            (rng.u8(..one_in) == 0 && !is_silent).then(|| log_uniform(&mut rng, 50_000.0, 2_000_000.0) as u64)
        };
        let damage_interval = interval(4);
        // Holds keep damaged entries in the log.
        let hold_interval = interval(if damage_interval.is_some() { 2 } else { 6 });
        let copy_interval = interval(5);
        Self {
            loses_nodes,
            changes_settings,
            loses_formation,
            silence,
            log_read_max,
            sync_time,
            damage_interval,
            hold_interval,
            copy_interval,
        }
    }

    /// Stops the faults. Lost nodes stay lost, and slow disks stay slow.
    pub(super) fn stop_faults(&mut self) {
        *self = Self { sync_time: self.sync_time, ..Self::NONE };
    }
}

/// The smallest `election_timeout_max` that is valid with the configured minimum.
fn narrowest(config: &Config) -> Duration {
    let min = config.election_timeout_min;
    let is_taken = |spread: u64| {
        let max = min + Duration::from_millis(spread);
        Config { election_timeout_max: max, ..config.clone() }.errors().is_empty()
    };
    let (mut refused, mut taken) = (0, min.as_millis() as u64 * 4);
    while refused + 1 < taken {
        let middle = refused.midpoint(taken);
        if is_taken(middle) { taken = middle } else { refused = middle }
    }
    min + Duration::from_millis(taken)
}

/// Draws new settings for a starting node. Settings that all members must share are unchanged.
pub(super) fn draw_other_settings(rng: &mut Rng, config: &Config, fresh: Config) -> Config {
    let min = config.heartbeat_interval * rng.u32(3..8);
    let other = Config {
        election_timeout_min: min,
        election_timeout_max: min * rng.u32(12..30) / 10,
        // One message at a time would fall behind for minutes, unless requests are few.
        max_inflight_messages: fresh.max_inflight_messages.max(config.max_inflight_messages.min(2)),
        max_inflight_bytes: fresh.max_inflight_bytes,
        max_message_bytes: fresh.max_message_bytes,
        max_entries_behind_snapshot: fresh.max_entries_behind_snapshot,
        tail_bytes: fresh.tail_bytes,
        ..config.clone()
    };
    if other.errors().is_empty() { other } else { config.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_narrowest_timeouts_are_taken_and_narrower_ones_refused() {
        let config = Config::new(1, "");
        let max = narrowest(&config);
        let errors = |max| Config { election_timeout_max: max, ..config.clone() }.errors();
        assert_eq!(errors(max), []);
        assert_ne!(errors(max - Duration::from_millis(1)), []);
    }
}
