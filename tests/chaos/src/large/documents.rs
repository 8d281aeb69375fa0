//! A client of the document store in `examples/rocksdb-cluster`. It does not use that crate, which links RocksDB.

use bytes::Bytes;
use d_engine_net::{ReadMode, Reply};
use serde_json::{Value, json};

use super::progress::Requests;

/// The most IDs that one query returns.
const FIND_LIMIT: usize = 10_000;

/// `text` must need no escaping.
pub(super) fn document(tag: &str, text: &[u8]) -> Vec<u8> {
    [br#"{"tags":[""#, tag.as_bytes(), br#""],"data":""#, text, br#""}"#].concat()
}

/// Stores or deletes a document. Its ID also serves as the client's name, so `sequence` must rise with each change to it.
pub(super) async fn write(
    requests: &Requests,
    id: &str,
    sequence: u64,
    document: Option<&[u8]>,
) -> Result<Reply, String> {
    let header = json!({ "client": id, "sequence": sequence, "id": id }).to_string();
    let lines: Vec<&[u8]> = [header.as_bytes()].into_iter().chain(document).collect();
    let command = Bytes::from(lines.join(&b'\n'));
    requests.send(|| requests.client.propose(command.clone())).await
}

pub(super) async fn get(requests: &Requests, id: &str, mode: ReadMode) -> Result<Option<Bytes>, String> {
    let found = read(requests, &json!({ "get": id }), mode).await?;
    Ok((!found.is_empty()).then_some(found))
}

/// Returns the IDs that one node's index lists for `tag`, in ascending order.
pub(super) async fn find(requests: &Requests, tag: &str) -> Result<Vec<String>, String> {
    let query = json!({ "find": { "tag": tag, "after": "", "limit": FIND_LIMIT } });
    let found = read(requests, &query, ReadMode::Local).await?;
    serde_json::from_slice(&found).map_err(|error| format!("the response to {query} is invalid: {error}"))
}

async fn read(requests: &Requests, query: &Value, mode: ReadMode) -> Result<Bytes, String> {
    Ok(requests.send(|| requests.client.read(query.to_string().into(), mode)).await?.response)
}
