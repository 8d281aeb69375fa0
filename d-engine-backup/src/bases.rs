//! Decides when the leader takes a base, and uploads it.

use std::convert::Infallible;
use std::time::Duration;

use d_engine::recovery::SnapshotSource;
use tokio::time::{Instant, sleep, sleep_until};

use crate::base_check::Checked;
use crate::chain::Chain;
use crate::member::{Job, Member, SLOW, TICK};
use crate::name::{Kind, Object};
use crate::record::{Fact, Record, Writer};
use crate::writer::random_id;
use crate::{Backup, BackupError};

/// The log since the last base causes a new base only once it exceeds this size, as well as the size of that base.
const LOG_PER_BASE_MIN: u64 = 64 << 20;
/// The longest time between two listings of the whole backup.
const RETENTION_INTERVAL: Duration = Duration::from_secs(3600);
/// A base whose time is further in the future than this has an unknown age.
const SKEW_MS_MAX: u64 = 60_000;

impl Backup {
    /// Asks the leader, through the store, for a new base. Waits until there is one, and returns its index.
    ///
    /// `cluster` is required only if the location holds several clusters. This waits indefinitely while no leader uploads.
    ///
    /// # Errors
    /// Fails if the location holds no backup of the cluster, or if the store cannot be listed or written.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the request.
    pub async fn request_base(&self, cluster: Option<u128>) -> Result<u64, BackupError> {
        let backup = self.patient();
        let (bucket, cluster) = (&backup.bucket, backup.choose(cluster).await?);
        let before = bucket.list(Kind::Base, cluster, 0).await?;
        bucket.put_record(Writer { cluster, term: 0, node: 0, id: random_id() }.record(Fact::Base, 0)).await?;
        loop {
            sleep(self.options.interval.min(Duration::from_secs(1))).await;
            if let Some(base) = bucket.list(Kind::Base, cluster, 0).await?.iter().find(|base| !before.contains(base)) {
                return Ok(base.last);
            }
        }
    }
}

impl Member<'_> {
    pub(crate) async fn keep_bases(&self, me: Writer) -> Infallible {
        // The credentials may not allow deleting a request.
        let mut served = Vec::new();
        loop {
            let outcome = self.maintain(me, &mut served).await;
            let pause = if outcome.is_ok() { TICK } else { self.options.interval.saturating_mul(SLOW) };
            self.note(Job::Base, outcome);
            sleep(pause).await;
        }
    }

    /// Deletes what has expired, and uploads the next base if it becomes due within an hour.
    async fn maintain(&self, me: Writer, served: &mut Vec<Record>) -> Result<(), BackupError> {
        self.uploaded_up_to(0).await;
        let (listed, round) = (Instant::now(), self.state().round);
        let uploaded_bytes = self.state().uploaded_bytes;
        let chain = self.bucket.chain(me.cluster).await?;
        self.note_bases(&chain);
        let Some(base) = self.state().usable(&chain).bases.pop() else {
            self.start_again("there is no usable base");
            return Ok(());
        };
        let log_bytes: u64 = chain.logs_between(base.last, u64::MAX).iter().map(|log| log.size).sum();
        // The base is known to be current up to entry `current`.
        let (mut current, mut untrimmed) = (base.last, Some(chain));
        while listed.elapsed() < RETENTION_INTERVAL {
            let stored = self.uploaded_up_to(0).await;
            if self.state().round != round {
                break;
            }
            if let Some(chain) = untrimmed.take_if(|_| self.state().is_audited()) {
                self.note(Job::Retention, self.delete_expired(me, &chain).await);
            }
            let requests = self.state().base_requests.clone();
            let is_requested = requests.iter().any(|request| !served.contains(request));
            let is_forced = is_requested || self.state().needs_base;
            let is_outgrown =
                log_bytes + (self.state().uploaded_bytes - uploaded_bytes) > base.size.max(LOG_PER_BASE_MIN);
            if is_forced || stored > current && (is_outgrown || self.age(&base) >= self.options.base_interval) {
                let (object, source) = self.snapshot(me.cluster).await?;
                if is_forced || object.last > base.last {
                    let checked = self.check_state().await?;
                    // A base that is ahead of the log would look like the end of a gap.
                    self.uploaded_up_to(object.last).await;
                    self.put_base(object, source, checked).await?;
                    if is_requested {
                        served.clone_from(&requests);
                        // A rival that is still running announces itself again.
                        let records = self.bucket.records(me.cluster).await?;
                        let mut obsolete: Vec<_> = records.of([Fact::Rival]).chain(requests).collect();
                        obsolete.extend(
                            records
                                .of([Fact::Refused])
                                .flat_map(|refusal| [refusal.writer.record(Fact::Asks, 0), refusal]),
                        );
                        self.bucket.discard(obsolete).await;
                    }
                    break;
                }
                // There were only no-ops and membership changes, which a snapshot does not include.
                current = stored;
            }
            self.note(Job::Base, Ok(()));
            sleep(TICK).await;
        }
        Ok(())
    }

    /// Reads the wall clock once for each new base. From then on, its age follows the monotonic clock.
    pub(crate) fn note_bases(&self, chain: &Chain) {
        let (now, mut state) = (self.now(), self.state());
        for base in &chain.bases {
            let age = match base.time_ms > now.latest_ms + SKEW_MS_MAX {
                true => Duration::MAX,
                false => Duration::from_millis(now.earliest_ms.saturating_sub(base.time_ms)),
            };
            state.bases.entry((base.last, base.time_ms)).or_insert((Instant::now(), age));
        }
        let oldest = chain.bases.first().map_or(0, |base| base.last);
        state.bases.retain(|(index, _), _| *index >= oldest);
        state.unchecked_bases.retain(|(index, _)| *index >= oldest);
    }

    fn age(&self, base: &Object) -> Duration {
        let seen = self.state().bases.get(&(base.last, base.time_ms)).copied();
        seen.map_or(Duration::ZERO, |(seen, age)| age.saturating_add(seen.elapsed()))
    }

    /// Takes the snapshot for a base. Even if uploads keep failing, this takes at most a fifth of the time.
    pub(crate) async fn snapshot(&self, cluster: u128) -> Result<(Object, Box<dyn SnapshotSource>), BackupError> {
        let earliest = self.state().next_snapshot;
        sleep_until(earliest.unwrap_or_else(Instant::now)).await;
        let started = Instant::now();
        let source = self.node.fetch_snapshot(true).await;
        self.state().next_snapshot = Some(started + started.elapsed() * 5);
        let source = source?;
        let index = source.head().metadata.last_included.index;
        // Whatever the clock says, the new base must sort after one that it replaces.
        let replaced = self.state().bases.range((index, 0)..=(index, u64::MAX)).next_back().map_or(0, |(key, _)| key.1);
        Ok((Object::new(Kind::Base, cluster, index..=index, self.now().latest_ms.max(replaced + 1)), source))
    }

    pub(crate) async fn put_base(
        &self,
        object: Object,
        source: Box<dyn SnapshotSource>,
        checked: Checked,
    ) -> Result<(), BackupError> {
        let _only_upload = self.base_upload.lock().await;
        self.bucket.remove_partial_uploads(object.cluster, Kind::Base).await;
        let node = self.node.id();
        match checked {
            Checked::Confirmed => {}
            Checked::OnlyCopy => tracing::info!(node, "uploading a base; there is no other replica to compare it with"),
            Checked::Impossible(why) => {
                tracing::warn!(node, "uploading a base that was not compared with another replica: {why}");
                // The record comes first, so that the base is never seen without it.
                let record = Record::unchecked(&object);
                self.bucket.put_record(record).await?;
                self.state().unchecked_bases.insert(record.base());
            }
        }
        let started = Instant::now();
        let object = self.bucket.put_base(object, source).await?;
        let mut state = self.state();
        state.note_upload(object);
        state.bases.insert((object.last, object.time_ms), (started, Duration::ZERO));
        // A lost base with a later index must not be replaced again and again.
        state.bases.retain(|key, _| *key <= (object.last, object.time_ms));
        state.needs_base = false;
        Ok(())
    }
}
