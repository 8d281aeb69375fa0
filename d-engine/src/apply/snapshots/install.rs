//! Loads a received snapshot into the state machine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::{Error, LogId};
use d_engine_kv::INSTALL_IN_PLACE_BYTES;

use super::Snapshots;
use super::label::{Label, Labels};
use crate::apply::last_applied::install_snapshot;
use crate::snapshots::store::Configuration;
use crate::util::clock::milliseconds;

impl Snapshots {
    /// Loads the received snapshot that is marked for installation into the state machine.
    pub(crate) fn install(&mut self, at: LogId) -> Result<(), Error> {
        let marked = self.store.marked().filter(|(record, _)| record.at() == at);
        let (record, path) =
            marked.ok_or_else(|| Error::invalid(format!("no snapshot for entry {at} has been received")))?;
        let begun = Instant::now();
        let memory_bytes = self.machine.key_value_counts().and_then(|counts| counts.memory_bytes);
        let is_in_place = memory_bytes > Some(INSTALL_IN_PLACE_BYTES);
        // The view of a build would keep the old state in memory.
        while is_in_place && self.build.is_running() {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.machine.set_cluster(record.metadata.cluster);
        let job = self.files.installation(record.metadata.size, self.machine.key_value_counts());
        self.store.with_room(&job, || {
            let _no_flush = self.files.exclude_flushes();
            let _loading = is_in_place.then(|| self.store.begin_loading());
            self.runtime.block_on(install_snapshot(&*self.machine, &record.metadata, path))
        })?;
        self.store.installed(at);
        let installing_ms = milliseconds(begun.elapsed());
        tracing::info!(node = self.node, index = at.index, installing_ms, "the received snapshot is installed");
        // A received snapshot does not record the index of its configuration, so use its last included index.
        let configuration = Configuration { index: at.index, membership: record.metadata.membership.clone() };
        self.labels = Labels::new(Label { at, configuration: Some(Arc::new(configuration)) });
        self.note_snapshot(at, record.metadata.size);
        self.files.note_portable_bytes(record.metadata.size);
        Ok(())
    }
}
