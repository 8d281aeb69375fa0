//! The list of backends, and the settings and data that all cases share.

use std::path::PathBuf;
use std::time::Duration;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode};
use d_engine_core::{Backend, Bytes};
use fastrand::Rng;
use tempfile::TempDir;

const VALUE_BYTES: usize = 256;

pub(crate) type Group<'a> = BenchmarkGroup<'a, WallTime>;

/// Benchmarks that are the same for every backend.
pub(crate) trait Cases {
    fn run<B: Backend>(criterion: &mut Criterion);
}

/// Runs the cases that the command line selects.
pub(crate) fn on_every_backend<C: Cases>(criterion: &mut Criterion) {
    // Once glibc has freed a large block, it keeps freed memory instead of returning it to the kernel, as in a running node.
    drop(std::hint::black_box(vec![0_u8; 16 << 20]));
    C::run::<d_engine_mem::Memory>(criterion);
    C::run::<d_engine_file::Files>(criterion);
    C::run::<d_engine_redb::Redb>(criterion);
    C::run::<d_engine_sled::Sled>(criterion);
    #[cfg(feature = "rocksdb")]
    C::run::<d_engine_rocksdb::RocksDb>(criterion);
}

pub(crate) fn criterion_from_args() -> Criterion {
    Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(3))
        .configure_from_args()
}

pub(crate) fn new_group(criterion: &mut Criterion, name: String) -> Group<'_> {
    let mut group = criterion.benchmark_group(name);
    group.sampling_mode(SamplingMode::Flat);
    group
}

/// Creates a directory in `D_ENGINE_BENCH_DIR`, or else in the temporary directory.
pub(crate) fn temp_dir() -> TempDir {
    let parent = std::env::var_os("D_ENGINE_BENCH_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    tempfile::tempdir_in(parent).unwrap()
}

/// The sizes of the stores, from the comma-separated list in `D_ENGINE_BENCH_KEYS`.
pub(crate) fn key_counts() -> Vec<u64> {
    let list = std::env::var("D_ENGINE_BENCH_KEYS").unwrap_or_else(|_| "100000".into());
    let parse = |count: &str| count.trim().parse::<u64>().ok().filter(|count| *count >= 1000);
    list.split(',').map(|count| parse(count).expect("D_ENGINE_BENCH_KEYS must list numbers of at least 1000")).collect()
}

pub(crate) fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// Incompressible bytes.
pub(crate) fn value(seed: u64) -> Bytes {
    let mut bytes = vec![0; VALUE_BYTES];
    Rng::with_seed(seed).fill(&mut bytes);
    bytes.into()
}
