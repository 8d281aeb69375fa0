//! Shuts a node down: stops all of its parts in the right order.

use std::sync::{Arc, Mutex, Once, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use d_engine_raft::Status;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};
use tokio::task::AbortHandle;

use crate::node_core::Running;
use crate::util::sync::lock;
use crate::util::threads::{join_all, join_all_blocking, spawn};

/// How long calls in flight may take to finish once the node ends.
const DRAIN_MAX: Duration = Duration::from_millis(1000);
/// How long a leader that was just elected waits for the first acknowledgement, without which it cannot choose a successor.
const FIRST_ACKNOWLEDGEMENT_MAX: Duration = Duration::from_millis(1000);
/// How long a backup may delay the shutdown. Its own limit is lower.
const BACKUP_MAX: Duration = Duration::from_secs(8);
/// How long a thread may take to end: the disk finishes what it has begun.
const JOIN_MAX: Duration = Duration::from_secs(30);
/// How long dropping the last handle may block. Bounded, because a store that waits for the very runtime whose thread drops the handle
/// would never end.
const DROP_MAX: Duration = Duration::from_secs(10);

/// Ends the node, once: when asked, or when dropped with its last handle.
///
/// The threads end one after the other: the event loop closes, so its thread ends and closes the queues of the disk and of the
/// state machine, which are emptied first.
pub(crate) struct Shutdown {
    node: Arc<Running>,
    /// Runs the shutdown for a caller that is outside any runtime.
    runtime: Handle,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// The threads that did not end.
    ended: OnceCell<Vec<String>>,
    watcher: Mutex<Option<AbortHandle>>,
    /// See [`Node::delay_shutdown`](crate::Node::delay_shutdown).
    pub(crate) last_call: watch::Sender<Option<bool>>,
    hold: OnceLock<Weak<Hold>>,
    first_use: Once,
}

/// Keeps a node running without a handle.
pub(crate) type Hold = Mutex<Option<Arc<Shutdown>>>;

impl Shutdown {
    pub(crate) fn new(node: Arc<Running>, threads: Vec<JoinHandle<()>>) -> Self {
        Self {
            node,
            runtime: Handle::current(),
            threads: Mutex::new(threads),
            ended: OnceCell::new(),
            watcher: Mutex::default(),
            last_call: watch::Sender::default(),
            hold: OnceLock::new(),
            first_use: Once::new(),
        }
    }

    /// Keeps the node running for a program that discards its handle. A program that uses the handle may rely on dropping it to
    /// stop the node, so the first use ends the hold.
    pub(crate) fn hold_while_unused(self: &Arc<Self>) -> Arc<Hold> {
        let hold = Arc::new(Mutex::new(Some(Arc::clone(self))));
        self.hold.get_or_init(|| Arc::downgrade(&hold));
        hold
    }

    /// Returns the node to a handle that is being used.
    pub(crate) fn used(&self) -> &Arc<Running> {
        self.first_use.call_once(|| drop(self.hold.get().and_then(Weak::upgrade).and_then(|hold| lock(&hold).take())));
        &self.node
    }

    /// Takes the task that waits for the builder's watch: it ends with the node.
    pub(crate) fn own(&self, watcher: AbortHandle) {
        *lock(&self.watcher) = Some(watcher);
    }

    /// Ends the node and waits for it. Returns the names of threads that did not end.
    pub(crate) async fn shut_down(self: &Arc<Self>) -> Vec<String> {
        let this = Arc::clone(self);
        // The caller's runtime is certain to be running, and the node's may have stopped.
        let runtime = Handle::try_current().unwrap_or_else(|_| self.runtime.clone());
        // In a task, so that the end is reached even if the caller gives up waiting.
        let end = runtime.spawn(async move { this.ended.get_or_init(|| this.end()).await.to_owned() });
        end.await.unwrap_or_else(|_| {
            tracing::error!(node = self.node.id(), "the node's shutdown was interrupted");
            Vec::new()
        })
    }

    /// Ends the node as kill -9 ends a process, as nearly as a process can do that to a part of itself: it stops at once, hands
    /// nothing over, finishes no call, and leaves its state machine without a flush. Returns the names of threads that did not end.
    #[cfg(feature = "testing")]
    pub(crate) async fn kill(&self) -> Vec<String> {
        self.ended
            .get_or_init(|| async {
                self.node.events.refuse_calls();
                self.node.end_tasks();
                self.node.events.report(d_engine_raft::Input::StorageFailed { why: "the node was killed".into() });
                self.stop().await
            })
            .await
            .to_owned()
    }

    async fn end(&self) -> Vec<String> {
        self.node.events.refuse_calls();
        // Calls that have not finished by then get their errors when the event loop ends.
        wait_while(DRAIN_MAX, || self.node.events.calls() > 0).await;
        let was_following = self.node.view.leader().is_some_and(|leader| leader != self.node.id());
        self.hand_over().await;
        // After the transfer, so that a slow store does not keep the cluster from accepting writes.
        self.last_call.send_replace(Some(was_following));
        let _ = tokio::time::timeout(BACKUP_MAX, self.last_call.closed()).await;
        self.node.end_tasks();
        self.node.transport.shut_down().await;
        self.node.renew_claims_at_shutdown().await;
        self.stop().await
    }

    /// Ends the threads, that of the event loop first.
    async fn stop(&self) -> Vec<String> {
        self.close();
        let threads = std::mem::take(&mut *lock(&self.threads));
        let mut hanging = join_all(threads, JOIN_MAX).await;
        let view = &self.node.view;
        view.stop();
        wait_while(JOIN_MAX, || hanging.is_empty() && view.is_hashing() && !view.is_digest_stalled()).await;
        hanging.extend(join_all(self.take_check_thread(), DRAIN_MAX).await);
        hanging.extend(join_all(self.close_store(), if hanging.is_empty() { JOIN_MAX } else { DRAIN_MAX }).await);
        // An aborted task may be in the middle of replacing a marker, and the caller may copy or reopen the directory next.
        wait_while(if hanging.is_empty() { JOIN_MAX } else { DRAIN_MAX }, || self.node.has_task_work()).await;
        hanging.extend(self.node.has_task_work().then(|| "a background task".to_owned()));
        for thread in &hanging {
            tracing::error!(
                node = self.node.id(),
                thread,
                "a thread did not exit because it is blocked on storage I/O"
            );
        }
        tracing::info!(node = self.node.id(), "stopped");
        hanging
    }

    /// The applier has cancelled this thread. If it hangs in a read, it keeps the store open.
    fn take_check_thread(&self) -> Vec<JoinHandle<()>> {
        lock(&self.node.view.check_thread).take().into_iter().collect()
    }

    /// Releases the state machine on a thread, because closing its store may block, and a read may hang.
    fn close_store(&self) -> Vec<JoinHandle<()>> {
        self.node.report_metrics();
        let node = Arc::clone(&self.node);
        let thread = spawn(format!("d-engine-{}-close", node.id()), move || node.release_machine(), drop);
        thread.inspect_err(|_| self.node.release_machine()).into_iter().collect()
    }

    fn close(&self) {
        self.node.events.close();
        // The scrub's thread is parked between its reads.
        lock(&self.threads).iter().for_each(|thread| thread.thread().unpark());
        // A machine that is stopped ends them itself; this one may have failed, or its thread hang.
        self.node.end_watches();
        self.node.snapshots.forget_receipt();
    }

    /// A leader lets another voter take over first, so that the cluster needs no election.
    async fn hand_over(&self) {
        wait_while(FIRST_ACKNOWLEDGEMENT_MAX, || is_unacknowledged_leader(&self.node.view.status())).await;
        let Some(to) = self.node.successor() else { return };
        match self.node.transfer(to, tokio::time::Instant::now() + self.node.silence_max()).await {
            Ok(_) => tracing::info!(node = self.node.id(), to, "leadership transferred"),
            // The others elect a leader, a little later.
            Err(error) => tracing::info!(node = self.node.id(), to, %error, "leadership transfer failed"),
        }
    }
}

async fn wait_while(at_most: Duration, condition: impl Fn() -> bool) {
    let since = tokio::time::Instant::now();
    while condition() && since.elapsed() < at_most {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Whether the node leads other voters, and its published status shows no acknowledgement from any of them.
fn is_unacknowledged_leader(status: &Status) -> bool {
    let voters = status.peers.iter().filter(|peer| status.membership.is_voter(peer.node));
    status.leader == Some(status.node) && voters.map(|peer| peer.matched).max() == Some(0)
}

impl Drop for Shutdown {
    fn drop(&mut self) {
        if let Some(watcher) = lock(&self.watcher).take() {
            watcher.abort();
        }
        self.node.events.refuse_calls();
        self.node.end_tasks();
        self.close();
        self.node.transport.abort();
        let mut hanging = join_all_blocking(std::mem::take(&mut *lock(&self.threads)), DROP_MAX);
        self.node.view.stop();
        if !self.ended.initialized() {
            let limit = if hanging.is_empty() { DROP_MAX } else { DRAIN_MAX };
            let mut threads = self.take_check_thread();
            threads.extend(self.close_store());
            hanging.extend(join_all_blocking(threads, limit));
        }
        for thread in hanging {
            tracing::warn!(
                node = self.node.id(),
                thread,
                "the node was dropped, but one of its threads has not exited yet"
            );
        }
    }
}
