//! Encodes a large unary response piece by piece, as the client reads it.
//!
//! The response is first split into [`Part`]s. gRPC and the gateway each translate these into [`Piece`]s in their own format.

use std::collections::VecDeque;

use bytes::Bytes;
use d_engine_net::port::Reserved;
use futures_util::{Stream, stream};
use prost::Message;

use crate::backend::{Call, Result, errors};
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{DeleteRangeResponse, RangeResponse, ResponseOp, TxnResponse};
use crate::proto::mvccpb::KeyValue;
use crate::services::{Measured, Records, Streamed};

/// Smaller responses are encoded at once.
const LARGE_BYTES: usize = 256 << 10;
/// The size of the frames in which a large response is passed to the connection, which buffers about two of them.
pub(super) const FRAME_BYTES: usize = 64 << 10;

/// The response of a unary method.
pub(super) enum Reply {
    Small(Bytes),
    Large(Vec<Part>, Reserved),
}

/// Consecutive fields of a message. The numbers are field numbers.
pub(super) enum Part {
    /// Fields in protobuf's encoding.
    Fields(Bytes),
    /// A repeated field of records.
    Records(u32, Measured),
    /// A field with one or more messages.
    Messages(u32, Vec<Vec<Part>>),
}

impl Reply {
    /// The reply for a response that has no list of records.
    pub(super) fn encoded(call: &Call, message: Bytes) -> Self {
        if message.len() < LARGE_BYTES {
            return Self::Small(message);
        }
        Self::Large(vec![Part::Fields(message)], call.client.reserve_response())
    }

    /// Only a read can be refused: after a write, that error would claim that nothing was written.
    pub(super) fn streamed(call: &Call, response: Streamed<impl Split>, is_read: bool) -> Result<Self> {
        let Streamed { message, lists } = response;
        if lists.is_empty() && message.encoded_len() < LARGE_BYTES {
            return Ok(Self::Small(message.encode_to_vec().into()));
        }
        let reserved = match is_read {
            true => call.client.try_reserve_response().ok_or(errors::BUSY)?,
            false => call.client.reserve_response(),
        };
        let (mut lists, mut positions) = (lists.into_iter().peekable(), 0..);
        let parts = message.split(&mut |in_message| {
            let position = positions.next();
            lists.next_if(|(at, _)| Some(*at) == position).map_or_else(|| in_message.into(), |(_, list)| list)
        });
        Ok(Self::Large(parts, reserved))
    }
}

/// Exchanges each list in a message, in order, for the records to send in its place.
type Lists<'a> = &'a mut dyn FnMut(Vec<KeyValue>) -> Measured;

/// A response that contains lists of records.
pub(super) trait Split: Message {
    fn split(self, lists: Lists<'_>) -> Vec<Part>;
}

impl Split for RangeResponse {
    fn split(self, lists: Lists<'_>) -> Vec<Part> {
        let Self { header, kvs, more, count } = self;
        let (before, after) = (Self { header, ..Self::default() }, Self { more, count, ..Self::default() });
        vec![fields(&before), Part::Records(2, lists(kvs)), fields(&after)]
    }
}

impl Split for DeleteRangeResponse {
    fn split(mut self, lists: Lists<'_>) -> Vec<Part> {
        let previous = std::mem::take(&mut self.prev_kvs);
        vec![fields(&self), Part::Records(3, lists(previous))]
    }
}

impl Split for TxnResponse {
    fn split(mut self, lists: Lists<'_>) -> Vec<Part> {
        let split = |operation: ResponseOp| match operation.response {
            Some(Response::ResponseRange(range)) => vec![Part::Messages(1, vec![range.split(lists)])],
            Some(Response::ResponseTxn(inner)) => vec![Part::Messages(4, vec![inner.split(lists)])],
            response => vec![fields(&ResponseOp { response })],
        };
        let responses = std::mem::take(&mut self.responses).into_iter().map(split).collect();
        vec![fields(&self), Part::Messages(3, responses)]
    }
}

fn fields(message: &impl Message) -> Part {
    Part::Fields(message.encode_to_vec().into())
}

/// A section of the response body.
pub(super) enum Piece {
    Bytes(Bytes),
    Records(Records, Encode),
}

/// Encodes some records. The second result is for a large value, which is then not copied as a whole.
pub(super) type Encode = Box<dyn FnMut(Vec<KeyValue>) -> Result<[Bytes; 2]> + Send>;

/// Returns the frames of a body. The stream ends after its first error.
pub(super) fn frames(pieces: VecDeque<Piece>, reserved: Reserved) -> impl Stream<Item = Result<Bytes>> + Send {
    stream::try_unfold((pieces, reserved), |(mut pieces, reserved)| async move {
        let frame = next_frame(&mut pieces).await?;
        Ok((!frame.is_empty()).then(|| (frame.into(), (pieces, reserved))))
    })
}

async fn next_frame(pieces: &mut VecDeque<Piece>) -> Result<Vec<u8>> {
    // A fast client would otherwise occupy this worker thread until the records in memory run out.
    tokio::task::yield_now().await;
    let mut frame = Vec::with_capacity(FRAME_BYTES);
    while frame.len() < FRAME_BYTES
        && let Some(piece) = pieces.pop_front()
    {
        match piece {
            Piece::Bytes(mut bytes) => {
                frame.extend_from_slice(&bytes.split_to(bytes.len().min(FRAME_BYTES - frame.len())));
                if !bytes.is_empty() {
                    pieces.push_front(Piece::Bytes(bytes));
                }
            }
            Piece::Records(mut records, mut encode) => {
                let next = records.next(FRAME_BYTES).await?;
                if !next.is_empty() {
                    let encoded = encode(next)?;
                    pieces.push_front(Piece::Records(records, encode));
                    encoded.into_iter().rev().for_each(|bytes| pieces.push_front(Piece::Bytes(bytes)));
                }
            }
        }
    }
    Ok(frame)
}
