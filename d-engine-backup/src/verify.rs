//! Checks that a backup can be restored, by restoring all of it.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::path::Path;

use d_engine::Error;
use d_engine::archive::Archive;
use d_engine::recovery::{DataCheck, NodeStores, check_archive, state_digest};
use futures_util::StreamExt as _;

use crate::name::Object;
use crate::reading::Reading;
use crate::writer::random_id;
use crate::{Backup, BackupError, blocking};

/// The result of [`Backup::verify`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Verified {
    /// The number of objects that were checked.
    pub objects: u64,
    /// Their stored size, in bytes.
    pub bytes: u64,
    /// The number of entries that were replayed.
    pub entries: u64,
    /// The number of bases that were found equal to the result of a replay.
    pub compared: u64,
    /// The number of objects that are not encrypted. A key does not authenticate these.
    pub unencrypted_objects: u64,
    /// One sentence for each damaged or missing object, each gap, each base that differs from the replay, and a second writer. Empty if
    /// the backup is intact.
    pub problems: Vec<String>,
    /// The entries within the range of the backup that cannot be restored because of these problems.
    pub unrestorable: Vec<RangeInclusive<u64>>,
    /// One sentence for each base that could not be compared with another replica when it was taken, or with the replay now, and
    /// for each base whose data the state machine could not [check](check_archive).
    pub unchecked: Vec<String>,
}

impl Backup {
    /// Downloads and checks every object, replays the log from each base to the next, and compares the result with that base.
    ///
    /// Two states are compared by their [digests](d_engine::StateMachine::begin_digest). If the state machine has none and the snapshots
    /// are not identical, the base is not counted as compared. Temporary files are created in `work_dir`, which needs room for about five
    /// copies of the state. The other arguments are those of [`fetch`](Self::fetch).
    ///
    /// # Errors
    /// Fails if the check cannot be completed, for example because the store is unreachable or the key is wrong. With keys, it also
    /// fails at an unencrypted object, unless that is [allowed](Self::allow_unencrypted). Damage is not an error; see
    /// [`Verified::problems`].
    pub async fn verify(
        &self,
        cluster: Option<u128>,
        open: impl Fn(&Path) -> Result<NodeStores, Error> + Clone + Send + Sync + 'static,
        work_dir: &Path,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<Verified, BackupError> {
        let chain = self.chain_of(cluster).await?;
        let stretches = chain.stretches();
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix("d-engine-verify-").permissions(private).tempdir_in(work_dir);
        let dir = dir.map_err(|error| Error::io(format!("creating a directory in {}", work_dir.display()), error))?;
        let reading = Reading::new(self, progress);
        let mut check = Check { reading, open, dir: dir.path(), work_dir, verified: Verified::default() };
        check.verified.objects = stretches.iter().map(|stretch| stretch.objects).sum();
        check.verified.bytes = stretches.iter().map(|stretch| stretch.bytes).sum();
        check.reading.notes().total = check.verified.bytes;
        for stretch in &stretches {
            let bases = chain.bases_in(stretch);
            let mut replayed = None;
            for (at, base) in bases.iter().enumerate() {
                check.verified.unchecked.extend(chain.records.doubt_about(base));
                let to = bases.get(at + 1).map_or(stretch.last_index, |next| next.last);
                replayed = check.base_and_log(base, replayed, chain.logs_between(base.last, to), to).await?;
            }
            if let Some(entries) = chain.missing_after(stretch) {
                check.reading.note_damage(&BackupError::Missing { url: self.url().to_owned(), entries });
            }
        }
        let fork = Reading::new(self, |_, _| {}).fork(&chain, u64::MAX).await?;
        let notes = check.reading.notes();
        let mut problems = notes.damage.clone();
        let missing: Vec<_> = stretches.iter().filter_map(|stretch| chain.missing_after(stretch)).collect();
        for (first, last) in chain.unrestorable(&HashSet::new()).into_iter().map(RangeInclusive::into_inner) {
            if !missing.iter().any(|entries| entries.contains(&first)) {
                problems.push(format!(
                    "{} has a gap from entry {first} to {last}; objects were deleted, or an outage exceeded backup.backlog_bytes",
                    self.url()
                ));
            }
        }
        problems.extend(fork.map(|fork| fork.to_string()).into_iter().chain(check.reading.rival(&chain)));
        Ok(Verified {
            unrestorable: chain.unrestorable(&notes.damaged),
            unencrypted_objects: notes.unencrypted.len() as u64,
            problems,
            ..check.verified
        })
    }
}

struct Check<'a, F> {
    reading: Reading,
    open: F,
    /// Holds the downloads, and is removed at the end.
    dir: &'a Path,
    /// Replays run directly in this directory, so that a later run finds their records of the remote stores that they have left.
    work_dir: &'a Path,
    verified: Verified,
}

impl<F: Fn(&Path) -> Result<NodeStores, Error> + Clone + Send + Sync + 'static> Check<'_, F> {
    /// Compares `base` with the replay that led to it, and returns the replay from `base` to entry `to`, unless damage prevents it.
    async fn base_and_log(
        &mut self,
        base: &Object,
        replayed: Option<Archive>,
        logs: Vec<Object>,
        to: u64,
    ) -> Result<Option<Archive>, BackupError> {
        match self.try_base_and_log(base, replayed, logs.clone(), to).await {
            Ok(archive) => return Ok(Some(archive)),
            Err(error) if error.is_damage() => self.reading.note_damage(&error),
            Err(error) => return Err(error),
        }
        // The replay has stopped at the first problem; reading the objects notes the others.
        let mut logs = self.reading.logs(logs);
        while let Some((_, log)) = logs.next().await {
            if let Some(error) = log.err().filter(|error| !error.is_damage()) {
                return Err(error);
            }
        }
        Ok(None)
    }

    async fn try_base_and_log(
        &mut self,
        base: &Object,
        replayed: Option<Archive>,
        logs: Vec<Object>,
        to: u64,
    ) -> Result<Archive, BackupError> {
        let archive = self.reading.base(base, self.dir).await?;
        let (mut archive, data) = check_archive(archive, self.open.clone(), self.work_dir).await?;
        match data {
            DataCheck::Damaged(why) => {
                return Err(self
                    .reading
                    .bucket
                    .damaged(base, format!("the state machine cannot read its data: {why}")));
            }
            DataCheck::NotChecked(why) => {
                self.verified
                    .unchecked
                    .push(format!("the data of the base at entry {} was not checked: {why}", base.last));
            }
            _ => {}
        }
        if let Some(mut replayed) = replayed {
            let mut is_equal = (replayed.head().digest == archive.head().digest).then_some(true);
            if is_equal.is_none() {
                let (expected, found);
                (replayed, expected) = state_digest(replayed, self.open.clone(), self.work_dir).await?;
                (archive, found) = state_digest(archive, self.open.clone(), self.work_dir).await?;
                is_equal = expected.zip(found).map(|(expected, found)| expected == found);
            }
            drop(replayed);
            self.verified.compared += u64::from(is_equal == Some(true));
            if is_equal.is_none() {
                let why = "was not compared with the replay, because the state machine offers no digest";
                self.verified.unchecked.push(format!("the base at entry {} {why}", base.last));
            }
            if is_equal == Some(false) {
                let why = "its state differs from a replay of the log since the previous base; the state machine is not \
                           deterministic, or the state of the node that uploaded one of these bases was damaged";
                self.reading.note_damage(&self.reading.bucket.damaged(base, why.to_owned()));
            }
        }
        let out = self.work_dir.join(format!("d-engine-verify-{:016x}.replayed", random_id()));
        self.reading.replay(archive, logs, to, self.open.clone(), &out).await?;
        self.verified.entries += to - base.last;
        let open = move || {
            let archive = Archive::open(&out);
            // The open file stays readable.
            std::fs::remove_file(&out).map_err(|error| Error::io(format!("removing {}", out.display()), error))?;
            Ok(archive?)
        };
        blocking(open).await
    }
}
