//! A seeded walk through loads and restarts, after each of which disk and memory must settle within the bounds of `docs/limits.md`.

#[cfg(target_os = "linux")]
mod room;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::Path;
use std::time::{Duration, Instant};

use d_engine::key_value::{Delete, Put, Txn};
use d_engine::{Client, ClientOptions, Range};

use crate::common::{Server, free_address};

const MIB: u64 = 1 << 20;
const SETTINGS: [&str; 3] =
    ["--set=snapshot.bytes=2MiB", "--set=storage.segment_bytes_max=1MiB", "--set=storage.cache_bytes=8MiB"];

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// Writes this many keys of this size below a prefix.
    Write(&'static str, u64, u64),
    /// Overwrites one key, with an fsync each time.
    Trickle,
    Delete(&'static str),
    Restart,
    Crash,
}

#[test]
#[ignore = "takes minutes; the step footprint runs it"]
fn disk_and_memory_follow_the_data_on_every_backend() {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("PROPTEST_RNG_SEED={seed}");
    let built_in: &[&[&str]] = &[
        &["--engine=file"],
        &["--engine=mem"],
        &["--engine=redb"],
        &["--engine=redb", "--set=snapshot.checkpoints=true"],
        &["--engine=sled"],
    ];
    let rocksdb: &[&[&str]] = &[&["--engine=rocksdb"], &["--engine=rocksdb", "--set=snapshot.checkpoints=true"]];
    std::thread::scope(|scope| {
        for flags in built_in.iter().chain(rocksdb.iter().filter(|_| cfg!(feature = "rocksdb"))) {
            scope.spawn(move || walk(flags, seed));
        }
    });
}

/// Writes and snapshots run on different threads, each of which replaces the contents of the cache.
#[tokio::test]
#[ignore = "takes minutes; the step footprint runs it"]
async fn memory_follows_the_cache_when_the_data_is_larger() {
    for engine in ["redb", "sled"].into_iter().chain(cfg!(feature = "rocksdb").then_some("rocksdb")) {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
        let server = Server::start(dir.path(), 1, &address, &["--engine", engine]);
        let client =
            Client::with_options([&address], ClientOptions::default().timeout(Duration::from_secs(120))).unwrap();
        for _ in 0..2 {
            for part in 0..1_000 {
                let puts = (0..100).map(|key| Put::new(format!("{part:04}{key:02}"), vec![7; 3_500]));
                client.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
            }
            client.make_snapshot_of(&address).await.unwrap();
            let started = Instant::now();
            while let Some(mib) = Some(memory_bytes(server.pid()) / MIB).filter(|mib| *mib > 256 + 200) {
                assert!(started.elapsed() < Duration::from_secs(30), "{engine} uses {mib} MiB");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

#[expect(clippy::print_stdout, reason = "the output of a failed test shows the earlier phases")]
#[tokio::main(flavor = "current_thread")]
async fn walk(flags: &[&str], seed: u64) {
    let mut hasher = DefaultHasher::new();
    let mut random = || {
        hasher.write_u64(seed);
        hasher.finish()
    };
    let noise = bytes::Bytes::from_iter((0..MIB / 8).flat_map(|_| random().to_le_bytes()));
    let (small, large) = (Phase::Write("small/", 20_000, 100), Phase::Write("large/", 400, 200_000));
    let mut phases = vec![small, large, Phase::Trickle, Phase::Delete("large/"), Phase::Restart, Phase::Crash];
    phases.sort_by_cached_key(|_| random());
    let phases = [&[Phase::Trickle, small, large][..], &phases, &[large, Phase::Delete("")]].concat();

    let (dir, address, mut sizes) = (tempfile::tempdir().unwrap(), free_address(), BTreeMap::new());
    let start = || Server::start(dir.path(), 1, &address, &[flags, &SETTINGS].concat());
    let (mut server, is_volatile) = (start(), flags == ["--engine=mem"]);
    let client = Client::with_options([&address], ClientOptions::default().timeout(Duration::from_secs(120))).unwrap();
    for phase in phases {
        match phase {
            Phase::Write(prefix, keys, len) => {
                for part in Vec::from_iter(0..keys).chunks(if len < 1_000 { 100 } else { 1 }) {
                    let mut value = || noise.slice((random() % (MIB - len)) as usize..).slice(..len as usize);
                    let txn =
                        part.iter().fold(Txn::new(), |txn, key| txn.then(Put::new(format!("{prefix}{key}"), value())));
                    client.txn(txn).await.unwrap();
                }
                sizes.insert(prefix, (keys, len));
            }
            Phase::Trickle => {
                for _ in 0..2_500 {
                    client.put("trickle", "x").await.unwrap();
                }
                sizes.insert("trickle", (1, 1));
            }
            Phase::Delete(prefix) => {
                client.delete_range(Delete::prefix(prefix)).await.unwrap();
                sizes.retain(|written, _| !written.starts_with(prefix));
            }
            Phase::Restart | Phase::Crash if is_volatile => {}
            Phase::Restart | Phase::Crash => {
                if matches!(phase, Phase::Crash) {
                    server.kill()
                } else {
                    assert_eq!(server.terminate(), 0)
                }
                server = start();
            }
        }
        assert_eq!(
            client.count(Range::prefix("")).await.unwrap().count,
            sizes.values().map(|(keys, _)| keys).sum::<u64>()
        );
        let data: u64 = sizes.values().map(|(keys, len)| keys * (len + 110)).sum();
        let memory = if is_volatile || flags == ["--engine=file"] { 2 * data + 200 * MIB } else { (8 + 200) * MIB };
        let bounds = match flags.contains(&"--set=snapshot.checkpoints=true") {
            true => [2 * 2 * MIB + 2 * MIB, 4 * data + 32 * MIB, memory],
            false => [2 * data.max(2 * MIB) + 2 * MIB, 6 * data + 32 * MIB, memory],
        };
        let started = Instant::now();
        loop {
            let [log, store, snapshots] = ["log", "kv", "snapshots"].map(|name| disk_bytes(&dir.path().join(name)));
            let used = [log, store + snapshots, memory_bytes(server.pid())];
            let [mib, max] = [used, bounds].map(|sizes| sizes.map(|bytes| bytes / MIB));
            let report = format!("{flags:?} after {phase:?}: log, data and memory use {mib:?} MiB of {max:?}");
            if used.iter().zip(&bounds).all(|(used, bound)| used <= bound) {
                break println!("{report}");
            }
            assert!(started.elapsed() < Duration::from_secs(90), "{report}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Leaves out the program's code, which is large in a debug build.
fn memory_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| 512 * std::os::unix::fs::MetadataExt::blocks(&file)),
    }
}
