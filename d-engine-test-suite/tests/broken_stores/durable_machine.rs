//! A durable state machine whose snapshots are directories, with one fault at a time.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::*;
use d_engine_test_suite::Outcome;
use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenKvStore, OpenMachine};

use crate::fault::{self, Fault, is};
use crate::toy_kv::ToyKv;
use crate::toy_machine::ToyMachine;
use crate::{child, expect_found, kv_laws, machine_laws, wait};

/// The file of the inner state machine's snapshot.
const DATA: &str = "db/snapshot";
/// An empty file, unless a fault shares it with the live state.
const EXTRA: &str = "extra";

struct Durable {
    inner: ToyMachine,
    dir: PathBuf,
    views: Arc<()>,
}

impl Durable {
    fn save(&self, dir: &Path, links_live_file: bool) -> Result<SnapshotChecksum> {
        let checksum = self.begin_snapshot()?.unwrap().write(dir)?;
        if links_live_file {
            fs::hard_link(self.dir.join("records"), dir.join("records"))?;
        }
        Ok(checksum)
    }
}

#[async_trait]
impl StateMachine for Durable {
    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&self.inner)
    }

    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        if is(Fault::InstalledFileIsWritten) {
            fs::write(self.dir.join(EXTRA), "written")?;
        }
        self.inner.apply(chunk).await
    }

    fn last_applied(&self) -> LogId {
        self.inner.last_applied()
    }

    fn has_durable_state(&self) -> bool {
        !is(Fault::PromiseIsWithdrawn) || self.inner.is_empty()
    }

    fn flush(&self) -> Result<()> {
        if is(Fault::ViewBlocksTheFlush) && Arc::strong_count(&self.views) > 1 { Ok(()) } else { self.inner.flush() }
    }

    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>> {
        Ok(Some(Box::new(View { inner: self.inner.begin_snapshot()?.unwrap(), _open: Arc::clone(&self.views) })))
    }

    fn save_checkpoint(&self, dir: &Path) -> Result<SnapshotChecksum> {
        self.save(dir, is(Fault::CheckpointLinksALiveFile))
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        if last_included != self.last_applied() {
            return Err(Error::invalid("another entry"));
        }
        if is(Fault::SnapshotHasASymbolicLink) {
            std::os::unix::fs::symlink(DATA, dir.join("link"))?;
        }
        self.save(&dir, is(Fault::SnapshotLinksALiveFile))
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        if !is(Fault::ChecksumOmitsAFile) && fs::metadata(path.join(EXTRA))?.len() > 0 {
            return Err(Error::corrupt("a file of another size"));
        }
        if is(Fault::InstallEmptiesTheStateFirst) {
            self.inner.reset().await?;
        }
        if is(Fault::InstallMovesAFile) || is(Fault::InstalledFileIsWritten) {
            fs::rename(path.join(EXTRA), self.dir.join(EXTRA))?;
        }
        if is(Fault::InstalledFileIsWritten) {
            fs::hard_link(self.dir.join(EXTRA), path.join(EXTRA))?;
        }
        let mut metadata = metadata.clone();
        metadata.size = fs::metadata(path.join(DATA))?.len();
        self.inner.apply_snapshot_from_file(&metadata, path.join(DATA)).await
    }
}

struct View {
    inner: Box<dyn SnapshotView>,
    _open: Arc<()>,
}

impl SnapshotView for View {
    fn last_applied(&self) -> LogId {
        self.inner.last_applied()
    }

    fn write(self: Box<Self>, dir: &Path) -> Result<SnapshotChecksum> {
        self.write_cancellable(dir, &|| false)
    }

    fn write_cancellable(self: Box<Self>, dir: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<SnapshotChecksum> {
        if is_cancelled() && !is(Fault::CancellationIsIgnored) {
            return Err(Error::backend("cancelled"));
        }
        fs::create_dir(dir.join("db"))?;
        let checksum = self.inner.write(&dir.join("db"))?;
        // Without the fault, a snapshot that is cancelled this late is completed.
        if !(is_cancelled() && is(Fault::CancelledSnapshotSucceeds)) {
            fs::write(dir.join(EXTRA), "")?;
        }
        Ok(checksum)
    }
}

type Toy = InDirectory<Declaring<true, false>>;

struct Declaring<const SURVIVES: bool, const IS_KNOWN_TO_FAIL: bool>;

impl<const SURVIVES: bool, const IS_KNOWN_TO_FAIL: bool> Exceptions for Declaring<SURVIVES, IS_KNOWN_TO_FAIL> {
    const TELLS_TORN_TAIL_FROM_DAMAGE: bool = false;
    const SURVIVES_POWER_LOSS: bool = SURVIVES;
    const KNOWN_FAILURES: &'static [(&'static str, &'static str)] =
        if IS_KNOWN_TO_FAIL { &[("what_is_flushed_is_synced", "no fsync")] } else { &[] };
}

impl<const SURVIVES: bool, const IS_KNOWN_TO_FAIL: bool> OpenMachine for Declaring<SURVIVES, IS_KNOWN_TO_FAIL> {
    type Machine = Durable;

    fn open(dir: &Path) -> Result<Durable> {
        Ok(Durable { inner: ToyMachine::open(dir)?, dir: dir.into(), views: Arc::default() })
    }
}

impl<const SURVIVES: bool, const IS_KNOWN_TO_FAIL: bool> OpenKvStore for Declaring<SURVIVES, IS_KNOWN_TO_FAIL> {
    type Store = ToyKv;

    fn open(dir: &Path) -> Result<ToyKv> {
        ToyKv::open(dir)
    }
}

d_engine_test_suite::state_machine_tests!(correct, Toy::new());

#[tokio::test]
async fn a_promise_cannot_be_exempt_from_its_laws() {
    async fn verdicts<B: OpenMachine + OpenKvStore>() -> [Option<Outcome>; 2] {
        [
            machine_laws::a_durable_state_keeps_its_promise(&InDirectory::<B>::new()).await.ok(),
            kv_laws::a_durable_state_keeps_its_promise(&InDirectory::<B>::new()).await.ok(),
        ]
    }
    assert_eq!(verdicts::<Declaring<true, false>>().await, [Some(Outcome::Held), Some(Outcome::Held)]);
    assert_eq!(verdicts::<Declaring<false, false>>().await, [None, None]);
    assert_eq!(verdicts::<Declaring<true, true>>().await, [None, None]);
}

crate::found_in_a_crash! {
    a_flush_that_is_not_durable: FlushDoesNotSync, durable_machine::correct, machine_laws::what_is_flushed_is_synced;
    a_flush_that_is_not_durable_and_a_power_cut: FlushDoesNotSync, durable_machine::correct, machine_laws::power_cut_leaves_one_moment;
    a_flush_that_a_view_blocks: ViewBlocksTheFlush, durable_machine::correct, machine_laws::a_durable_state_is_flushed_under_a_view;
    an_installation_that_is_not_atomic: InstallEmptiesTheStateFirst, durable_machine::correct, machine_laws::a_crash_in_an_installation_leaves_one_state;
    an_installation_that_is_not_synced: NewNameIsNotSynced, durable_machine::correct, machine_laws::a_crash_in_an_installation_leaves_one_state;
}

crate::found_by_one_law! {
    a_promise_that_is_withdrawn: PromiseIsWithdrawn, machine_laws::a_durable_state_keeps_its_promise;
    a_snapshot_that_later_writes_change: SnapshotLinksALiveFile, machine_laws::a_snapshot_keeps_its_contents;
    a_checkpoint_that_later_writes_change: CheckpointLinksALiveFile, machine_laws::a_checkpoint_keeps_its_contents;
    a_snapshot_with_a_symbolic_link: SnapshotHasASymbolicLink, machine_laws::a_snapshot_restores_the_state;
    a_checksum_that_omits_a_file: ChecksumOmitsAFile, machine_laws::a_damaged_snapshot_leaves_the_old_state;
    an_installation_that_moves_a_file: InstallMovesAFile, machine_laws::an_installation_leaves_the_snapshot_alone;
    an_installed_file_that_later_writes_change: InstalledFileIsWritten, machine_laws::an_installation_leaves_the_snapshot_alone;
    a_cancellation_that_is_ignored: CancellationIsIgnored, machine_laws::a_cancelled_snapshot_changes_nothing;
    a_partial_snapshot_that_succeeds: CancelledSnapshotSucceeds, machine_laws::a_cancelled_snapshot_changes_nothing;
}
