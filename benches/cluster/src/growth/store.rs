//! The throughput of random writes to a file store, and to one with ten times as many keys.

use std::path::Path;
use std::time::Instant;

use cluster_bench::key_of;
use d_engine::file::FileKvStore;
use d_engine::storage::{KvStore, WriteBatch};
use d_engine_harness::load::Spread;
use three_nodes::Result;

use super::Growth;
use crate::report::{Row, at_least};

const BATCH: u64 = 1000;

pub(super) fn measure(options: &Growth, dir: &Path) -> Result<Vec<Row>> {
    let mut rates = Vec::new();
    for keys in [options.store_keys, options.store_keys * 10] {
        let store_dir = dir.join(keys.to_string());
        let store = FileKvStore::open(&store_dir)?;
        let value = bytes::Bytes::from(vec![7; 64]);
        let mut pairs = (0..keys).map(|key| Ok((key_of(key), value.clone())));
        store.replace_all(&mut pairs)?;
        let mut random = fastrand::Rng::with_seed(1);
        let mut round = || -> Result<f64> {
            let (started, mut written) = (Instant::now(), 0);
            while started.elapsed() < options.round() {
                let mut batch = WriteBatch::new();
                for _ in 0..BATCH {
                    batch.put(key_of(random.u64(..keys)), value.clone());
                }
                store.write(batch)?;
                written += BATCH;
            }
            Ok(written as f64 / started.elapsed().as_secs_f64())
        };
        round()?;
        rates.push(Spread::of([round()?, round()?, round()?]).unwrap_or_default().median);
        drop(store);
        std::fs::remove_dir_all(&store_dir)?;
    }
    Ok(vec![at_least(
        &format!("file key-value store: writes with {} keys ÷ with {}", options.store_keys * 10, options.store_keys),
        rates[1] / rates[0],
        0.85,
    )])
}
