//! Parses the JSON requests of the gateway, and accepts what etcd accepts.

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde::Deserialize as _;
use serde_json::{Deserializer, Value};
use tonic::Status;

use crate::backend::{Result, errors};

/// The limit on the messages in one body. Each takes more memory than its two bytes, `{}`.
const MESSAGES_MAX: usize = 4_096;

/// Returns the messages of a body in protobuf's encoding.
pub(super) fn parse(kind: &MessageDescriptor, body: &[u8]) -> Result<Vec<Bytes>> {
    let text = d_engine_api::text::decode(body).map_err(|why| Status::invalid_argument(format!("the body {why}")))?;
    let body = text.as_bytes();
    // The parser's own lenient mode would also ignore an unknown enum name, and so change the meaning of the request.
    parse_with(body, |json| DynamicMessage::deserialize(kind.clone(), json)).or_else(|_| {
        parse_with(body, |json| {
            let mut value = Value::deserialize(json)?;
            normalize(&Kind::Message(kind.clone()), &mut value);
            DynamicMessage::deserialize(kind.clone(), value)
        })
    })
}

fn parse_with<'a>(
    body: &'a [u8],
    next: impl Fn(&mut Deserializer<serde_json::de::SliceRead<'a>>) -> serde_json::Result<DynamicMessage>,
) -> Result<Vec<Bytes>> {
    let (mut json, mut messages) = (Deserializer::from_slice(body), Vec::new());
    while json.end().is_err() {
        if messages.len() == MESSAGES_MAX {
            return Err(errors::TOO_LARGE.into());
        }
        let message = next(&mut json).map_err(|error| Status::invalid_argument(error.to_string()))?;
        messages.push(message.encode_to_vec().into());
    }
    Ok(messages)
}

/// Removes unknown fields, and line breaks in base64.
fn normalize(kind: &Kind, value: &mut Value) {
    match (kind, value) {
        (_, Value::Array(items)) => items.iter_mut().for_each(|item| normalize(kind, item)),
        (Kind::Bytes, Value::String(base64)) => base64.retain(|character| !matches!(character, '\r' | '\n')),
        (Kind::Message(message), Value::Object(fields)) => fields.retain(|name, value| {
            let field = message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name));
            field.map(|field| normalize(&field.kind(), value)).is_some()
        }),
        _ => {}
    }
}
