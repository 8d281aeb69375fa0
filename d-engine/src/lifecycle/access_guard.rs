//! Keeps a wrapper around the built-in state machine from disabling access control.
//!
//! A wrapper that forwards neither `wrapped` nor `access_control` hides the users from the node, which would then admit every
//! caller. Such a node refuses to turn access control on, but another member or an earlier build can. Queries reveal that it is on,
//! though not the secrets, so the node then rejects every network client. It still replicates, and serves in-process calls.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_api::PartNames;
use d_engine_core::command::{AccessChange, AccessControl, EncodedPut};
use d_engine_core::{
    ApplyResult, Entry, Error, KEY_VALUE_MACHINE, KvAnswer, KvCommand, KvQuery, KvRequest, LogId, Result,
    SnapshotChecksum, SnapshotMetadata, SnapshotView, StateMachine,
};
use d_engine_kv::SnapshotContent;

use crate::util::threads::catch;

/// Returns a started state machine, guarded if it has access settings but does not expose them.
///
/// A state machine with another name needs no guard: the node refuses the key-value store's directories and peers.
pub(super) fn guard(machine: Arc<dyn StateMachine>, names: &PartNames) -> Arc<dyn StateMachine> {
    if names.state_machine != KEY_VALUE_MACHINE || machine.access_control().is_some() {
        return machine;
    }
    match is_access_on(&*machine) {
        Ok(_) | Err(Error::Io { .. } | Error::NoSpace { .. } | Error::Shortage { .. }) => {}
        // Another implementation of the key-value API, which has no access settings.
        Err(_) => return machine,
    }
    let guard = AccessGuard { machine, control: Arc::new(AccessControl::stand_in()), is_stale: AtomicBool::new(false) };
    guard.refresh();
    Arc::new(guard)
}

struct AccessGuard {
    machine: Arc<dyn StateMachine>,
    /// On whenever access control is on in the state, or may be. It has no users, so it then rejects every caller.
    control: Arc<AccessControl>,
    /// The last query failed, and is retried after the next chunk.
    is_stale: AtomicBool,
}

#[async_trait]
impl StateMachine for AccessGuard {
    async fn apply(&self, chunk: Vec<Entry>) -> Result<Vec<ApplyResult>> {
        let mut may_change = self.is_stale.load(Ordering::Relaxed);
        for change in chunk.iter().filter_map(access_change) {
            may_change = true;
            if matches!(change, AccessChange::On { .. }) {
                // Before the entries that follow it can be read.
                self.set(true);
            }
        }
        let results = self.machine.apply(chunk).await;
        if may_change {
            self.refresh();
        }
        results
    }

    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        if File::open(&path).is_ok_and(|file| SnapshotContent::read(file).is_ok_and(|content| content.access_is_on)) {
            // Before the snapshot's keys can be read.
            self.set(true);
        }
        let installed = self.machine.apply_snapshot_from_file(metadata, path).await;
        self.refresh();
        installed
    }

    fn access_control(&self) -> Option<Arc<AccessControl>> {
        Some(Arc::clone(&self.control))
    }

    fn wrapped(&self) -> Option<&dyn StateMachine> {
        Some(&*self.machine)
    }

    fn last_applied(&self) -> LogId {
        self.machine.last_applied()
    }

    async fn generate_snapshot_data(&self, dir: PathBuf, last_included: LogId) -> Result<SnapshotChecksum> {
        self.machine.generate_snapshot_data(dir, last_included).await
    }

    fn begin_snapshot(&self) -> Result<Option<Box<dyn SnapshotView>>> {
        self.machine.begin_snapshot()
    }

    fn never_waits(&self) -> bool {
        self.machine.never_waits()
    }

    fn get_bytes(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.machine.get_bytes(key)
    }

    fn answer(&self, query: &KvQuery) -> Result<Option<(KvAnswer, LogId)>> {
        self.machine.answer(query)
    }
}

impl AccessGuard {
    fn refresh(&self) {
        let is_on = is_access_on(&*self.machine).inspect_err(
            |error| tracing::warn!(%error, "cannot read the access settings; assuming that access control is on"),
        );
        self.is_stale.store(is_on.is_err(), Ordering::Relaxed);
        self.set(is_on.unwrap_or(true));
    }

    fn set(&self, is_on: bool) {
        if is_on == (self.control.version() != 0) {
            return;
        }
        self.control.set(is_on, std::iter::empty());
        if is_on {
            tracing::error!(
                "access control is on, but this node's state machine hides the users, so the node rejects every network client; \
                 implement StateMachine::wrapped in the wrapper around the key-value store"
            );
        }
    }
}

fn access_change(entry: &Entry) -> Option<AccessChange> {
    // Puts are the most frequent commands, and can be recognised without decoding them.
    if EncodedPut::of(&entry.data).is_some() {
        return None;
    }
    match KvRequest::decode_bytes(entry.data.clone()).ok()?.command {
        KvCommand::Access(change) => Some(change),
        _ => None,
    }
}

fn is_access_on(machine: &dyn StateMachine) -> Result<bool> {
    let ask = || match machine.answer(&KvQuery::Access)? {
        Some((answer, _)) => Ok(answer),
        None => KvAnswer::decode_bytes(machine.read_at(KvQuery::Access.encode())?.0),
    };
    match catch(ask) {
        Ok(Ok(KvAnswer::Access { is_on, .. })) => Ok(is_on),
        Ok(Err(error)) => Err(error),
        _ => Err(Error::unsupported("the state machine does not respond to a query of its access settings")),
    }
}
