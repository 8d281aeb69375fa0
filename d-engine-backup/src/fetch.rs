//! Turns a point in the backup into an ordinary archive.
//!
//! If each member replayed the log for itself, two could stop at different entries and still form one cluster. With one archive for all,
//! they cannot.

use std::path::Path;
use std::time::SystemTime;

use d_engine::Error;
use d_engine::archive::ArchiveHead;
use d_engine::recovery::NodeStores;

use crate::chain::Stretch;
use crate::reading::Reading;
use crate::time::{from_ms, to_ms};
use crate::timeline::{Position, Timeline};
use crate::{Backup, BackupError, format_time};

/// A point in the history of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Point {
    /// The last entry that was uploaded.
    Latest,
    /// The state after the entry with this index.
    Index(u64),
    /// The last entry that is known to have been applied by this time, on the clock of the member that uploaded it. The state includes no
    /// later write, but can lack those of the last 100 ms before this time, and at most of the last second. If the recorded times
    /// cannot guarantee that, the point is refused.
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
    /// Reasons to doubt the state: a second cluster has used the location, or the base was not compared with another replica.
    pub warnings: Vec<String>,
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
    /// never returns an earlier state instead. If two clusters have uploaded, later points can be fetched only by index.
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
        let timeline = Timeline { chain: &chain, reading: Reading::new(self, |_, _| {}) };
        let (stretch, index, time_ms) = self.resolve(&timeline, to).await?;
        // A fork after the entry at a time can still be the reason that this entry was chosen.
        let doubted = if matches!(to, Point::Index(_)) { index } else { index + 1 };
        let warning = match timeline.reading.fork(&chain, doubted).await? {
            Some(fork) if !matches!(to, Point::Index(_)) => return Err(fork),
            fork => fork.map(|fork| fork.to_string()),
        };
        let mut warnings: Vec<_> = warning.into_iter().chain(timeline.reading.rival(&chain)).collect();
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
        warnings.extend(chain.records.doubt_about(&base));
        let head = reading.replay(archive, logs, index, open, out).await?;
        let notes = reading.notes();
        let (unencrypted_objects, skipped) = (notes.unencrypted.len() as u64, notes.damage.clone());
        Ok(Fetched {
            head,
            index,
            time: from_ms(time_ms),
            base_index: base.last,
            unencrypted_objects,
            skipped,
            warnings,
        })
    }

    /// Finds the stretch, the entry and the time of a point, or says which points are nearest.
    async fn resolve(&self, timeline: &Timeline<'_>, point: Point) -> Result<(Stretch, u64, u64), BackupError> {
        let (chain, url) = (timeline.chain, self.url().to_owned());
        let stretches = chain.stretches();
        let (wanted, time_ms) = match point {
            Point::Time(time) => match timeline.find(to_ms(time)).await? {
                Position::At((index, time_ms)) => (Some(index), Some(time_ms)),
                Position::Outside(after) => (after, None),
            },
            Point::Index(index) => (Some(index), None),
            Point::Latest => (Some(u64::MAX), None),
        };
        let begun = stretches.iter().take_while(|stretch| Some(stretch.first_index) <= wanted).count();
        let (before, after) = (begun.checked_sub(1).map(|at| &stretches[at]), stretches.get(begun));
        let wanted = wanted.unwrap_or(0);
        if let Some(stretch) = before {
            let index = wanted.min(stretch.last_index);
            match (time_ms, chain.missing_after(stretch)) {
                (Some(time_ms), _) => return Ok((stretch.clone(), index, time_ms)),
                (_, missing) if point == Point::Index(index) || point == Point::Latest && missing.is_none() => {
                    return Ok((stretch.clone(), index, timeline.time_of(index).await));
                }
                (_, Some(entries)) => return Err(BackupError::Missing { url, entries }),
                (_, None) => {}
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
}
