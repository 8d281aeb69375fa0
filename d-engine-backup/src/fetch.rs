//! Turns a point in the backup into an ordinary archive.
//!
//! If each member replayed the log for itself, two could stop at different entries and still form one cluster. With one archive for all,
//! they cannot.

use std::path::Path;
use std::time::SystemTime;

use d_engine::Error;
use d_engine::archive::ArchiveHead;
use d_engine::recovery::NodeStores;
use futures_util::StreamExt as _;

use crate::chain::{Chain, Stretch};
use crate::log_object::Mark;
use crate::reading::Reading;
use crate::time::{from_ms, to_ms};
use crate::{Backup, BackupError, format_time};

/// Returns the first and last index, or time, of a stretch.
type RangeOf = fn(&Stretch) -> (u64, u64);

/// A point in the history of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Point {
    /// The last entry that was uploaded.
    Latest,
    /// The state after the entry with this index.
    Index(u64),
    /// The last entry that is known to have been applied by this time, on the clock of the member that uploaded it. The state includes no
    /// later write, but can lack those of the last 100 ms before this time, or more after a long outage of the store.
    Time(SystemTime),
}

/// The result of [`Backup::fetch`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Fetched {
    /// The header of the new archive. Its last entry is the last command at or before `index`.
    pub head: ArchiveHead,
    /// The archive holds the state after this entry.
    pub index: u64,
    /// A time by which that entry had been applied.
    pub time: SystemTime,
    /// The index of the base that the replay began with.
    pub base_index: u64,
    /// The number of objects that were read and are not encrypted. A key does not authenticate these.
    pub unencrypted_objects: u64,
    /// Damaged objects that were not needed, because others hold the same data.
    pub skipped: Vec<String>,
}

impl Backup {
    /// Saves the state at the point `to` as a new archive at `out`, which is durable when this returns.
    ///
    /// `cluster` is required only if the location holds several clusters. `open` must open the cluster's kind of state machine in the
    /// empty directory that it is given, on any backend. Temporary files are created next to `out`. `progress` is called with the number
    /// of bytes read so far and the total.
    ///
    /// # Errors
    /// Fails if `out` exists, if the point is not in the backup, or if an object that it needs is missing, damaged or encrypted with
    /// another key. With keys, it also fails at an unencrypted object, unless that is [allowed](Self::allow_unencrypted). It
    /// never returns an earlier state instead.
    ///
    /// # Cancel safety
    /// Dropping the future never leaves a partial archive at `out`.
    pub async fn fetch(
        &self,
        cluster: Option<u128>,
        to: Point,
        open: impl FnOnce(&Path) -> Result<NodeStores, Error> + Send + 'static,
        out: &Path,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<Fetched, BackupError> {
        if out.symlink_metadata().is_ok() {
            return Err(Error::invalid(format!("{} already exists and was not overwritten", out.display())).into());
        }
        let chain = self.chain_of(cluster).await?;
        let stretch = self.stretch_with(&chain, to)?;
        let Mark { index, time_ms } = self.resolve(&chain, &stretch, to).await?;
        let reading = Reading::new(self, progress);
        let dir = out.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut bases = chain.bases_in(&stretch);
        bases.retain(|base| base.last <= index);
        let (base, archive, logs) = loop {
            let base = bases.pop().expect("a stretch begins with a base, and the loop ends at the first one");
            let logs = chain.logs_between(base.last, index);
            reading.notes().total = base.size + logs.iter().map(|log| log.size).sum::<u64>();
            match reading.base(&base, dir).await {
                Err(error) if error.is_damage() && !bases.is_empty() => {}
                archive => break (base, archive?, logs),
            }
        };
        let head = reading.replay(archive, logs, index, open, out).await?;
        let notes = reading.notes();
        let (unencrypted_objects, skipped) = (notes.unencrypted.len() as u64, notes.damage.clone());
        Ok(Fetched { head, index, time: from_ms(time_ms), base_index: base.last, unencrypted_objects, skipped })
    }

    /// Finds the stretch that holds a point, or says which points are nearest.
    fn stretch_with(&self, chain: &Chain, point: Point) -> Result<Stretch, BackupError> {
        let (stretches, url) = (chain.stretches(), self.url().to_owned());
        let (wanted, range): (u64, RangeOf) = match point {
            Point::Time(time) => (to_ms(time), |stretch| (to_ms(stretch.first_time), to_ms(stretch.last_time))),
            Point::Index(index) => (index, |stretch| (stretch.first_index, stretch.last_index)),
            Point::Latest => (u64::MAX, |stretch| (stretch.first_index, stretch.last_index)),
        };
        let begun = stretches.iter().take_while(|stretch| range(stretch).0 <= wanted).count();
        let (before, after) = (begun.checked_sub(1).map(|at| &stretches[at]), stretches.get(begun));
        if let Some(stretch) = before {
            match chain.missing_after(stretch) {
                _ if wanted <= range(stretch).1 => return Ok(stretch.clone()),
                Some(entries) => return Err(BackupError::Missing { url, entries }),
                None if point == Point::Latest => return Ok(stretch.clone()),
                None => {}
            }
        }
        let end = |stretch: &Stretch| format!("{} (entry {})", format_time(stretch.last_time), stretch.last_index);
        let start = |stretch: &Stretch| format!("{} (entry {})", format_time(stretch.first_time), stretch.first_index);
        let point = match point {
            Point::Time(time) => format_time(time),
            _ => format!("entry {wanted}"),
        };
        let why = match (before.map(end), after.map(start)) {
            (None, None) => return Err(BackupError::Empty { url }),
            (None, Some(start)) => format!("{point} is before the oldest point in {url}, which is {start}"),
            (Some(end), Some(start)) => format!("{point} is in a gap in {url}, between {end} and {start}"),
            (Some(end), None) => format!(
                "{point} is after the newest point in {url}, which is {end}; later writes, if there were any, have not \
                 been uploaded. To fetch the newest point, give no time or index"
            ),
        };
        Err(BackupError::OutOfRange { why })
    }

    /// Finds the entry at a point in `stretch`. This downloads at most the log objects around that entry.
    async fn resolve(&self, chain: &Chain, stretch: &Stretch, point: Point) -> Result<Mark, BackupError> {
        let (bases, reading) = (chain.bases_in(stretch), Reading::new(self, |_, _| {}));
        let Point::Time(time) = point else {
            let index = if let Point::Index(index) = point { index } else { stretch.last_index };
            let later = chain.logs.iter().chain(&bases).filter(|object| object.last >= index);
            let nearest =
                later.min_by_key(|object| (object.last, object.time_ms)).expect("a stretch ends with an object");
            let mut time_ms = nearest.time_ms;
            // If the object is damaged, the replay reports that.
            if (nearest.first..nearest.last).contains(&index)
                && let Some((_, Ok(log))) = reading.logs(vec![*nearest]).next().await
            {
                time_ms = log.marks.iter().find(|mark| mark.index >= index).map_or(time_ms, |mark| mark.time_ms);
            }
            return Ok(Mark { time_ms, index });
        };
        // Every scan stops at the first later time, so that a clock that was set back cannot bring in later writes.
        let wanted = to_ms(time);
        let base = bases.iter().take_while(|base| base.time_ms <= wanted).last().expect("the time is in the stretch");
        let mut found = Mark { time_ms: base.time_ms, index: base.last };
        let mut damage = None;
        for object in chain.logs_between(base.last, stretch.last_index) {
            if object.first > found.index + 1 {
                break;
            } else if object.last <= found.index {
                continue;
            }
            let marks = match object.time_ms <= wanted {
                true => vec![Mark { time_ms: object.time_ms, index: object.last }],
                false => match reading.logs(vec![object]).next().await.expect("one object was requested").1 {
                    Ok(log) => log.marks,
                    Err(error) if error.is_damage() => {
                        damage = Some(error);
                        continue;
                    }
                    Err(error) => return Err(error),
                },
            };
            let earlier = marks.iter().take_while(|mark| mark.time_ms <= wanted).last();
            found = earlier.copied().filter(|mark| mark.index > found.index).unwrap_or(found);
            if found.index < object.last {
                return Ok(found);
            }
        }
        damage.filter(|_| found.index < stretch.last_index).map_or(Ok(found), Err)
    }
}
