//! Sends this node's snapshot to a replica that needs it, or to a client that saves it.
//!
//! Only one chunk is in memory at a time, and it is read on tokio's blocking pool. Dropping the future cancels a
//! transfer, and the next transfer of the same snapshot resumes from what has arrived. If the snapshot is damaged,
//! missing or a checkpoint, the node takes a new one as soon as the replica responds and has room.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d_engine_api::{
    PartNames, SNAPSHOT_CHUNK_LEN_MAX, SnapshotAnswer, SnapshotHead, SnapshotOffer, SnapshotSource, TransferProgress,
};
use d_engine_core::LogId;
use d_engine_raft::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::event_loop::{EventLoop, Freshness};
use crate::metrics::Work;
use crate::snapshots::store::{Record, SnapshotStore};
use crate::transport::Transport;
use crate::transport::retries::Retries;
use crate::util::sync::lock;
use crate::util::threads::spawn_blocking;
use crate::view::View;

/// How long an attempt waits for a response from the replica, without which it does not request a new snapshot.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// One transfer to a replica.
pub(crate) struct Sending {
    pub(crate) node: NodeId,
    pub(crate) to: NodeId,
    pub(crate) term: u64,
    pub(crate) bytes_per_s: u64,
    pub(crate) store: Arc<SnapshotStore>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) view: Arc<View>,
    /// Receives the request for a new snapshot.
    pub(crate) events: Arc<EventLoop>,
    pub(crate) work: Arc<Work>,
    /// Shared by successive transfers to this replica.
    pub(crate) retries: Arc<Mutex<Retries>>,
    /// Notified when the replica responds to a heartbeat.
    pub(crate) responded: Arc<Notify>,
}

/// Why a snapshot was not sent.
struct NotSent {
    why: String,
    /// The file may be the cause.
    is_file_suspect: bool,
}

impl From<String> for NotSent {
    fn from(why: String) -> Self {
        Self { why, is_file_suspect: false }
    }
}

fn suspect(why: String) -> NotSent {
    NotSent { why, is_file_suspect: true }
}

impl Sending {
    /// Sends the newest snapshot. Returns its last entry if the replica holds that state afterwards.
    pub(crate) async fn run(self) -> Option<LogId> {
        let (to, not_before) = (self.to, lock(&self.retries).not_before);
        if let Some(time) = not_before {
            tokio::time::sleep_until(time).await;
        }
        let mut result = self.send().await;
        if matches!(&result, Err(NotSent { is_file_suspect: true, .. })) {
            if timeout(RESPONSE_TIMEOUT, self.responded.notified()).await.is_err() {
                result = Err(format!("node {to} does not respond").into());
            } else if let Err(why) = self.repeat_refused_offer().await {
                result = Err(why.into());
            } else {
                let _portable = self.store.demand_portable();
                if self.has_repaired().await {
                    result = self.send().await;
                }
            }
        }
        self.view.note_transfer(to, None);
        match result {
            Ok(installed) => {
                *lock(&self.retries) = Retries::default();
                installed
            }
            Err(NotSent { why, .. }) => {
                self.work.snapshots_not_sent.add(1);
                if lock(&self.retries).fail(Instant::now()) {
                    tracing::warn!(node = self.node, to, why, "the snapshot was not sent; will retry");
                }
                None
            }
        }
    }

    /// Fails if the replica still refuses the last snapshot. That file may be gone, so an accepted transfer is cancelled.
    async fn repeat_refused_offer(&self) -> Result<(), String> {
        let refused = lock(&self.retries).refused_offer(Instant::now());
        if let Some(offer) = refused {
            self.transport.offer_snapshot(self.to, SnapshotOffer { term: self.term, ..offer }).await.map(drop)?;
            lock(&self.retries).refused = None;
        }
        Ok(())
    }

    /// Requests another snapshot if the newest one is damaged, missing or a checkpoint; true if that has helped.
    async fn has_repaired(&self) -> bool {
        // A snapshot that cannot be read during a shortage may be intact.
        if on_store(&self.store, |store| Ok(!store.has_checkpoint() && store.check_newest()?)).await.unwrap_or(true) {
            return false;
        }
        let Ok(made) = self.events.snapshot_with(Freshness::Any) else { return false };
        made.await.is_ok()
    }

    async fn send(&self) -> Result<Option<LogId>, NotSent> {
        let Some((record, file)) = on_store(&self.store, SnapshotStore::open_newest).await.map_err(suspect)? else {
            return Err(suspect("this node has no snapshot".into()));
        };
        let Record { metadata, digest } = Record::clone(&record);
        let total = metadata.size;
        let offer = SnapshotOffer { from: self.node, term: self.term, metadata, digest };
        let answer = self.transport.offer_snapshot(self.to, offer.clone()).await;
        lock(&self.retries).note_offer(offer, &answer, Instant::now());
        let mut sink = match answer? {
            SnapshotAnswer::Held(id) => return Ok(Some(id)),
            SnapshotAnswer::Accepted(sink) => sink,
        };
        // If a checkpoint replaced the snapshot now, an interrupted transfer could not resume.
        let _portable = self.store.demand_portable();
        let mut chunks = Chunks::new(file, sink.offset().min(total), total, self.bytes_per_s);
        let first = chunks.offset;
        tracing::info!(node = self.node, to = self.to, index = record.at().index, total, first, "sending a snapshot");
        loop {
            let done = chunks.offset;
            self.view.note_transfer(self.to, Some(TransferProgress { done, total }));
            let Some(chunk) = chunks.next().await.map_err(suspect)? else { break };
            sink.write(done, chunk).await?;
        }
        // The receiver verifies what has arrived.
        let installed = sink.finish().await.map_err(suspect)?;
        self.work.snapshots_sent.add(1);
        let (node, to, index) = (self.node, self.to, record.at().index);
        self.view.events.note(format!("node {node} sent a snapshot up to entry {index} to node {to}"));
        Ok(installed)
    }
}

/// A snapshot's file, read chunk by chunk, no faster than `bytes_per_s`.
struct Chunks {
    /// Away while it is read.
    file: Option<File>,
    first: u64,
    offset: u64,
    size: u64,
    bytes_per_s: u64,
    since: Instant,
}

impl Chunks {
    fn new(file: File, first: u64, size: u64, bytes_per_s: u64) -> Self {
        Self { file: Some(file), first, offset: first, size, bytes_per_s, since: Instant::now() }
    }

    /// Waits for the time of the next chunk; `None` at the end. Not to be called again after an error, nor after its future was
    /// dropped.
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if self.offset >= self.size {
            return Ok(None);
        }
        let due = Duration::from_secs_f64((self.offset - self.first) as f64 / self.bytes_per_s.max(1) as f64);
        tokio::time::sleep_until(self.since + due).await;
        let (mut file, offset) = (self.file.take().ok_or("the snapshot file is no longer open")?, self.offset);
        let len = (self.size - offset).min(SNAPSHOT_CHUNK_LEN_MAX as u64) as usize;
        let read = move || {
            let mut chunk = vec![0; len];
            let read = file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_exact(&mut chunk));
            read.map(|()| (chunk, file)).map_err(|error| format!("reading the snapshot at offset {offset}: {error}"))
        };
        let (chunk, file) = blocking(read).await?;
        self.file = Some(file);
        self.offset += chunk.len() as u64;
        Ok(Some(chunk.into()))
    }
}

/// Runs `work` on tokio's threads for blocking work.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    spawn_blocking(work).await.unwrap_or_else(|_| Err("the background task was interrupted".into()))
}

/// Like [`blocking`], for a call to the snapshot store.
pub(crate) async fn on_store<T: Send + 'static>(
    store: &Arc<SnapshotStore>,
    call: impl FnOnce(&SnapshotStore) -> d_engine_core::Result<T> + Send + 'static,
) -> Result<T, String> {
    let store = Arc::clone(store);
    blocking(move || call(&store).map_err(|error| error.to_string())).await
}

/// This node's newest snapshot on its way to a client.
struct Source {
    head: SnapshotHead,
    names: PartNames,
    chunks: Chunks,
}

#[async_trait]
impl SnapshotSource for Source {
    fn head(&self) -> SnapshotHead {
        self.head.clone()
    }

    fn part_names(&self) -> PartNames {
        self.names.clone()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        self.chunks.next().await
    }
}

/// A node's snapshot for a client that keeps it, no faster than `bytes_per_s`.
pub(crate) fn source(
    node: NodeId,
    names: PartNames,
    record: &Record,
    file: File,
    bytes_per_s: u64,
) -> Box<dyn SnapshotSource> {
    let Record { metadata, digest } = record.clone();
    let chunks = Chunks::new(file, 0, metadata.size, bytes_per_s);
    Box::new(Source { head: SnapshotHead { node, metadata, digest }, names, chunks })
}
