//! Watch.Watch: many watches on one stream. It advances only while the client reads, so nothing queues up here.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use d_engine::ReadMode;
use d_engine::command::KvWatch;
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

use super::cursor::{Cursor, End};
use super::events::{Events, WatchReply, fragments};
use crate::backend::convert::{ZERO, etcd_revision, machine_revision, span};
use crate::backend::{Call, Messages, Result, errors};
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

/// Between two progress notifications to a quiet watch; what Kubernetes asks of etcd.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time for which new watches share one round trip to the leader.
const BURST_GAP_MAX: Duration = Duration::from_millis(10);
/// The id of a response that is about no single watch.
const NO_WATCH: i64 = -1;

pub(crate) fn watch(call: Call, requests: Messages<WatchRequest>) -> Messages<WatchReply> {
    let (wake, woken) = mpsc::unbounded_channel();
    let mut ticks = interval_at(Instant::now() + NOTIFY_INTERVAL, NOTIFY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Watches outlast the requests: the gateway's clients send theirs, and only read from then on.
    let requests = requests.chain(stream::pending()).boxed();
    let watches = Watches {
        call,
        requests,
        watches: HashMap::new(),
        next_id: 0,
        wake,
        woken,
        ticks,
        barrier: None,
        burst_gap: BURST_GAP_MAX,
        burst_until: None,
        outbox: VecDeque::new(),
    };
    stream::try_unfold(watches, async |mut watches| Ok(Some((watches.next().await?, watches)))).boxed()
}

/// The watches of one stream.
struct Watches {
    call: Call,
    requests: Messages<WatchRequest>,
    watches: HashMap<i64, Watch>,
    next_id: i64,
    /// Ids of watches with news; each watch is in it once at most.
    wake: mpsc::UnboundedSender<i64>,
    woken: mpsc::UnboundedReceiver<i64>,
    ticks: Interval,
    barrier: Option<Barrier>,
    /// A small part of the shortest round trip to the leader. The client cannot have made a write within it.
    burst_gap: Duration,
    /// Until then, a new watch relies on the last round trip.
    burst_until: Option<Instant>,
    /// The responses of one step.
    outbox: VecDeque<WatchReply>,
}

struct Watch {
    request: WatchCreateRequest,
    cursor: Cursor,
    created_at: u64,
    waker: Arc<WatchWaker>,
    /// It has sent no event since the last tick.
    is_quiet: bool,
    /// It sends a progress notification when it reaches this revision.
    notify_at: Option<u64>,
}

/// A progress request under way. Clients resume every watch behind the answer's revision, so each must have sent exactly the
/// events up to it: later ones are held back until then.
struct Barrier {
    revision: u64,
    behind: HashSet<i64>,
    since: Instant,
}

impl Watches {
    async fn next(&mut self) -> Result<WatchReply> {
        loop {
            self.maybe_answer_progress();
            if let Some(response) = self.outbox.pop_front() {
                return Ok(response);
            }
            tokio::select! {
                Some(id) = self.woken.recv() => self.forward(id)?,
                _ = self.ticks.tick() => self.tick().await?,
                Some(request) = self.requests.next(), if self.barrier.is_none() => match request?.request_union {
                    Some(RequestUnion::CreateRequest(request)) => self.create(request).await?,
                    Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await?,
                    Some(RequestUnion::ProgressRequest(_)) => self.request_progress().await?,
                    None => {}
                },
            }
        }
    }

    async fn create(&mut self, mut request: WatchCreateRequest) -> Result<()> {
        if request.start_revision == 0 {
            // Or a write that another node has answered would be reported as new.
            let started = Instant::now();
            if self.burst_until.is_none_or(|until| started > until) {
                self.call.maybe_catch_up().await;
                self.burst_gap = self.burst_gap.min(started.elapsed() / 4);
                self.burst_until = Some(Instant::now() + self.burst_gap);
            }
            if self.call.has_leader() && self.call.node.readiness().is_err() {
                // This node has stalled. The client would resume on another node from its stale revision.
                return Err(errors::STOPPED.into());
            }
        }
        // The watch keeps the request, and must not keep all the bytes that came with it.
        request.key = if request.key.is_empty() { ZERO } else { request.key.to_vec().into() };
        request.range_end = request.range_end.to_vec().into();
        let filters = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
        request.filters = filters.into_iter().filter(|filter| request.filters.contains(filter)).collect();
        let revisions = self.call.revisions(ReadMode::Local).await?;
        let from_revision = machine_revision(request.start_revision).unwrap_or(revisions.current + 1);
        let created = WatchResponse { created: true, ..self.response(NO_WATCH, revisions.current) };
        let cursor = match open(&self.call, &request, from_revision, self.watches.contains_key(&request.watch_id)).await
        {
            Ok(cursor) => cursor.with_filters(std::mem::take(&mut request.filters)),
            Err(cancel_reason) => {
                self.outbox.push_back(WatchResponse { canceled: true, cancel_reason, ..created }.into());
                return Ok(());
            }
        };
        let id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        self.outbox.push_back(WatchResponse { watch_id: id, ..created }.into());
        // The machine may have compacted events in memory still; clients rely on the refusal.
        if from_revision < revisions.first {
            return self.end(id, End::Compacted(revisions.first), revisions.current);
        }
        let waker = Arc::new(WatchWaker { id, is_queued: AtomicBool::new(false), queue: self.wake.clone() });
        waker.wake_by_ref();
        self.watches.insert(
            id,
            Watch { created_at: revisions.current, request, cursor, waker, is_quiet: true, notify_at: None },
        );
        Ok(())
    }

    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    async fn cancel(&mut self, watch_id: i64) -> Result<()> {
        if self.watches.remove(&watch_id).is_some() {
            let header = self.call.local_header().await?;
            self.outbox
                .push_back(WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() }.into());
        }
        Ok(())
    }

    /// Sends what a watch has.
    fn forward(&mut self, id: i64) -> Result<()> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        watch.waker.is_queued.store(false, Ordering::SeqCst);
        let is_full = watch.cursor.fill(&mut Context::from_waker(&Waker::from(Arc::clone(&watch.waker))));
        let last = self.barrier.as_ref().map_or(u64::MAX, |barrier| barrier.revision);
        let events = watch.cursor.take(last);
        if is_full && !watch.cursor.has_events() {
            watch.waker.wake_by_ref();
        }
        watch.is_quiet &= events.is_empty();
        let (through, end, may_split) = (watch.cursor.through().min(last), watch.cursor.end(), watch.request.fragment);
        let notifies = end.is_none() && watch.notify_at.take_if(|revision| *revision <= through).is_some();
        // As in etcd, the past comes in batches and each later revision alone: some clients read only the first event of a response.
        let created_at = watch.created_at;
        let batch_of = |events: &Events| events.revision.max(created_at).min(through);
        let mut events = events.into_iter();
        while let Some(revision) = events.as_slice().first().map(batch_of) {
            let len = events.as_slice().partition_point(|event| batch_of(event) == revision);
            self.send(id, revision, events.by_ref().take(len).collect(), may_split);
        }
        if notifies {
            self.outbox.push_back(self.response(id, through).into());
        }
        if let Some(barrier) = self.barrier.as_mut().filter(|_| through == last || end.is_some()) {
            barrier.behind.remove(&id);
        }
        end.map_or(Ok(()), |end| self.end(id, end, through))
    }

    fn send(&mut self, id: i64, revision: u64, events: Vec<Events>, may_split: bool) {
        let parts = if may_split { fragments(events, self.call.request_bytes()) } else { vec![events] };
        for (left, events) in (0..parts.len()).rev().zip(parts) {
            let response = WatchResponse { fragment: left > 0, ..self.response(id, revision) };
            self.outbox.push_back(WatchReply { response, events });
        }
    }

    fn end(&mut self, id: i64, end: End, revision: u64) -> Result<()> {
        self.watches.remove(&id);
        let canceled = WatchResponse { canceled: true, ..self.response(id, revision) };
        let response = match end {
            End::Compacted(first) => WatchResponse { compact_revision: etcd_revision(first), ..canceled },
            End::Refused(status) => WatchResponse { cancel_reason: reason(&status), ..canceled },
            End::Stopped => return Err(errors::STOPPED.into()),
        };
        self.outbox.push_back(response.into());
        Ok(())
    }

    async fn request_progress(&mut self) -> Result<()> {
        let revision = self.call.revisions(ReadMode::Local).await?.current;
        // As in etcd there is no answer while a watch begins in the future: the client would resume it too early.
        if self.watches.values().all(|watch| watch.cursor.through() <= revision) {
            self.watches.values_mut().for_each(|watch| watch.advance_to(revision));
            self.barrier =
                Some(Barrier { revision, behind: self.watches.keys().copied().collect(), since: Instant::now() });
        }
        Ok(())
    }

    /// Ends the barrier once every watch has reached it; without an answer if one has held the others up for too long.
    fn maybe_answer_progress(&mut self) {
        let is_over = |barrier: &mut Barrier| barrier.behind.is_empty() || barrier.since.elapsed() > NOTIFY_INTERVAL;
        let Some(barrier) = self.barrier.take_if(is_over) else { return };
        if barrier.behind.is_empty() {
            self.outbox.push_back(self.response(NO_WATCH, barrier.revision).into());
        }
        let held_back = self.watches.values().filter(|watch| watch.cursor.has_events() || watch.notify_at.is_some());
        held_back.for_each(|watch| watch.waker.wake_by_ref());
    }

    async fn tick(&mut self) -> Result<()> {
        let revision = self.call.revisions(ReadMode::Local).await?.current;
        for watch in self.watches.values_mut().filter(|watch| watch.request.progress_notify) {
            if std::mem::replace(&mut watch.is_quiet, true) && watch.cursor.through() <= revision {
                watch.notify_at = Some(revision);
                watch.advance_to(revision);
            }
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.call.header(revision), watch_id, ..WatchResponse::default() }
    }
}

impl Watch {
    fn advance_to(&mut self, revision: u64) {
        self.cursor.advance_to(revision);
        self.waker.wake_by_ref();
    }
}

/// Begins a watch, or gives etcd's reason against it.
async fn open(
    call: &Call,
    request: &WatchCreateRequest,
    from_revision: u64,
    is_id_taken: bool,
) -> Result<Cursor, String> {
    let mut watch = KvWatch::new(span(&request.key, &request.range_end));
    (watch.from_revision, watch.prev) = (from_revision.max(1), request.prev_kv);
    if request.start_revision < 0 {
        return Err(Status::from(errors::COMPACTED).message().to_owned());
    }
    if watch.span.is_empty() {
        return Err("mvcc: watcher range is empty".to_owned());
    }
    if request.watch_id != 0 && is_id_taken {
        return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
    }
    Cursor::open(call, watch).await.map_err(|status| reason(&status))
}

/// An error as Go prints it, which is what clients compare a reason with.
fn reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Queues one watch, so that an event costs the same with any number of watches on the stream.
struct WatchWaker {
    id: i64,
    is_queued: AtomicBool,
    queue: mpsc::UnboundedSender<i64>,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::SeqCst) {
            // An error: the stream has ended.
            let _ = self.queue.send(self.id);
        }
    }
}
