//! Tracing spans for client calls.

use std::net::IpAddr;

use tonic::codegen::http;
use tracing::field::Empty;

use crate::api::{REQUESTS, Trace, TraceContext};
use crate::wire::v1::Request;
use crate::wire::v1::request::Op;

/// Header of W3C Trace Context.
const TRACEPARENT: &str = "traceparent";

/// Begins the trace of a call of its own; `None` if nobody needs to know of it.
pub(crate) fn call<B>(request: &http::Request<B>, from: Option<IpAddr>) -> Option<Box<Trace>> {
    let parent = request.headers().get(TRACEPARENT).and_then(|value| TraceContext::parse(value.to_str().ok()?));
    begin(request.uri().path().trim_start_matches('/'), from, parent)
}

/// Begins the trace of a request on a pipeline; `None` if nobody needs to know of it.
pub(crate) fn pipelined(request: &Request, from: Option<IpAddr>) -> Option<Box<Trace>> {
    let name = match request.op {
        Some(Op::Propose(_)) => "propose",
        Some(Op::Read(_)) => "read",
        Some(Op::Status(_)) => "status",
        Some(Op::Operation(_)) => "operate",
        Some(Op::Inspect(_)) => "inspect",
        None => "unknown",
    };
    begin(name, from, TraceContext::parse(&request.traceparent))
}

fn begin(name: &str, from: Option<IpAddr>, parent: Option<TraceContext>) -> Option<Box<Trace>> {
    let from = from.map(tracing::field::display);
    let span = tracing::debug_span!(
        target: REQUESTS,
        "request",
        call = name,
        from,
        trace_id = Empty,
        error = Empty,
        otel.name = Empty,
        otel.kind = Empty,
    );
    Trace::begin(span, name, parent)
}
