//! Decides when a custom state machine reclaims space: when a shortage begins, and after the deletions during one.
//!
//! Each round may cost O(state), and includes the snapshot that follows it. The pause between rounds therefore grows with their duration.

use crate::space::level::Level;
use crate::space::state::Space;

/// The wait after the first deletion (1 s), in which more of them gather, and the node gives up its reserve.
const DELAY_TICKS: u32 = 10;
/// The pause after a round, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause while writes are rejected (20 s).
const SHORT_PAUSE_TICKS_MAX: u32 = 200;

#[derive(Default)]
pub(super) struct Deletions {
    watch: Watch,
    /// The strongest reason for another round.
    pending: Option<Evidence>,
    /// The reason for the round in progress.
    running: Option<Evidence>,
    pause_ticks: u32,
}

/// For whose disk the commands are examined.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Watch {
    #[default]
    Off,
    /// A follower may need a smaller snapshot.
    ForFollower,
    /// From the start of this node's shortage until it has ample space.
    ForOwnDisk,
}

/// Why the state may hold deleted data, from the weakest reason to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// The commands before the shortage were not examined.
    Unobserved,
    /// A command was not described, or a round has failed.
    Possible,
    /// A command was described as adding no data.
    Described,
}

/// The disks of the cluster, as far as this node knows them.
#[derive(Clone, Copy)]
pub(super) struct Pressure {
    level: Level,
    has_short_follower: bool,
    rejects_writes: bool,
}

impl Pressure {
    pub(super) fn of(space: &Space) -> Self {
        Self {
            level: space.room().level,
            has_short_follower: space.has_short_follower(),
            rejects_writes: space.is_short(),
        }
    }
}

impl Deletions {
    /// `adds_data` describes the commands of a chunk. It is evaluated only as far as it matters.
    pub(super) fn see(&mut self, mut adds_data: impl Iterator<Item = Option<bool>>) {
        while self.watch != Watch::Off && self.pending != Some(Evidence::Described) {
            match adds_data.next() {
                None => return,
                Some(Some(false)) => self.note(Evidence::Described),
                Some(None) if self.watch == Watch::ForOwnDisk => self.note(Evidence::Possible),
                Some(_) => {}
            }
        }
    }

    /// Returns the reason for a round, if one must begin now. `is_busy` means that a round or a snapshot is in progress.
    pub(super) fn tick(&mut self, pressure: Pressure, is_busy: bool) -> Option<Evidence> {
        let watch = match pressure.level {
            Level::Short => Watch::ForOwnDisk,
            Level::Tight if self.watch == Watch::ForOwnDisk => Watch::ForOwnDisk,
            _ if pressure.has_short_follower => Watch::ForFollower,
            _ => Watch::Off,
        };
        if std::mem::replace(&mut self.watch, watch) != watch && watch == Watch::ForOwnDisk {
            self.note(Evidence::Unobserved);
        }
        self.running = self.running.filter(|_| is_busy);
        self.pause_ticks = match self.running {
            Some(_) => self.pause_ticks.saturating_add(PAUSE_FACTOR),
            None if pressure.rejects_writes => self.pause_ticks.saturating_sub(1).min(SHORT_PAUSE_TICKS_MAX),
            None => self.pause_ticks.saturating_sub(1),
        };
        if is_busy || self.pause_ticks > 0 {
            return None;
        }
        self.running = self.pending.take();
        self.running
    }

    /// The last round has failed. It is retried only during a shortage.
    pub(super) fn retry_after(&mut self, ticks: u32) {
        if self.watch != Watch::Off {
            self.note(Evidence::Possible);
            self.pause_ticks = self.pause_ticks.max(ticks);
        }
    }

    /// Whether a round justifies giving up the reserve, which a program that is filling the disk could then take.
    pub(super) fn needs_reserve(&self) -> bool {
        self.pending.max(self.running) > Some(Evidence::Unobserved)
    }

    fn note(&mut self, evidence: Evidence) {
        if self.pending.is_none() {
            self.pause_ticks = self.pause_ticks.max(DELAY_TICKS);
        }
        self.pending = self.pending.max(Some(evidence));
    }
}

#[cfg(test)]
mod tests {
    use super::Evidence::{Described, Possible, Unobserved};
    use super::*;

    const AMPLE: Pressure = Pressure { level: Level::Ample, has_short_follower: false, rejects_writes: false };
    const TIGHT: Pressure = Pressure { level: Level::Tight, ..AMPLE };
    const SHORT: Pressure = Pressure { level: Level::Short, rejects_writes: true, ..AMPLE };

    /// The next round, and the ticks until it.
    fn next_round(deletions: &mut Deletions, pressure: Pressure) -> Option<(Evidence, u32)> {
        (1..10_000).find_map(|tick| Some((deletions.tick(pressure, false)?, tick)))
    }

    #[test]
    fn no_command_is_described_without_a_shortage() {
        let mut deletions = Deletions::default();
        assert_eq!([AMPLE, TIGHT].map(|pressure| next_round(&mut deletions, pressure)), [None; 2]);
        deletions.see(std::iter::from_fn(|| panic!("a command was described")));
        deletions.retry_after(1);
        assert_eq!(next_round(&mut deletions, TIGHT), None);
    }

    #[test]
    fn a_round_follows_the_start_of_a_shortage_and_any_command_that_may_delete() {
        let mut deletions = Deletions::default();
        assert_eq!(next_round(&mut deletions, SHORT), Some((Unobserved, DELAY_TICKS)));
        assert!(!deletions.needs_reserve());
        for (adds_data, expected) in [(Some(true), None), (None, Some(Possible)), (Some(false), Some(Described))] {
            deletions.see([Some(true), adds_data].into_iter());
            assert_eq!(next_round(&mut deletions, TIGHT).map(|(evidence, _)| evidence), expected);
            assert_eq!(deletions.needs_reserve(), expected.is_some());
        }
    }

    #[test]
    fn only_described_deletions_count_for_a_follower() {
        let pressure = Pressure { has_short_follower: true, ..AMPLE };
        let mut deletions = Deletions::default();
        assert_eq!(next_round(&mut deletions, pressure), None);
        for (adds_data, expected) in [(None, None), (Some(false), Some((Described, DELAY_TICKS)))] {
            deletions.see([adds_data].into_iter());
            assert_eq!(next_round(&mut deletions, pressure), expected);
        }
    }

    #[test]
    fn a_long_round_is_followed_by_a_long_pause_unless_writes_are_rejected() {
        for (pressure, ticks) in [(TIGHT, 1_000 * PAUSE_FACTOR), (SHORT, SHORT_PAUSE_TICKS_MAX + 1)] {
            let mut deletions = Deletions::default();
            next_round(&mut deletions, SHORT).unwrap();
            (0..1_000).for_each(|_| assert_eq!(deletions.tick(pressure, true), None));
            deletions.see([Some(false)].into_iter());
            assert_eq!(next_round(&mut deletions, pressure), Some((Described, ticks)));
        }
    }
}
