//! A member's bounded record of when entries were committed.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::log_object::Mark;

/// During a long outage, the marks are thinned when there are this many.
const MARKS_MAX: usize = 100_000;
/// This many marks outlast their upload, so that entries keep their times if they are uploaded again.
const UPLOADED_MAX: usize = 20_000;
const SPACING_MS_MIN: u64 = 200;

#[derive(Default)]
pub(crate) struct Marks {
    /// Oldest first, each with the moment at which its first entry was seen.
    list: VecDeque<(Mark, Instant)>,
    /// Unless this is 0, time is divided into periods of this length, and the marks in each are merged.
    spacing_ms: u64,
    /// The entries that have no mark yet were committed after this time. It is 0 until a quorum has confirmed that.
    pub(crate) after_ms: u64,
    uploaded: u64,
}

impl Marks {
    /// Notes that the entries up to `index` have been applied by `time_ms`.
    pub(crate) fn push(&mut self, index: u64, time_ms: u64) {
        if index <= self.list.back().map_or(0, |(mark, _)| mark.index) {
            return;
        }
        self.append(Mark { time_ms, index, after_ms: Some(self.after_ms) }, Instant::now());
        while self.list.len() >= MARKS_MAX {
            self.spacing_ms = self.spacing_ms.saturating_mul(2).max(SPACING_MS_MIN);
            std::mem::take(&mut self.list).into_iter().for_each(|(mark, seen)| self.append(mark, seen));
        }
    }

    fn append(&mut self, mark: Mark, seen: Instant) {
        let spacing = self.spacing_ms;
        match self.list.back_mut() {
            Some((last, _))
                if spacing > 0 && last.index > self.uploaded && last.time_ms / spacing == mark.time_ms / spacing =>
            {
                *last = Mark { after_ms: last.after_ms, ..mark };
            }
            _ => self.list.push_back((mark, seen)),
        }
    }

    /// Returns the marks for the entries `first..=last`, which must have been pushed. The last mark is for `last`.
    pub(crate) fn of(&self, first: u64, last: u64) -> Vec<Mark> {
        let marks = self.list.iter().take(self.position(last) + 1).skip(self.position(first));
        marks.map(|(mark, _)| Mark { index: mark.index.min(last), ..*mark }).collect()
    }

    /// Returns the age of the oldest entry that has not been uploaded.
    pub(crate) fn lag(&self) -> Option<Duration> {
        self.list.get(self.position(self.uploaded + 1)).map(|(_, seen)| seen.elapsed())
    }

    /// Notes the end of the backup, and returns to full precision once there is room.
    pub(crate) fn set_uploaded(&mut self, index: u64) {
        self.uploaded = index;
        let surplus = self.position(index).saturating_sub(UPLOADED_MAX);
        if surplus > 0 {
            self.list.drain(..surplus);
            // The first mark now stands for all earlier entries too.
            self.list[0].0.after_ms = Some(0);
        }
        if self.list.len() < MARKS_MAX / 4 {
            self.spacing_ms = 0;
        }
    }

    /// Returns the position of the mark that covers an entry.
    fn position(&self, index: u64) -> usize {
        self.list.partition_point(|(mark, _)| mark.index < index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_stay_true_when_they_are_thinned_uploaded_or_dropped() {
        const DAY: u64 = 864_000;
        let (mut marks, time) = (Marks::default(), |index| 1_798_103_640_007 + index * 100);
        let push = |marks: &mut Marks, index| {
            marks.push(index, time(index));
            marks.after_ms = time(index);
        };
        (1..=DAY).for_each(|index| push(&mut marks, index));
        let all = marks.of(1, DAY);
        assert!(all.len() < MARKS_MAX && all[0].after_ms == Some(0));
        for pair in all.windows(2) {
            assert_eq!((pair[1].after_ms, pair[1].time_ms), (Some(time(pair[0].index)), time(pair[1].index)));
            assert!(pair[1].time_ms - pair[0].time_ms <= 1600);
        }

        let recent = marks.of(DAY - 100, DAY);
        marks.set_uploaded(DAY);
        assert_eq!((marks.of(DAY - 100, DAY), marks.lag()), (recent, None));
        assert_eq!(marks.of(500, 600)[0].after_ms, Some(0), "these times are no longer known");
        (DAY + 1..=DAY + 10).for_each(|index| push(&mut marks, index));
        assert_eq!(marks.of(DAY + 1, DAY + 10).len(), 10, "the outage is over");
    }
}
