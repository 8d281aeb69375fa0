//! Serves a pipeline on plain frames ([`pipeline_frame`](crate::wire::pipeline_frame)).
//!
//! The connection becomes one call of `Pipeline/Open`, with the socket as the body of its request and of its response. So limits,
//! access control and metrics are those of gRPC, by the same code. One task reads, answers and writes.

use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use hyper::{HeaderMap, Request, Uri};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::Routes;

use crate::server::listen::stream::ClientStream;
use crate::sync::{Phase, Stop, lock};
use crate::wire::credentials::metadata_of_lines;
use crate::wire::frame::REFUSED_TIMEOUT;
use crate::wire::liveness::{KeepAlive, Watched};
use crate::wire::pipeline_frame::{CREDENTIALS, EMPTY_BATCH, END, PREAMBLE, has_preamble, put_frame, read_frame};

const PATH: &str = "/d_engine.v1.Pipeline/Open";
/// Time for the client's credentials.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of one read. It doubles when a read fills it, and halves when one hardly uses it: most clients are idle.
const READ_LEN_MIN: usize = 2 << 10;
const READ_LEN_MAX: usize = 64 << 10;

/// Serves until the client goes, or the server stops and the requests are answered. The credentials may have `header_bytes`.
pub(crate) async fn serve(mut stream: ClientStream, mut routes: Routes, header_bytes: usize, mut stop: Stop) {
    let metadata = tokio::select! {
        () = stop.reached(Phase::Stopping) => return,
        metadata = timeout(GREETING_TIMEOUT, read_greeting(&mut stream, header_bytes)) => metadata,
    };
    // A client that does not greet as it should learns the reason by gRPC.
    let Ok(Some(metadata)) = metadata else { return };
    let info = stream.info();
    // Writes count too, because nothing is read while a response is being sent.
    let (keep_alive, stream) = KeepAlive::watch(stream);
    let (reader, writer) = tokio::io::split(stream);
    let mut requests = Requests(Arc::new(Mutex::new(Reading { reader, buffer: BytesMut::new(), len: READ_LEN_MIN })));
    let mut request = Request::new(Body::new(requests.clone()));
    (*request.uri_mut(), *request.headers_mut()) = (Uri::from_static(PATH), metadata);
    request.extensions_mut().insert(info);
    let Ok(response) = routes.call(request).await;
    let (head, body) = response.into_parts();
    let mut responses = Responses { writer, keep_alive };
    // An error: the client has gone, or is too slow.
    if responses.send_all(&head.headers, body).await.is_ok() {
        // To close a socket with unread input discards what was sent.
        let _ = timeout(REFUSED_TIMEOUT, async { while let Some(Ok(_)) = requests.frame().await {} }).await;
    }
}

async fn read_greeting(stream: &mut ClientStream, header_bytes: usize) -> Option<HeaderMap> {
    has_preamble(stream).await.then_some(())?;
    match read_frame(stream, header_bytes).await {
        Ok((CREDENTIALS, lines)) => metadata_of_lines(&lines),
        _ => None,
    }
}

/// The writing side of the connection.
struct Responses {
    writer: WriteHalf<Watched<ClientStream>>,
    keep_alive: KeepAlive,
}

impl Responses {
    /// Sends the response of the call, and ends this side of the connection.
    async fn send_all(&mut self, headers: &HeaderMap, body: Body) -> io::Result<()> {
        let mut last = Vec::new();
        let status = match Status::from_header_map(headers) {
            Some(refusal) => {
                last.extend(PREAMBLE);
                Some(refusal)
            }
            None => {
                self.send([&PREAMBLE[..], &EMPTY_BATCH].concat().into()).await?;
                self.send_batches(body).await?
            }
        };
        put_frame(&mut last, END, status.as_ref().map_or("", Status::message).as_bytes());
        self.send(last.into()).await?;
        timeout(REFUSED_TIMEOUT, self.writer.shutdown()).await?
    }

    /// Returns the status with which the call ends.
    async fn send_batches(&mut self, mut body: Body) -> io::Result<Option<Status>> {
        loop {
            let frame = tokio::select! {
                biased;
                tick = self.keep_alive.tick() => {
                    tick?;
                    // Between two frames of the body, each of which holds whole batches.
                    self.send(Bytes::from_static(&EMPTY_BATCH)).await?;
                    continue;
                }
                frame = body.frame() => frame,
            };
            match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(batches))) => self.send(batches).await?,
                Some(Ok(Err(trailers))) => return Ok(trailers.trailers_ref().and_then(Status::from_header_map)),
                Some(Err(status)) => return Ok(Some(status)),
                None => return Ok(None),
            }
        }
    }

    async fn send(&mut self, mut bytes: Bytes) -> io::Result<()> {
        while !bytes.is_empty() {
            tokio::select! {
                biased;
                written = self.writer.write(&bytes) => match written? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => bytes.advance(written),
                },
                tick = self.keep_alive.tick() => tick?,
            }
        }
        loop {
            tokio::select! {
                biased;
                flushed = self.writer.flush() => return flushed,
                tick = self.keep_alive.tick() => tick?,
            }
        }
    }
}

/// The reading side of the connection, as the body of a request. The call drops its clone when it takes no more requests.
#[derive(Clone)]
struct Requests(Arc<Mutex<Reading>>);

struct Reading {
    reader: ReadHalf<Watched<ClientStream>>,
    buffer: BytesMut,
    /// Bytes of the next read.
    len: usize,
}

impl http_body::Body for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Reading { reader, buffer, len } = &mut *lock(&self.0);
        // The decoder has copied and dropped the last bytes, so this reuses their memory.
        buffer.reserve(*len);
        let read = ready!(pin!(reader.read_buf(buffer)).poll(context));
        let Ok(read @ 1..) = read else {
            // A client leaves by dropping its socket, which TLS reports as an error. That is no failure of the node.
            return Poll::Ready(Some(Err(Status::cancelled("the client disconnected"))));
        };
        let bytes = buffer.split().freeze();
        if read >= *len {
            *len = READ_LEN_MAX.min(2 * *len);
        } else if read < *len / 8 && *len > READ_LEN_MIN {
            (*len, *buffer) = (*len / 2, BytesMut::new());
        }
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }
}
