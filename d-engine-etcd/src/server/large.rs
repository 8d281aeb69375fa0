//! Large responses take turns. A response shares its values with the store until it is encoded, so it waits before that.

use bytes::Bytes;
use prost::Message;

use crate::backend::{Call, Result, errors};

const LARGE_BYTES: usize = 256 << 10;

/// Only the response to a read can be refused: after a write, an error would say that nothing was written.
pub(super) async fn encode(call: &Call, response: impl Message, is_read: bool) -> Result<Bytes> {
    let len = response.encoded_len();
    if len < LARGE_BYTES {
        return Ok(response.encode_to_vec().into());
    }
    encode_large(call, len, &|| response.encode_to_vec(), is_read).await
}

/// Not generic, so that it is compiled once instead of once for each method.
async fn encode_large(call: &Call, len: usize, encode: &(dyn Fn() -> Vec<u8> + Sync), is_read: bool) -> Result<Bytes> {
    let waiting = call.large_responses.try_acquire();
    match (is_read, &waiting) {
        (true, _) if len > call.client.response_bytes_max() => Err(errors::response_too_large()),
        (true, Err(_)) => Err(errors::BUSY.into()),
        (false, Err(_)) => Ok(encode().into()),
        (_, Ok(_)) => Ok(call.client.large_response(len, encode).await),
    }
}
