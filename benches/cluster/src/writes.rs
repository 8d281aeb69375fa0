//! Writes through a client: to fill a state, to measure, to make a log long.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine::{Client, Txn};
use d_engine_harness::load::Load;
use three_nodes::Result;
use tokio::task::JoinSet;

use crate::repeat::{Until, repeat};
use crate::report::{Row, at_least, stated};

/// Keys that [`put`] writes; none of them belongs to the state of [`fill`].
const HOT_KEYS: u64 = 10_000;
pub(crate) const HOT_VALUE_BYTES: usize = 256;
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

type PutFuture = Pin<Box<dyn Future<Output = std::result::Result<(), String>> + Send>>;

/// Puts of random hot keys, for [`Load`].
pub(crate) fn put(client: &Client) -> impl Fn(u64) -> PutFuture + Clone + Send + use<> {
    let (client, value) = (Arc::new(client.clone()), value(0, HOT_VALUE_BYTES));
    move |random| {
        let (client, value) = (Arc::clone(&client), value.clone());
        Box::pin(async move {
            let key = format!("hot/{}", random % HOT_KEYS);
            client.put(key, value).await.map(drop).map_err(|error| error.to_string())
        })
    }
}

/// The throughput of several rounds.
#[derive(Default)]
pub(crate) struct Rates(pub(crate) Vec<f64>);

impl Rates {
    /// Measures a round of puts by 100 callers, none of which may fail.
    pub(crate) async fn add_round(&mut self, client: &Client, round: Duration) -> Result<()> {
        let round = Load { clients: 100, rate: None, round, rounds: 1 }.round(put(client)).await?;
        self.0.push(round.per_second());
        round.first_error().map_or(Ok(()), |error| Err(format!("a put failed: {error}").into()))
    }

    pub(crate) fn median(&self) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]) / 2.0
    }

    /// Divides each round by the `normal` one next to it. The mean includes rare costs, which the median would hide.
    pub(crate) fn compared(&self, what: &str, normal: &Self) -> [Row; 2] {
        let ratios = self.0.iter().zip(&normal.0).map(|(rate, normal)| rate / normal);
        let (low, high) = ratios.fold((f64::MAX, 0.0_f64), |(low, high), ratio| (low.min(ratio), high.max(ratio)));
        let mean = self.0.iter().sum::<f64>() / normal.0.iter().sum::<f64>();
        let ratio =
            format!("    ÷ normal, over {} pairs of rounds, which range from {low:.2} to {high:.2}", self.0.len());
        [stated(what, self.median()), at_least(&ratio, mean, 0.95)]
    }
}

/// Appends `entries` entries with this many concurrent callers. Returns writes per second.
pub(crate) async fn append(client: &Client, entries: u64, callers: usize) -> Result<f64> {
    let put = put(client);
    Ok(repeat(callers, Until::Count(entries), move |_| put(fastrand::u64(..))).await?.per_second())
}
