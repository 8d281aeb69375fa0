//! Holds the callers that wait for a snapshot.

use d_engine_core::LogId;
use d_engine_raft::Rejection;

use super::Snapshots;
use super::build::Method;
use crate::event_loop::{Freshness, Refusal, ReplySender};

#[derive(Default)]
pub(super) struct Requests {
    /// The callers that requested a snapshot before the current build began.
    served: Vec<ReplySender<LogId>>,
    /// The requests since then. Those that it does not satisfy share the next build.
    waiting: Vec<Request>,
}

struct Request {
    /// The entry that the snapshot must include.
    index: u64,
    reply: ReplySender<LogId>,
}

impl Requests {
    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// A build begins that satisfies all requests so far.
    pub(super) fn serve_all(&mut self) {
        self.served.extend(self.waiting.drain(..).map(|request| request.reply));
    }

    /// Replies with the outcome of that build.
    pub(super) fn reply(&mut self, outcome: &Result<LogId, String>) {
        self.served.drain(..).for_each(|reply| reply.send(outcome.clone().map_err(unavailable)));
    }
}

impl Snapshots {
    /// Queues a request until [`maybe_begin`](Self::maybe_begin), so that all requests in a batch of jobs share one build.
    pub(crate) fn request(&mut self, freshness: Freshness, reply: ReplySender<LogId>) {
        let index = match freshness {
            Freshness::Current => self.last_command().index,
            Freshness::Any => 0,
        };
        self.requests.waiting.push(Request { index, reply });
    }

    /// Drops the requests whose callers have gone, and replies to those that need no further build.
    pub(super) fn answer_waiting(&mut self) {
        self.requests.waiting.retain(|request| !request.reply.is_closed());
        // A build in progress may replace the newest snapshot with a local one before the caller has opened it.
        if !self.requests.are_waiting() || self.is_building() {
            return;
        }
        // The last snapshot may have been discarded as damaged.
        let last = self.store.newest().filter(|record| record.at().index >= self.schedule.last_at);
        let usable = last.filter(|record| record.is_portable() || self.next_method() != Method::Copy);
        for request in std::mem::take(&mut self.requests.waiting) {
            match &usable {
                Some(record) if record.at().index >= request.index => request.reply.send(Ok(record.at())),
                _ if self.last_command().index > 0 => self.requests.waiting.push(request),
                _ => {
                    let why = "cannot take a snapshot: no entries have been applied yet";
                    request.reply.send(Err(unavailable(why.into())));
                }
            }
        }
    }

    /// Fails the waiting requests of a replica that has failed.
    pub(crate) fn refuse_waiting(&mut self, why: &str) {
        for request in self.requests.waiting.drain(..) {
            request.reply.send(Err(Refusal::Unknown(why.to_owned())));
        }
    }
}

fn unavailable(why: String) -> Refusal {
    Refusal::Rejected(Rejection::Unavailable { why })
}
