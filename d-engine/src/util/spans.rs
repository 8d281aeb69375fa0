//! The tracing spans of a write: `write` on the caller's thread, with the children `replicate` and `apply`, which
//! record the entry's term and index.
//!
//! They exist only while a subscriber has enabled the target [`REQUESTS`]. A replica without a waiting caller reports
//! groups of entries as events instead.

use d_engine_api::{REQUESTS, Reply, Trace};
use d_engine_core::LogId;
use d_engine_raft::NodeId;
use tracing::field::Empty;
use tracing::{Level, Span};

#[inline]
pub(crate) fn is_on() -> bool {
    tracing::enabled!(target: REQUESTS, Level::DEBUG)
}

/// Begins the trace of a write on this node; `None` if nobody needs to know of it.
#[inline]
pub(crate) fn write(node: NodeId, bytes: usize) -> Option<Box<Trace>> {
    let span = tracing::debug_span!(
        target: REQUESTS,
        "write",
        node,
        bytes,
        leader = Empty,
        term = Empty,
        index = Empty,
        trace_id = Empty,
        error = Empty,
        otel.name = Empty,
    );
    Trace::begin(span, "write", None)
}

/// The span of the write that the calling code handles.
#[inline]
pub(crate) fn current() -> Option<Span> {
    is_on().then(Span::current)
}

/// The leader has answered the write that the calling code handles.
#[inline]
pub(crate) fn passed_on(leader: NodeId, reply: &Reply) {
    if is_on() {
        record_id(Span::current().record("leader", leader), reply.at);
    }
}

/// The write of this span has its place in the log. Returns the span of its way to a majority.
pub(crate) fn replicate(write: &Span, at: LogId) -> Span {
    record_id(write, at);
    tracing::debug_span!(target: REQUESTS, parent: write, "replicate", term = at.term, index = at.index)
}

/// The state machine gets the write of this span.
pub(crate) fn apply(write: &Span, at: LogId) -> Span {
    tracing::debug_span!(target: REQUESTS, parent: write, "apply", term = at.term, index = at.index)
}

/// The state machine has all entries up to `last`, and every caller gets its reply.
#[inline]
pub(crate) fn applied(node: NodeId, term: Option<u64>, last: u64) {
    tracing::debug!(target: REQUESTS, node, term, last, "entries applied");
}

fn record_id(write: &Span, at: LogId) {
    write.record("term", at.term).record("index", at.index);
}
