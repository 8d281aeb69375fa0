//! Finds the entry at a point in time, or refuses if the recorded times do not determine it.
//!
//! Each entry was committed between the two times of its mark. The result is the last entry that was committed by the wanted time, provided
//! that the next command was not committed well before it, and that no other time in the backup contradicts those two.

use std::time::SystemTime;

use d_engine::storage::EntryKind;

use crate::chain::Chain;
use crate::log_object::LogObject;
use crate::name::Object;
use crate::reading::Reading;
use crate::time::{from_ms, to_ms};
use crate::{BackupError, format_time};

/// A result may lack the writes of this long before the wanted time. The members' clocks may differ by as much.
const TOLERANCE_MS: u64 = 1000;
/// How far a recorded time may be ahead of the reader's clock.
const FUTURE_MS_MAX: u64 = 60_000;

/// What is known about the time of one entry.
#[derive(Debug, Clone, Copy)]
struct Timed {
    index: u64,
    is_command: bool,
    /// 0 if unknown.
    after_ms: u64,
    by_ms: u64,
}

/// An entry, and a time by which it had been applied.
pub(crate) type Found = (u64, u64);

/// The position of a time in a backup.
pub(crate) enum Position {
    At(Found),
    /// In no stretch, and after this entry.
    Outside(Option<u64>),
}

pub(crate) struct Timeline<'a> {
    pub(crate) chain: &'a Chain,
    pub(crate) reading: Reading,
}

impl Timeline<'_> {
    /// Downloads only the log objects around the result, and those whose times are out of order.
    pub(crate) async fn find(&self, wanted: u64) -> Result<Position, BackupError> {
        let Some((index, by_ms)) = self.last_applied(wanted).await? else { return Ok(Position::Outside(None)) };
        let stretches = self.chain.stretches();
        let Some(stretch) =
            stretches.iter().find(|stretch| (stretch.first_index..=stretch.last_index).contains(&index))
        else {
            return Ok(Position::Outside(Some(index)));
        };
        let (next, after_ms) = self.next_command(index, stretch.last_index).await?;
        let is_determined = wanted <= after_ms.max(if next.is_none() { by_ms } else { 0 }).saturating_add(TOLERANCE_MS);
        if next.is_none() && wanted > to_ms(stretch.last_time) {
            return Ok(Position::Outside(Some(stretch.last_index)));
        }
        let next = next.unwrap_or((stretch.last_index, to_ms(stretch.last_time)));
        let refusal = |why: &str, [before, after]: [Found; 2]| {
            let point = |(index, ms)| format!("entry {index} (applied by {})", format_time(from_ms(ms)));
            let (time, before, after) = (format_time(from_ms(wanted)), point(before), point(after));
            let why = format!(
                "the state at {time} is unknown, because {why}. The points on either side are {before} and {after}; fetch by index instead"
            );
            Err(BackupError::OutOfRange { why })
        };
        const WRONG_CLOCK: &str = "a clock was wrong, and the recorded times contradict each other";
        if let Some(earlier) = self.earlier_entry_after(index, by_ms).await? {
            return refusal(WRONG_CLOCK, [earlier, next]);
        }
        let later = self.chain.objects().filter(|object| object.last >= next.0).min_by_key(|object| object.time_ms);
        let later = later.map_or(next, |object| (object.last, object.time_ms));
        if after_ms > later.1 + TOLERANCE_MS {
            return refusal(WRONG_CLOCK, [(index, by_ms), later]);
        }
        if after_ms > to_ms(SystemTime::now()) + FUTURE_MS_MAX && wanted > by_ms.saturating_add(TOLERANCE_MS) {
            return refusal("the next write has a time in the future of this machine's clock", [(index, by_ms), next]);
        }
        if !is_determined {
            let why = "the uploading node was restarted or cut off, or its clock jumped, so that it could not time the writes";
            return refusal(why, [(index, by_ms), if later.1 < next.1 { later } else { next }]);
        }
        Ok(Position::At((index, by_ms)))
    }

    /// Returns a time by which an entry of a stretch had been applied. If an object is unreadable, the replay reports that.
    pub(crate) async fn time_of(&self, index: u64) -> u64 {
        let later = self.chain.objects().filter(|object| object.last >= index);
        let nearest = later.min_by_key(|object| (object.last, object.time_ms)).expect("a stretch ends with an object");
        if nearest.last == index {
            return nearest.time_ms;
        }
        self.starting_at(index).await.ok().and_then(|entries| Some(entries.first()?.by_ms)).unwrap_or(nearest.time_ms)
    }

    async fn last_applied(&self, wanted: u64) -> Result<Option<Found>, BackupError> {
        let earlier = self.chain.objects().filter(|object| object.time_ms <= wanted);
        let named = earlier.map(|object| object.last).max().and_then(|index| Some((index, self.chain.time_of(index)?)));
        // After retention, the oldest base can be in the middle of the first log object.
        let Some(mut next) = named.map(|(index, _)| index + 1).or(self.chain.bases.first().map(|base| base.last))
        else {
            return Ok(None);
        };
        let mut found = named;
        while let Some(entry) = self.starting_at(next).await?.iter().rfind(|entry| entry.by_ms <= wanted) {
            (found, next) = (Some((entry.index, entry.by_ms)), entry.index + 1);
        }
        Ok(found)
    }

    /// Returns the end of the mark with the first command after `index`, and a time until which the state did not change.
    async fn next_command(&self, mut index: u64, end: u64) -> Result<(Option<Found>, u64), BackupError> {
        let mut after_ms = 0;
        while index < end {
            let entries = self.starting_at(index + 1).await?;
            index = entries.last().map_or(end, |entry| entry.index);
            for entry in &entries {
                after_ms = after_ms.max(entry.after_ms);
                if entry.is_command {
                    let last = entries.iter().rfind(|other| other.by_ms == entry.by_ms).unwrap_or(entry);
                    return Ok((Some((last.index, last.by_ms)), after_ms));
                }
            }
        }
        Ok((None, after_ms))
    }

    /// Finds an entry up to `index` that is recorded as committed after `time_ms`.
    async fn earlier_entry_after(&self, index: u64, time_ms: u64) -> Result<Option<Found>, BackupError> {
        let limit = time_ms.saturating_add(TOLERANCE_MS);
        let suspects: Vec<Object> =
            self.chain.logs.iter().filter(|log| log.first <= index && log.time_ms > limit).copied().collect();
        for object in suspects {
            let log = match self.reading.log(object).await {
                Err(error) if error.is_damage() => continue,
                log => log?,
            };
            if let Some(entry) = timed(&log).iter().find(|entry| entry.index <= index && entry.after_ms > limit) {
                return Ok(Some((entry.index, entry.by_ms)));
            }
        }
        Ok(None)
    }

    /// Returns consecutive entries from `index` on, each with the closest bounds that any of its copies has.
    async fn starting_at(&self, index: u64) -> Result<Vec<Timed>, BackupError> {
        let (mut merged, mut damage) = (None::<Vec<Timed>>, None);
        for object in self.chain.logs_between(index.saturating_sub(1), index) {
            let mut entries = match self.reading.log(object).await {
                Ok(log) => timed(&log).split_off((index - object.first) as usize),
                Err(error) if error.is_damage() => {
                    damage = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if let Some(others) = &merged {
                entries.truncate(others.len());
                for (entry, other) in entries.iter_mut().zip(others) {
                    (entry.after_ms, entry.by_ms) = (entry.after_ms.max(other.after_ms), entry.by_ms.min(other.by_ms));
                }
            }
            merged = Some(entries);
        }
        let Some(mut merged) = merged else { return damage.map_or(Ok(Vec::new()), Err) };
        // Another copy begins there.
        if let Some(log) = self.chain.logs.iter().find(|log| log.first > index) {
            merged.retain(|entry| entry.index < log.first);
        }
        Ok(merged)
    }
}

fn timed(log: &LogObject) -> Vec<Timed> {
    let first = log.entries[0].index;
    let time = |entry: &d_engine::Entry| {
        let mark = log.marks.get(log.marks.partition_point(|mark| mark.index < entry.index));
        let (after_ms, by_ms) = mark.map_or((0, u64::MAX), |mark| {
            // 0.3.1 recorded no lower bound. An entry that it noted together with one of a later term was applied after a restart.
            let is_late = log.entries[(mark.index - first) as usize].term > entry.term;
            (mark.after_ms.unwrap_or(if is_late { 0 } else { mark.time_ms }), mark.time_ms)
        });
        Timed { index: entry.index, is_command: entry.kind == EntryKind::Command, after_ms, by_ms }
    };
    log.entries.iter().map(time).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;
    use crate::log_object::{Builder, Mark};
    use crate::name::Kind;
    use crate::{Backup, BackupOptions};

    /// Each object has one command, given by its index and its bounds in seconds. Returns the entry at each time, or 0 if it is refused.
    async fn found<const N: usize>(objects: &[(u64, Option<u64>, u64)], times: [u64; N]) -> [u64; N] {
        let backup = Backup::new(Arc::new(InMemory::new()), BackupOptions::default());
        let mut stored = vec![Object::new(Kind::Base, 1, 1..=1, 100_000)];
        for &(index, after, by) in objects {
            let mut builder = Builder::after(index - 1);
            builder.push(&[d_engine::Entry::new(index, 1, EntryKind::Command, "x")]).unwrap();
            let mark = Mark { time_ms: by * 1000, index, after_ms: after.map(|after| after * 1000) };
            let object = Object::new(Kind::Log, 1, index..=index, mark.time_ms);
            stored.push(backup.bucket.put_log(object, builder.finish(1, &[mark])).await.unwrap());
        }
        let timeline = Timeline { chain: &Chain::new(stored), reading: Reading::new(&backup, |_, _| {}) };
        let mut found = [0; N];
        for (found, time) in found.iter_mut().zip(times) {
            match timeline.find(time * 1000).await {
                Ok(Position::At((index, _))) => *found = index,
                Ok(Position::Outside(_)) => {}
                Err(error) => assert!(error.to_string().contains("on either side"), "{error}"),
            }
        }
        found
    }

    /// Entries 2 to 5 were really committed at 120, 130, 140 and 150 s, and entry 3 has the given bounds.
    async fn with_third(copies: &[(Option<u64>, u64)]) -> [u64; 4] {
        let mut objects = vec![(2, Some(120), 120), (4, Some(140), 140), (5, Some(150), 150)];
        objects.extend(copies.iter().map(|(after, by)| (3, *after, *by)));
        found(&objects, [115, 125, 135, 145]).await
    }

    #[tokio::test]
    async fn a_time_gives_the_right_entry_or_is_refused() {
        assert_eq!(with_third(&[(Some(130), 130)]).await, [1, 2, 3, 4]);
        assert_eq!(with_third(&[(Some(0), 139)]).await, [1, 0, 0, 4], "a restart");
        assert_eq!(with_third(&[(Some(130), 130), (Some(0), 900)]).await, [1, 2, 3, 4], "a second upload");
        assert_eq!(with_third(&[(Some(130), 900)]).await, [1, 2, 0, 4], "a jump ahead");
        assert_eq!(with_third(&[(Some(30), 130)]).await, [1, 0, 3, 4], "a jump back");
        assert_eq!(with_third(&[(Some(900), 900)]).await, [1, 0, 0, 0], "a leader that started ahead");
        assert_eq!(with_third(&[(Some(30), 30)]).await, [0, 0, 0, 4], "a leader that started behind");
        assert_eq!(with_third(&[(None, 900)]).await, [1, 0, 0, 0], "a jump under 0.3.1");
    }
}
