//! A client of the inventory in `examples/sqlite-cluster`. It does not use that crate, which links SQLite.

use bytes::Bytes;
use d_engine_net::{ReadMode, Reply};

use super::progress::Requests;

/// Adds the column that holds the values. It is rejected until every member has reported its version.
pub(super) async fn add_locations(requests: &Requests) {
    requests.insist(|| requests.client.propose(r#"{"change":"add_locations"}"#.into())).await;
}

/// Commits a command that may be repeated.
pub(super) async fn touch(requests: &Requests) -> Result<Reply, String> {
    let command = r#"{"change":{"receive":{"sku":"written","quantity":0}}}"#;
    requests.send(|| requests.client.propose(command.into())).await
}

/// Stores an item at `location`, which must need no escaping, or deletes one that exists. `sequence` must differ in each change to it.
pub(super) async fn write(
    requests: &Requests,
    sku: &str,
    sequence: u64,
    location: Option<&[u8]>,
) -> Result<(), String> {
    let change = async |kind: &str, fields: &[&[u8]], expected: &str| {
        let start = format!(r#"{{"id":"{kind} {sku} {sequence}","change":{{"{kind}":{{"sku":"{sku}""#);
        let command = Bytes::from([start.as_bytes(), &fields.concat(), b"}}}"].concat());
        match requests.send(|| requests.client.propose(command.clone())).await?.response {
            response if response == expected => Ok(()),
            response => Err(format!("`{kind}` of {sku} has responded with {}", response.escape_ascii())),
        }
    };
    let Some(location) = location else { return change("remove", &[], r#""done""#).await };
    change("receive", &[br#","quantity":0"#], r#"{"quantity":0}"#).await?;
    change("move", &[br#","location":""#, location, br#"""#], r#""done""#).await
}

/// What [`get`] returns after [`write`].
pub(super) fn item(sku: &str, location: &[u8]) -> Vec<u8> {
    [br#"{"sku":""#, sku.as_bytes(), br#"","quantity":0,"location":""#, location, br#""}"#].concat()
}

pub(super) async fn get(requests: &Requests, sku: &str, mode: ReadMode) -> Result<Option<Bytes>, String> {
    let query = Bytes::from(format!(r#"{{"item":"{sku}"}}"#));
    let found = requests.send(|| requests.client.read(query.clone(), mode)).await?.response;
    Ok((!found.is_empty()).then_some(found))
}
