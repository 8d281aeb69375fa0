//! The trace context of a request, propagated from its caller to every node that handles it.
//!
//! A request has a [`Trace`] if a subscriber has enabled the target [`REQUESTS`], or if its caller sent trace ids.
//! Otherwise, tracing costs one comparison.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::Instant;

use pin_project_lite::pin_project;
use tracing::{Level, Span};

/// The `tracing` target of request spans and events, all of which are at level `debug`.
pub const REQUESTS: &str = "d_engine::request";

/// The trace and the calling span of a request, as in the W3C Trace Context `traceparent` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id. Never zero.
    pub trace_id: u128,
    /// The id of the calling span. Never zero.
    pub span_id: u64,
    /// The trace flags. Bit 0 is set if the caller samples the trace.
    pub flags: u8,
}

impl TraceContext {
    /// Parses the value of a `traceparent` header. Returns `None` if it is invalid, which is treated as having no
    /// trace.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let mut parts = text.splitn(5, '-');
        let mut part = |len| parts.next().filter(|part| part.len() == len && part.bytes().all(is_hex));
        let (version, trace_id, span_id, flags) = (part(2)?, part(32)?, part(16)?, part(2)?);
        // Later versions may have more fields.
        if version == "ff" || version == "00" && parts.next().is_some() {
            return None;
        }
        let context = Self {
            trace_id: u128::from_str_radix(trace_id, 16).ok()?,
            span_id: u64::from_str_radix(span_id, 16).ok()?,
            flags: u8::from_str_radix(flags, 16).ok()?,
        };
        (context.trace_id != 0 && context.span_id != 0).then_some(context)
    }

    /// Returns the context of the request being handled or, failing that, of the application's current span as reported
    /// by [`TraceIds`].
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.get().or_else(|| IDS.get()?.current())
    }

    /// Another span of the same trace.
    fn child(self) -> Self {
        Self { span_id: random_u64(), ..self }
    }

    fn new_trace() -> Self {
        Self { trace_id: u128::from(random_u64()) << 64 | u128::from(random_u64()), span_id: random_u64(), flags: 1 }
    }
}

/// Formats the context as a `traceparent` header value.
impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, self.flags)
    }
}

/// Not zero.
fn random_u64() -> u64 {
    // Without random numbers two traces may look like one, which is better than a call that fails.
    getrandom::u64().unwrap_or(1).max(1)
}

/// Connects request spans to a tracing system that assigns its own ids, such as OpenTelemetry.
///
/// Without an implementation, nodes generate ids themselves, so that the logs of several nodes can be correlated.
pub trait TraceIds: Send + Sync + 'static {
    /// Called when the `span` of a request is created, before it is entered.
    ///
    /// `name` is the name of the operation and `parent` is the context sent by the caller. Returns the span's context,
    /// which the node passes on to other nodes.
    fn begin(&self, span: &Span, name: &str, parent: Option<TraceContext>) -> Option<TraceContext>;

    /// Returns the context of the current span.
    fn current(&self) -> Option<TraceContext>;

    /// Called when the request of this span has failed.
    fn failed(&self, _span: &Span, _why: &str) {}
}

static IDS: OnceLock<Box<dyn TraceIds>> = OnceLock::new();

/// Sets the source of trace ids for all nodes and clients in this process. Only the first call has an effect.
pub fn set_trace_ids(ids: impl TraceIds) {
    // A second one has no effect.
    let _ = IDS.set(Box::new(ids));
}

thread_local! {
    /// Of the call whose future this thread polls.
    static CURRENT: Cell<Option<TraceContext>> = const { Cell::new(None) };
}

/// The part of one call in its trace.
#[derive(Debug)]
pub struct Trace {
    span: Span,
    context: Option<TraceContext>,
    /// When it began, unless it is part of another call on this node.
    begun: Option<Instant>,
}

impl Trace {
    /// Begins the span of a call; `None` if nobody needs to know of it. `name` says what is called, `parent` is what the caller
    /// has sent.
    pub fn begin(span: Span, name: &str, parent: Option<TraceContext>) -> Option<Box<Self>> {
        let outer = CURRENT.get();
        if span.is_disabled() {
            // Nobody listens here, but the node that is asked next may have somebody who does.
            return parent.map(|parent| Box::new(Self { span, context: Some(parent), begun: None }));
        }
        let context = match IDS.get() {
            Some(ids) => ids.begin(&span, name, parent),
            None => Some(parent.or(outer).map_or_else(TraceContext::new_trace, TraceContext::child)),
        };
        if let (Some(context), None) = (context, outer) {
            span.record("trace_id", format_args!("{:032x}", context.trace_id));
        }
        Some(Box::new(Self { span, context, begun: outer.is_none().then(Instant::now) }))
    }

    /// The call has failed.
    pub fn failed(&self, why: &dyn fmt::Display) {
        failed(&self.span, why);
    }

    /// The call that the calling code handles has failed.
    pub fn current_failed(why: &dyn fmt::Display) {
        if tracing::enabled!(target: REQUESTS, Level::DEBUG) {
            failed(&Span::current(), why);
        }
    }

    /// Runs `work` as part of the call.
    fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<TraceContext>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }
        // Also after a panic.
        let _restore = Restore(CURRENT.replace(self.context));
        self.span.in_scope(work)
    }
}

/// Each call ends with one event, also when its caller has given it up.
impl Drop for Trace {
    fn drop(&mut self) {
        if let Some(begun) = self.begun {
            let micros = begun.elapsed().as_micros() as u64;
            self.span.in_scope(|| tracing::debug!(target: REQUESTS, micros, "request finished"));
        }
    }
}

fn failed(span: &Span, why: &dyn fmt::Display) {
    let why = why.to_string();
    span.record("error", &*why);
    if let Some(ids) = IDS.get() {
        ids.failed(span, &why);
    }
}

pin_project! {
    /// A future that runs as part of a [`Trace`].
    #[derive(Debug)]
    pub struct Traced<F> {
        #[pin]
        future: F,
        trace: Option<Box<Trace>>,
    }
}

impl<F> Traced<F> {
    /// Runs `future` as part of `trace`.
    pub fn new(trace: Option<Box<Trace>>, future: F) -> Self {
        Self { future, trace }
    }

    /// The trace, if it has one.
    pub fn trace(&self) -> Option<&Trace> {
        self.trace.as_deref()
    }
}

impl<F: Future> Future for Traced<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        match this.trace {
            None => this.future.poll(context),
            Some(trace) => trace.enter(|| this.future.poll(context)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_header_is_read_and_written_alike() {
        let context = TraceContext::parse(HEADER).unwrap();
        assert_eq!((context.span_id, context.flags), (0x00f0_67aa_0ba9_02b7, 1));
        assert_eq!(context.to_string(), HEADER);
        assert_eq!(TraceContext::parse(&format!("cc{}-later", &HEADER[2..])), Some(context), "a later version");
    }

    #[test]
    fn what_is_no_context_counts_as_none() {
        let zero_trace = format!("00-{:032x}-00f067aa0ba902b7-01", 0);
        let zero_span = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-{:016x}-01", 0);
        let wrong = [
            "",
            "00-",
            &HEADER[..54],
            &format!("{HEADER}-x"),
            &format!("ff{}", &HEADER[2..]),
            &format!("cc{}later", &HEADER[2..]),
            &HEADER.to_uppercase(),
            &HEADER.replace('-', "_"),
            &HEADER.replace("4bf9", "+bf9"),
            &format!("00-4bf9é{}", &HEADER[9..]),
            &zero_trace,
            &zero_span,
        ];
        for text in wrong {
            assert_eq!(TraceContext::parse(text), None, "{text:?}");
        }
    }

    #[tokio::test]
    async fn a_callers_trace_is_passed_on_although_nobody_listens_here() {
        let parent = TraceContext::parse(HEADER);
        assert!(Trace::begin(Span::none(), "put", None).is_none());
        let handle = async { TraceContext::current() };
        assert_eq!(Traced::new(Trace::begin(Span::none(), "put", parent), handle).await, parent);
        assert_eq!(TraceContext::current(), None);
    }
}
