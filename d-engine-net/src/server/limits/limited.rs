//! Applies the limits to every gRPC call: the size, arrival time and rate of requests, the client's deadline, and the bytes of
//! unread responses.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};

use super::deadline::{Deadline, grpc_timeout};
use super::paced::Paced;
use super::partial::{CALL_BYTES, Partials, Refused};
use super::quota::{Full, Place, Quota};
use super::rate::Rates;
use super::unread::{Reader, Readers};
use crate::api::{ClientError, ServerLimits, Traced};
use crate::server::grpc::traced;
use crate::server::identity::info;
use crate::traffic::{Asked, Traffic};
use crate::wire::convert::error_to_status;

/// Keeps the limits of all services.
pub(crate) struct Limits {
    pub(crate) partials: Partials,
    pub(crate) rates: Rates,
    pub(crate) readers: Arc<Readers>,
    /// Watches and pipelines, by the number of the connection.
    lasting: Arc<Quota<usize>>,
    request_bytes: usize,
    pub(crate) traffic: Arc<Traffic>,
}

/// Which side of a service's calls goes on for as long as the client likes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lasting {
    Neither,
    Answers,
    Both,
    /// Both, and without a place among the watches: a replica catches up also while clients hold all of them.
    Snapshots,
}

impl Limits {
    pub(crate) fn new(limits: &ServerLimits, traffic: &Arc<Traffic>) -> Arc<Self> {
        Arc::new(Self {
            partials: Partials::new(limits),
            rates: Rates::new(limits.requests_per_s),
            readers: Readers::new(limits.unread_bytes, Arc::clone(traffic)),
            // Half of a connection's streams, so that calls always find a free one.
            lasting: Quota::new(limits.watches, (limits.streams_per_connection as usize / 2).max(1)),
            request_bytes: limits.request_bytes,
            traffic: Arc::clone(traffic),
        })
    }

    /// A place for a watch or a pipeline.
    pub(crate) fn enter(&self, connection: &Reader) -> Result<Place<usize>, ClientError> {
        self.lasting.enter(connection.number).map_err(|full| {
            ClientError::unavailable(match full {
                Full::Total => "this node has reached its watch limit (limits.max_watches)",
                Full::Each => {
                    "too many watches on this connection; watches may use at most half of the streams allowed by \
                     limits.max_streams_per_connection"
                }
            })
        })
    }

    /// Puts a service behind the limits.
    pub(crate) fn guard<S>(self: &Arc<Self>, lasting: Lasting, service: S) -> Limited<S> {
        Limited { service, limits: Arc::clone(self), lasting }
    }
}

/// A service behind the limits.
#[derive(Clone)]
pub(crate) struct Limited<S> {
    service: S,
    limits: Arc<Limits>,
    lasting: Lasting,
}

impl<S: NamedService> NamedService for Limited<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Limited<S>
where
    S: Service<http::Request<Incoming>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Unpin,
{
    type Response = http::Response<Outgoing>;
    type Error = Infallible;
    type Future = Answering<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let asked = Asked::new(&self.limits.traffic, request.uri().path());
        let paced = Paced::of_path(request.uri().path());
        let reader = info(request.extensions()).map(|info| Arc::clone(&info.reader));
        let from = reader.as_ref().map(|reader| reader.address());
        let rate = self.limits.rates.take(from.map(|from| from.ip())).map_err(ClientError::unavailable);
        let has_place = matches!(self.lasting, Lasting::Answers | Lasting::Both);
        let place =
            rate.and_then(|()| reader.as_ref().filter(|_| has_place).map(|it| self.limits.enter(it)).transpose());
        let admitted = place.map_err(error_to_status).and_then(|place| Ok((place, grpc_timeout(request.headers())?)));
        let (answer, place, timeout) = match admitted {
            Ok((place, timeout)) => {
                let is_stream = matches!(self.lasting, Lasting::Both | Lasting::Snapshots);
                let limits = Arc::clone(&self.limits);
                let incoming = |body| Incoming::new(body, limits, is_stream);
                // Requests on a pipeline belong to a trace each.
                let trace = if is_stream { None } else { traced::call(&request, from.map(|from| from.ip())) };
                (Answer::Asked(Traced::new(trace, self.service.call(request.map(incoming)))), place, timeout)
            }
            Err(status) => (Answer::Refused(status), None, None),
        };
        // A lasting answer has a place among the watches.
        let more = if self.lasting == Lasting::Neither { CALL_BYTES } else { 0 };
        Answering { answer, asked: Some(asked), paced, reader, more, place, deadline: Deadline::after(timeout) }
    }
}

/// A call until its answer begins.
pub(crate) struct Answering<F> {
    answer: Answer<F>,
    paced: Option<Box<Paced>>,
    asked: Option<Asked>,
    reader: Option<Arc<Reader>>,
    /// Bytes that its answer takes besides its length.
    more: usize,
    place: Option<Place<usize>>,
    deadline: Deadline,
}

enum Answer<F> {
    Asked(Traced<F>),
    Refused(Status),
}

impl<F: Future<Output = Result<http::Response<Body>, Infallible>> + Unpin> Future for Answering<F> {
    type Output = Result<http::Response<Outgoing>, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let Ok(response) = match &mut this.answer {
            Answer::Asked(answer) => {
                let answered = match Pin::new(&mut *answer).poll(context) {
                    Poll::Ready(answered) => answered,
                    Poll::Pending => Ok(ready!(this.deadline.poll_passed(context)).into_http()),
                };
                if let (Some(trace), Ok(response)) = (answer.trace(), &answered)
                    && let Some(status) = Status::from_header_map(response.headers())
                    && status.code() != Code::Ok
                {
                    trace.failed(&status.message());
                }
                answered
            }
            Answer::Refused(status) => Ok(status.clone().into_http()),
        };
        let (reader, more, place) = (this.reader.take(), this.more, this.place.take());
        let asked = this.asked.take().and_then(|asked| asked.answered(response.headers()));
        let deadline = std::mem::take(&mut this.deadline);
        Poll::Ready(Ok(response.map(|body| Outgoing {
            body,
            paced: this.paced.take(),
            asked,
            reader,
            more,
            deadline,
            _place: place,
        })))
    }
}

/// An answer as it is sent.
pub(crate) struct Outgoing {
    body: Body,
    paced: Option<Box<Paced>>,
    /// Until the status is sent, which comes last.
    asked: Option<Asked>,
    reader: Option<Arc<Reader>>,
    more: usize,
    deadline: Deadline,
    _place: Option<Place<usize>>,
}

impl Outgoing {
    /// The body of an HTTP response that is no gRPC.
    pub(crate) fn unframed(path: &str, body: Body, reader: Arc<Reader>) -> Self {
        Self {
            body,
            paced: Paced::of_path(path),
            asked: None,
            reader: Some(reader),
            more: 0,
            deadline: Deadline::Never,
            _place: None,
        }
    }

    /// Returns the next frame of the body. If the deadline passes while the body waits, the error status ends the response.
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        let (status, mut trailers) = (ready!(self.deadline.poll_passed(context)), http::HeaderMap::new());
        self.body = Body::empty();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

impl http_body::Body for Outgoing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.reader.as_ref().is_some_and(|reader| reader.is_closed()) {
            return Poll::Ready(Some(Err(Status::unavailable("the connection is being closed"))));
        }
        if let Some(piece) = this.paced.as_mut().and_then(|paced| paced.pieces.pop_front()) {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let frame = ready!(this.poll_body(context));
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            this.asked = this.asked.take().and_then(|asked| asked.answered(trailers));
        }
        let Some(reader) = &this.reader else { return Poll::Ready(frame) };
        let count = |data: Bytes| match &mut this.paced {
            Some(paced) => paced.split(reader, &data),
            None => reader.count(data, this.more),
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(count))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.paced.as_ref().is_none_or(|paced| paced.pieces.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The bytes of a call's requests as they arrive.
pub(crate) struct Incoming {
    body: Body,
    limits: Arc<Limits>,
    is_stream: bool,
    request: Progress,
    /// Its number while a request has arrived in part.
    partial: Option<u64>,
}

/// How much of a gRPC message has arrived: five bytes with its length, then the message.
#[derive(Debug, Default)]
struct Progress {
    head: [u8; 5],
    head_len: usize,
    /// Bytes of the message that are still to come.
    left: usize,
    /// Messages that have arrived.
    complete: usize,
}

impl Progress {
    /// Whether a message has begun that is not complete.
    fn is_partial(&self) -> bool {
        self.head_len > 0
    }

    /// The length of a message that is too long is returned as the error.
    fn take(&mut self, mut bytes: &[u8], len_max: usize) -> Result<(), usize> {
        while !bytes.is_empty() {
            if self.head_len < self.head.len() {
                let (head, rest) = bytes.split_at(bytes.len().min(self.head.len() - self.head_len));
                self.head[self.head_len..][..head.len()].copy_from_slice(head);
                self.head_len += head.len();
                bytes = rest;
                if self.head_len < self.head.len() {
                    return Ok(());
                }
                let [_, len @ ..] = self.head;
                self.left = u32::from_be_bytes(len) as usize;
                if self.left > len_max {
                    return Err(self.left);
                }
            }
            let taken = bytes.len().min(self.left);
            self.left -= taken;
            bytes = &bytes[taken..];
            if self.left == 0 {
                self.head_len = 0;
                self.complete += 1;
            }
        }
        Ok(())
    }
}

impl Incoming {
    fn new(body: Body, limits: Arc<Limits>, is_stream: bool) -> Self {
        Self { body, limits, is_stream, request: Progress::default(), partial: None }
    }

    /// The body of an HTTP request that is no gRPC: it has arrived in part until it ends. Its reader limits its length.
    pub(crate) fn unframed(body: Body, limits: Arc<Limits>) -> Self {
        let mut incoming = Self::new(body, limits, false);
        incoming.request = Progress { head_len: incoming.request.head.len(), left: usize::MAX, ..Progress::default() };
        incoming
    }

    fn take(&mut self, data: &Bytes) -> Result<(), Status> {
        let complete = self.request.complete;
        self.request.take(data, self.limits.request_bytes).map_err(|len| {
            let limit = self.limits.request_bytes;
            let why = format!(
                "the request is {len} bytes long, but this node's limit is {limit} bytes (limits.max_request_bytes)"
            );
            error_to_status(ClientError::malformed(why))
        })?;
        if self.is_stream && complete < self.request.complete {
            self.end_partial();
        }
        let begun = self.request.complete + usize::from(self.request.is_partial());
        if !self.is_stream && begun > 1 {
            let why = "this method accepts only one request message, but a second message was received";
            return Err(error_to_status(ClientError::malformed(why)));
        }
        if self.request.is_partial() {
            let number = *self.partial.get_or_insert_with(|| self.limits.partials.begin());
            self.limits.partials.add(number, data.len());
        }
        Ok(())
    }

    fn end_partial(&mut self) {
        if let Some(number) = self.partial.take() {
            self.limits.partials.end(number);
        }
    }

    /// Whether to wait for more.
    fn poll_refused(&mut self, context: &Context<'_>) -> Poll<Status> {
        // Between two requests, a stream may be silent.
        if self.is_stream && !self.request.is_partial() {
            return Poll::Pending;
        }
        let number = *self.partial.get_or_insert_with(|| self.limits.partials.begin());
        self.limits.partials.poll_refused(number, context).map(|refused| {
            error_to_status(ClientError::unavailable(match refused {
                Refused::Slow => "timed out receiving the request (limits.receive_timeout_ms)",
                Refused::NoRoom => {
                    "the total size of partially received requests exceeds this node's limit \
                     (limits.max_partial_bytes)"
                }
            }))
        })
    }
}

impl http_body::Body for Incoming {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        match Pin::new(&mut this.body).poll_frame(context) {
            Poll::Ready(Some(Ok(frame))) => {
                let taken = frame.data_ref().map_or(Ok(()), |data| this.take(data));
                Poll::Ready(Some(taken.map(|()| frame)))
            }
            Poll::Ready(ended) => {
                this.end_partial();
                Poll::Ready(ended)
            }
            Poll::Pending => this.poll_refused(context).map(|status| Some(Err(status))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.end_partial();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_followed_however_they_arrive() {
        let bytes = [&[0, 0, 0, 0, 3][..], b"abc", &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 2], b"d"].concat();
        for piece in 1..=bytes.len() {
            let mut progress = Progress::default();
            bytes.chunks(piece).for_each(|piece| progress.take(piece, 3).unwrap());
            assert_eq!((progress.complete, progress.left, progress.is_partial()), (2, 1, true), "{piece}");
        }
        assert_eq!(Progress::default().take(&[0, 0, 0, 1, 0], 255), Err(256));
    }
}
