//! Deletes expired objects, without trusting any one reading of a wall clock.
//!
//! A base is old enough if this process has known it that long by the monotonic clock. Otherwise, both the times in the names and the
//! store's own times must say so, each without its largest step, which may be a jump of the clock.

use std::time::Duration;

use crate::BackupError;
use crate::chain::Chain;
use crate::member::Member;
use crate::name::Object;
use crate::record::{Fact, Writer};

impl Member<'_> {
    pub(crate) async fn delete_expired(&self, me: Writer, chain: &Chain) -> Result<(), BackupError> {
        let Some(keep) = self.options.keep else { return Ok(()) };
        let (now, usable) = (self.now(), self.state().usable(chain));
        let is_old = |base: &Object| {
            let seen = self.state().bases.get(&(base.last, base.time_ms)).copied();
            seen.is_some_and(|(seen, _)| seen.elapsed() >= keep) || proven_age(chain, base, now.earliest_ms) >= keep
        };
        let Some(kept) = usable.oldest_needed(is_old) else { return Ok(()) };
        let [bases, logs] = chain.before(&kept);
        // What precedes the oldest usable base may be the remains of damage, which have not expired, or of an interrupted run.
        let has_expired = usable.bases.iter().any(is_old) || chain.records.expired_before() >= kept.last;
        if !has_expired || bases.is_empty() && logs.is_empty() {
            return Ok(());
        }
        self.bucket.put_record(me.record(Fact::Expired, kept.last)).await?;
        // Oldest first, and before the log, so that an interruption leaves no base without the log that follows it.
        for base in bases {
            self.bucket.delete(vec![base.path()]).await?;
        }
        self.bucket.delete(logs.iter().map(Object::path).collect()).await?;
        self.bucket
            .discard(
                chain.records.of([Fact::Expired, Fact::Unchecked]).filter(|record| record.index < kept.last).collect(),
            )
            .await;
        Ok(())
    }
}

fn proven_age(chain: &Chain, base: &Object, now_ms: u64) -> Duration {
    let later = || chain.objects().filter(|object| object.last > base.last);
    let named = span(base.time_ms, later().map(|object| object.time_ms.min(now_ms)).chain([now_ms]));
    Duration::from_millis(named.min(span(base.modified_ms, later().map(|object| object.modified_ms))))
}

/// Returns the time from `start` to the latest of `times`, without the largest step between two of them.
fn span(start: u64, times: impl Iterator<Item = u64>) -> u64 {
    let mut times: Vec<u64> = times.filter(|time| *time > start).chain([start]).collect();
    times.sort_unstable();
    let steps = times.windows(2).map(|pair| pair[1] - pair[0]);
    steps.clone().sum::<u64>() - steps.fold(0, u64::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::Kind;

    /// The age of the first object, given the named and the stored time of each.
    fn age(named: [u64; 4], stored: [u64; 4]) -> u128 {
        let object = |at: usize| Object {
            modified_ms: stored[at],
            ..Object::new(Kind::Base, 1, at as u64..=at as u64, named[at])
        };
        proven_age(&Chain::new((0..4).map(object).collect()), &object(0), named[3]).as_millis()
    }

    #[test]
    fn a_wrong_clock_makes_no_base_older_than_it_is() {
        let right = [5000, 5010, 5020, 5030];
        assert_eq!(age(right, right), 20);
        for wrong in [[5000, 5010, 9020, 9030], [5000, 9010, 5020, 5030], [0, 10, 5020, 5030], [5000, 10, 20, 5030]] {
            assert!(age(wrong, wrong) <= 30, "the store shares the clock: {wrong:?}");
        }
        let racing = [5000, 6000, 7000, 8000];
        assert_eq!((age(racing, right), age(right, racing)), (20, 20));
    }
}
