//! Fills a state through a client, and verifies it.

use bytes::Bytes;
use d_engine::Client;
use d_engine::key_value::Txn;
use three_nodes::Result;
use tokio::task::JoinSet;

/// Puts in one transaction of [`fill`], and transactions in flight.
const FILL_PUTS: u64 = 100;
const FILL_IN_FLIGHT: usize = 32;

/// Writes keys `0..keys` once.
pub(crate) async fn fill(client: &Client, keys: u64, value_bytes: usize) -> Result<()> {
    let mut in_flight = JoinSet::new();
    for first in (0..keys).step_by(FILL_PUTS as usize) {
        let mut txn = Txn::new();
        for number in first..keys.min(first + FILL_PUTS) {
            txn = txn.then_put(key(number), value(number, value_bytes));
        }
        if in_flight.len() >= FILL_IN_FLIGHT
            && let Some(done) = in_flight.join_next().await
        {
            done??;
        }
        let client = client.clone();
        in_flight.spawn(async move { client.txn(txn).await });
    }
    while let Some(done) = in_flight.join_next().await {
        done??;
    }
    Ok(())
}

/// Reads a key, and fails unless it has the value that [`fill`] wrote.
pub(crate) async fn verify(client: Client, number: u64, value_bytes: usize) -> std::result::Result<(), String> {
    let found = client.get(key(number)).await.map_err(|error| error.to_string())?;
    let is_kept = found.value == Some(value(number, value_bytes));
    if is_kept { Ok(()) } else { Err(format!("{} is missing or has another value", key(number))) }
}

/// Sorts after every [`key`].
pub(crate) const KEYS_END: &str = "state0";

/// The key with this number among those that [`fill`] writes.
pub(crate) fn key(number: u64) -> String {
    format!("state/{number:012}")
}

/// Incompressible bytes that depend only on the key's number.
pub(crate) fn value(key: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(key).fill(&mut bytes);
    bytes.into()
}
