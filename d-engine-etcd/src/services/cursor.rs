//! Converts one watch on the state machine into etcd events, in whole revisions.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use d_engine::ClientError;
use d_engine::command::{KeySpan, KvWatch, WatchEnd, WatchMessage};
use d_engine::key_value::KvChange;
use d_engine_net::admission::AdmittedWatch;
use d_engine_net::port::PortClient;
use d_engine_net::{WatchProgress, WatchStream};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use tonic::{Code, Status};

use super::events::Events;
use crate::backend::convert::{etcd_revision, key_value};
use crate::backend::{Backend, Call, Result, errors};
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};

/// No further revision is read while events of this many bytes wait.
const BATCH_BYTES: usize = 64 << 10;
/// A revision counts as at least this many bytes, so that a batch also ends if the filters remove every event.
const REVISION_BYTES_MIN: usize = 32;

pub(super) struct Cursor {
    backend: Arc<Backend>,
    client: Arc<PortClient>,
    span: KeySpan,
    watch: AdmittedWatch,
    messages: WatchStream,
    progress: WatchProgress,
    /// Completes when the right to watch is taken away.
    refused: BoxFuture<'static, ClientError>,
    /// The types of events to leave out.
    filters: Vec<i32>,
    /// Whole revisions that were not taken yet, and their size.
    events: Vec<Events>,
    bytes: usize,
    /// The beginning of the next revision.
    partial: Vec<Events>,
    /// Every event up to this revision was taken, was filtered out or is in `events`.
    through: u64,
    /// Progress is requested until `through` reaches this.
    wanted: u64,
    has_reopened: bool,
    end: Option<End>,
    _counted: Box<dyn Send + Sync>,
}

/// Why no further event comes.
#[derive(Clone)]
pub(super) enum End {
    /// Only the events from this revision on are kept.
    Compacted(u64),
    Refused(Status),
    /// Another node can go on.
    Stopped,
}

impl Cursor {
    /// `watch` names its first revision.
    pub(super) async fn open(call: &Call, watch: KvWatch) -> Result<Self> {
        let from_revision = watch.from_revision;
        let span = watch.span.clone();
        let (mut watch, refused) = call.caller.admit_watch(watch).await.map_err(|error| call.status_of(error))?;
        // Unconstrained: a task that has used up its budget must still see the refusal before the events behind it.
        let refused = tokio::task::unconstrained(refused).boxed();
        let counted = call.client.count_watch().map_err(|why| errors::own(Code::ResourceExhausted, why))?;
        let (messages, progress) = begin(&call.client, &span, &mut watch, from_revision);
        Ok(Self {
            backend: Arc::clone(&call.backend),
            client: Arc::clone(&call.client),
            span,
            through: from_revision - 1,
            watch,
            messages,
            progress,
            refused,
            filters: Vec::new(),
            events: Vec::new(),
            bytes: 0,
            partial: Vec::new(),
            wanted: 0,
            has_reopened: false,
            end: None,
            _counted: counted,
        })
    }

    /// Applies etcd's filters. Each has the number of the event type that it removes.
    pub(super) fn with_filters(self, filters: Vec<i32>) -> Self {
        Self { filters, ..self }
    }

    /// The revision up to which all events have been read.
    pub(super) fn through(&self) -> u64 {
        self.through
    }

    /// Has [`through`](Self::through) advance to a revision that this node has applied, even without an event.
    pub(super) fn advance_to(&mut self, revision: u64) {
        self.wanted = self.wanted.max(revision);
        if self.through < self.wanted {
            self.progress.request();
        }
    }

    /// Reads what the machine has sent; `true`: it stopped at a full batch, and no wake will follow.
    pub(super) fn fill(&mut self, context: &mut Context<'_>) -> bool {
        if self.end.is_some() {
            return false;
        }
        while self.end.is_none()
            && self.bytes < BATCH_BYTES
            && let Poll::Ready(message) = self.messages.poll_next_unpin(context)
        {
            self.receive(message.and_then(Result::ok).unwrap_or(WatchMessage::Ended(WatchEnd::Stopped)));
        }
        if let Poll::Ready(why) = self.refused.poll_unpin(context) {
            self.events.clear();
            self.end = Some(End::Refused(self.backend.status_of(why)));
        }
        self.bytes >= BATCH_BYTES
    }

    fn receive(&mut self, message: WatchMessage) {
        match message {
            // A request before this message did not reach the machine.
            WatchMessage::Created { .. } => self.advance_to(self.wanted),
            WatchMessage::Progress { revision } => {
                self.through = self.through.max(revision);
                self.advance_to(self.wanted);
            }
            WatchMessage::Changes { revision, changes, more } => {
                let events = changes.into_iter().filter_map(|change| event(change, revision));
                let events: Vec<Event> = events.filter(|event| !self.filters.contains(&event.r#type)).collect();
                if !events.is_empty() {
                    self.partial.push(Events::new(revision, &events));
                }
                if !more {
                    self.bytes += self.partial.iter().map(Events::len).sum::<usize>().max(REVISION_BYTES_MIN);
                    self.events.extend(std::mem::take(&mut self.partial));
                    (self.through, self.has_reopened) = (revision, false);
                }
            }
            // etcd ends no watch for slowness. The next revision is in history, or the new watch says that it is compacted.
            WatchMessage::Ended(WatchEnd::Slow { next_revision }) if !self.has_reopened => {
                self.partial.clear();
                (self.messages, self.progress) =
                    begin(&self.client, &self.span, &mut self.watch, next_revision.max(self.through + 1));
                self.has_reopened = true;
            }
            WatchMessage::Ended(WatchEnd::Compacted { first_revision }) => {
                self.end = Some(End::Compacted(first_revision))
            }
            _ => self.end = Some(End::Stopped),
        }
    }

    /// Takes the events up to a revision.
    pub(super) fn take(&mut self, last: u64) -> Vec<Events> {
        let later = self.events.split_off(self.events.partition_point(|events| events.revision <= last));
        self.bytes = later.iter().map(Events::len).sum();
        std::mem::replace(&mut self.events, later)
    }

    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Why the watch has ended, once all its events are taken.
    pub(super) fn end(&self) -> Option<End> {
        self.end.clone().filter(|_| !self.has_events())
    }

    /// Waits for the next events; `None`: they are compacted.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Event>>> {
        poll_fn(|context| {
            self.fill(context);
            Poll::Ready(match self.end() {
                None if self.has_events() => {
                    Ok(Some(self.take(u64::MAX).into_iter().flat_map(Events::decode).collect()))
                }
                None => return Poll::Pending,
                Some(End::Compacted(_)) => Ok(None),
                Some(End::Refused(status)) => Err(status),
                Some(End::Stopped) => Err(errors::STOPPED.into()),
            })
        })
        .await
    }
}

fn begin(
    client: &PortClient,
    span: &KeySpan,
    watch: &mut AdmittedWatch,
    from_revision: u64,
) -> (WatchStream, WatchProgress) {
    let (sink, messages, progress) = client.watch_queue(span);
    // An error drops the sink, so the messages end with `Stopped`. If it is a refusal, `refused` reports that instead.
    let _ = watch.start(from_revision, sink);
    (messages, progress)
}

fn event(change: KvChange, revision: u64) -> Option<Event> {
    let (kind, kv, prev) = match change {
        KvChange::Put { record, prev } => (EventType::Put, key_value(record), prev),
        KvChange::Delete { key, prev } => {
            (EventType::Delete, KeyValue { key, mod_revision: etcd_revision(revision), ..KeyValue::default() }, prev)
        }
        _ => return None,
    };
    Some(Event { r#type: kind.into(), kv: Some(kv), prev_kv: prev.map(key_value) })
}
