//! Watch events in their wire format.
//!
//! A revision is sent only once it is complete, and a client may stop reading at any time. An [`Event`] occupies 200 bytes in addition to
//! its keys and values, so a million of them would take seven times the memory of their encoding.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{decode_key, decode_varint, message};

use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::Event;

/// The field number of `WatchResponse::events`.
const EVENTS_FIELD: u32 = 11;
const WELL_FORMED: &str = "this module has encoded the events";

/// A response whose events follow its other fields. Protobuf merges concatenated messages.
pub(crate) struct WatchReply {
    pub(super) response: WatchResponse,
    pub(super) events: Vec<Events>,
}

impl WatchReply {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let len = self.response.encoded_len() + self.events.iter().map(Events::len).sum::<usize>();
        let mut encoded = Vec::with_capacity(len);
        self.response.encode_raw(&mut encoded);
        self.events.iter().for_each(|events| encoded.extend_from_slice(&events.encoded));
        encoded
    }
}

impl From<WatchResponse> for WatchReply {
    fn from(response: WatchResponse) -> Self {
        Self { response, events: Vec::new() }
    }
}

/// Consecutive events of one revision.
pub(super) struct Events {
    pub(super) revision: u64,
    encoded: Bytes,
}

impl Events {
    pub(super) fn new(revision: u64, events: &[Event]) -> Self {
        let mut encoded = Vec::with_capacity(message::encoded_len_repeated(EVENTS_FIELD, events));
        message::encode_repeated(EVENTS_FIELD, events, &mut encoded);
        Self { revision, encoded: encoded.into() }
    }

    /// The encoded size in bytes.
    pub(super) fn len(&self) -> usize {
        self.encoded.len()
    }

    pub(super) fn decode(self) -> Vec<Event> {
        WatchResponse::decode(self.encoded).expect(WELL_FORMED).events
    }
}

/// Groups events into fragments of at most `limit` bytes. A larger event gets a fragment of its own.
pub(super) fn fragments(all: Vec<Events>, limit: usize) -> Vec<Vec<Events>> {
    let (mut fragments, mut fragment, mut bytes) = (Vec::new(), Vec::new(), 0);
    for Events { revision, mut encoded } in all {
        let mut at = 0;
        while at < encoded.len() {
            let len = first_len(&encoded[at..]);
            if bytes > 0 && bytes + len > limit {
                fragment.push(Events { revision, encoded: encoded.split_to(at) });
                fragments.push(std::mem::take(&mut fragment));
                (at, bytes) = (0, 0);
            }
            (at, bytes) = (at + len, bytes + len);
        }
        fragment.push(Events { revision, encoded });
    }
    fragments.push(fragment);
    fragments
}

/// The size of the first event, including its tag and length.
fn first_len(encoded: &[u8]) -> usize {
    let mut rest = encoded;
    let len = decode_key(&mut rest).and_then(|_| decode_varint(&mut rest)).expect(WELL_FORMED);
    encoded.len() - rest.len() + len as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::mvccpb::KeyValue;

    #[test]
    fn fragments_are_filled_across_parts_and_encode_like_whole_responses() {
        let record = |len| KeyValue { value: vec![7; len].into(), ..KeyValue::default() };
        let all = [900, 200, 201, 202, 203, 900, 1].map(|len| Event { kv: Some(record(len)), ..Event::default() });
        let fragments = fragments(all.chunks(2).map(|part| Events::new(5, part)).collect(), 700);
        assert_eq!(fragments.len(), 5);
        for (events, range) in fragments.into_iter().zip([0..1, 1..4, 4..5, 5..6, 6..7]) {
            let response = WatchResponse { watch_id: 3, fragment: true, ..WatchResponse::default() };
            let whole = WatchResponse { events: all[range].to_vec(), ..response.clone() };
            assert_eq!(WatchReply { response, events }.encode(), whole.encode_to_vec());
        }
    }
}
