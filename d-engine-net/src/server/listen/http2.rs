//! Serves one HTTP/2 connection of a client.
//!
//! Short calls run on the connection's own task, so the responses to one commit are sent in one write. With a task
//! each, they would contend for the connection's lock, and tokio would run the connection after every response.

use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::yield_now;
use tonic::Status;
use tonic::body::Body;

use super::Shared;
use super::origin::{self, Hosts};
use super::stream::ClientStream;
use crate::server::http::is_grpc;
use crate::sync::{Phase, lock};
use crate::wire::WINDOW_LEN;
use crate::wire::liveness::{NO_PING_TIMEOUT, SILENT_TICKS, Watched};

/// An idle client is pinged at this interval.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// One more tick leaves it at least 5 s to respond.
const SILENT_TICKS_MAX: u32 = SILENT_TICKS + 1;
/// Calls on a connection's task, at most; further ones get their own. Tokio lets a task make as many steps in one turn.
const SHARED_MAX: usize = 128;
/// The lower bound on how many calls a client may cancel before the node has seen them.
const EARLY_RESETS_MIN: usize = 1_024;

/// Serves until the client goes, or the server stops and the open calls have ended. A call whose path is not `is_short` gets a
/// task of its own: it may stream or compute for a long time, while the connection must answer pings.
pub(super) async fn serve<F, B>(
    shared: &Shared,
    mut stream: ClientStream,
    frame_len_max: u32,
    is_short: impl Fn(&str) -> bool,
    answer: impl Fn(Request<Body>) -> F,
) where
    F: Future<Output = Result<Response<B>, Infallible>> + Send + 'static,
    B: http_body::Body<Data = Bytes, Error = Status> + Send + 'static,
{
    let (executor, streams) = (Executor::default(), shared.allowed.streams_per_connection);
    let mut builder = Builder::new(executor.clone());
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(NO_PING_TIMEOUT)
        .initial_stream_window_size(WINDOW_LEN)
        .initial_connection_window_size(WINDOW_LEN)
        .max_frame_size(frame_len_max)
        .max_header_list_size(shared.allowed.header_bytes)
        .max_concurrent_streams(streams)
        // A client may cancel any number of calls at once, for example when their deadlines pass while the node is stalled. The stream
        // paces them, so they reach this limit only while the client does not read.
        .max_pending_accept_reset_streams(EARLY_RESETS_MIN.max(streams as usize))
        // This count covers the whole life of the connection, and cancelled calls add to it.
        .max_local_error_reset_streams(None);
    // Reads that may wait for a disk must run in parallel.
    let may_share = shared.gate.node().never_waits();
    let (accepted, turn_end) = (&executor.0, stream.pause_after_turn());
    let service = service_fn(|request: Request<Incoming>| {
        lock(accepted).is_next_short = may_share && is_grpc(request.headers()) && is_short(request.uri().path());
        let call = origin::respond(origin::check(&request, Hosts::Any).map(|()| answer(request.map(Body::new))));
        // hyper drops a cancelled call only when it is pending, so a call that is probably cancelled yields before it does any work.
        OptionFuture::from(turn_end.is_cancelling.load(Ordering::Relaxed).then(yield_now)).then(|_| call)
    });
    let stream = Watched::until_silent(stream, SILENT_TICKS_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut stop = shared.stop.clone();
    let mut stopping = pin!(stop.reached(Phase::Stopping).fuse());
    let mut calls = FuturesUnordered::new();
    poll_fn(|context| {
        turn_end.is_paused.store(false, Ordering::Relaxed);
        turn_end.is_cancelling.store(false, Ordering::Relaxed);
        if stopping.as_mut().poll(context).is_ready() {
            connection.as_mut().graceful_shutdown();
        }
        // First, so that busy calls cannot use up the task's budget. An error: the client has gone, is too slow, or speaks
        // something else.
        if connection.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        // A panic ends its call alone, as it would in a task.
        calls.extend(lock(accepted).short.drain(..).map(|call| AssertUnwindSafe(call).catch_unwind()));
        // An answer wakes this task, and the connection then writes it.
        while let Poll::Ready(Some(_)) = calls.poll_next_unpin(context) {}
        lock(accepted).running = calls.len();
        Poll::Pending
    })
    .await;
}

/// Takes each call from hyper, which hands it over directly after it has called the service.
#[derive(Clone, Default)]
struct Executor(Arc<Mutex<Accepted>>);

#[derive(Default)]
struct Accepted {
    is_next_short: bool,
    /// Until the connection's task takes them.
    short: Vec<BoxFuture<'static, ()>>,
    /// Short calls that it has taken, and that have not ended.
    running: usize,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        let mut accepted = lock(&self.0);
        if std::mem::take(&mut accepted.is_next_short) && accepted.running + accepted.short.len() < SHARED_MAX {
            return accepted.short.push(Box::pin(call));
        }
        drop(accepted);
        // It ends with its stream, and so with the connection.
        tokio::spawn(call);
    }
}
