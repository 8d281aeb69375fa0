//! The steps of `cargo verify`, in the order in which they run.
//!
//! A cargo command that selects packages also selects `unify-features`, so that it reuses the build of `cargo test`.

use std::process::Command;

use super::step::Lane::{
    Accidents, Backup, Bucket, Clients, Everyday, Laws, Macos, Manual, Msrv, Packages, Postgres, Rocksdb, Soak, Timed,
    Windows,
};
use super::step::Work::{Cargo, Programs, Tests, Xtask};
use super::step::{Lane, Step, Tool, Work};
use crate::process::succeeds;
use crate::{cargo_command, clients, dist, etcd, installed, interop, libclang, macos, msrv, upgrade, windows};

/// Arguments of cargo that select the members outside the product, apart from those with a step of their own.
macro_rules! tools {
    () => {
        " --locked -p unify-features -p cluster-bench -p gate -p d-engine-chaos -p d-engine-guides -p fuzz-targets \
         -p custom-state-machine -p quick-start -p recipes -p sled-cluster -p three-nodes -p three-nodes-standalone \
         -p job-queue -p shared-port -p grpc-tunnel "
    };
}

/// Arguments of cargo that select everything that uses RocksDB. All steps use the same ones, or RocksDB would be compiled again.
macro_rules! rocksdb {
    () => {
        " --locked -p unify-features -p d-engine -p d-engine-cli -p d-engine-rocksdb -p mixed-cluster -p rocksdb-cluster \
         -p three-nodes-standalone --features=d-engine-cli/rocksdb,three-nodes-standalone/rocksdb "
    };
}

/// Arguments of cargo that select continuous backup. Its HTTP client changes the features of common dependencies, so no other step does.
macro_rules! backup {
    () => {
        " --locked -p unify-features -p d-engine-backup -p d-engine-cli --features=d-engine-cli/backup "
    };
}

/// Arguments of cargo that make the storage laws try all their cases. This program has inherited the variable, so it must be forced.
macro_rules! all_cases {
    () => {
        "--locked --config=env.D_ENGINE_TEST_SUITE_QUICK.value='0' --config=env.D_ENGINE_TEST_SUITE_QUICK.force=true \
         -p unify-features "
    };
}

/// Arguments of cargo that give the tests the round's seed. This variable is inherited too.
macro_rules! seed_of_round {
    () => {
        " --config=env.PROPTEST_RNG_SEED.value='{1+1r}' --config=env.PROPTEST_RNG_SEED.force=true "
    };
}

/// Arguments of cargo that add the backups of the releases, and the surface of continuous backup.
macro_rules! released_backup {
    () => {
        " -p d-engine-data -p d-engine-surface --features=d-engine-data/backup,d-engine-surface/backup "
    };
}

/// Arguments of `cargo test` that run the ignored tests with `performance` in their names, one at a time.
macro_rules! timed {
    () => {
        " -- --ignored --test-threads=1 performance"
    };
}

/// Arguments of cargo that select the object store example, which is a workspace of its own.
macro_rules! bucket {
    () => {
        " --manifest-path=examples/object-store-cluster/Cargo.toml "
    };
}

/// Arguments of cargo that select the programs with `test = false`, which even `--tests` and `--all-targets` leave out.
macro_rules! slow_tests {
    () => {
        " --test=broken_stores --test=in_one_call --test=laws --test=power_cuts "
    };
}

/// One of six shards of a round's accidents.
macro_rules! accidents {
    ($shard:literal) => {
        on_rocksdb(
            Accidents,
            concat!("accidents-", $shard),
            concat!("every operating accident and a quarter of the pairs, part ", $shard, " of 6"),
            Programs(&[concat!(
                "chaos --json --accidents=all --round={round} --engine={engines} --shard=",
                $shard,
                "/6"
            )]),
        )
    };
}

pub(super) const STEPS: &[Step] = &[
    step(Everyday, "format", "the code is formatted", Cargo("fmt --all --check -- --color=never")).with(RUSTFMT),
    step(Everyday, "tests", "cargo test: the product crates without redb and RocksDB", Tests("--locked")),
    step(
        Everyday,
        "build",
        "the binary, the examples and the checking programs build",
        Cargo(concat!(
            "build",
            tools!(),
            "-p custom-storage-engine -p d-engine-cli -p d-engine-raft --lib --bins --examples"
        )),
    ),
    step(
        Everyday,
        "slow-tests",
        "the laws catch broken stores; the laws on sled; power cuts of whole nodes",
        Tests(concat!("--locked -p unify-features -p d-engine -p d-engine-sled -p d-engine-test-suite", slow_tests!())),
    ),
    step(
        Everyday,
        "redb",
        "tests and storage laws of the redb backend",
        Tests("--locked -p unify-features -p d-engine-redb -- --skip=state_machine_laws --skip=laws_of_a_log_in_redb"),
    ),
    step(Everyday, "tool-tests", "tests of examples, doc snippets, fuzz corpus, chaos and benchmarks", Tests(tools!())),
    built(
        Everyday,
        "released",
        "the data of every release opens, and no released flag, field, route or metric is missing",
        Tests("--locked -p unify-features -p d-engine-data -p d-engine-surface"),
    ),
    step(
        Everyday,
        "layout",
        "rules for dependencies and lanes; the tests of xtask",
        Tests("--locked -p xtask --bins --test=layout"),
    ),
    step(
        Everyday,
        "lints",
        "clippy finds nothing",
        Cargo(concat!("clippy --locked", without_rocksdb!(), "--all-targets --keep-going -- -D warnings")),
    )
    .with(CLIPPY),
    step(
        Everyday,
        "slow-test-lints",
        "the same in the programs of slow-tests",
        Cargo(concat!("clippy --locked", without_rocksdb!(), slow_tests!(), "-- -D warnings")),
    )
    .with(CLIPPY),
    step(Everyday, "features", "clippy finds nothing with other feature combinations", Xtask("features")).with(CLIPPY),
    // Selecting an example makes cargo enable the features of the tests, and so reuse the work of clippy.
    step(
        Everyday,
        "docs",
        "rustdoc builds without warnings",
        Cargo(concat!(
            "doc --locked",
            without_rocksdb!(),
            "--no-deps --keep-going --lib --example=demo --config=build.rustdocflags=['-Dwarnings']"
        )),
    ),
    step(Everyday, "codegen", "the committed gRPC code matches proto/", Xtask("codegen --check")),
    built(
        Everyday,
        "gate",
        "allocations and system calls stay within benches/gate/figures.json",
        Programs(&["gate check"]),
    ),
    built(
        Everyday,
        "simulation",
        "simulated clusters under faults, 2,000 seeds",
        Programs(&["examples/simulate --seeds 2000"]),
    ),
    built(Everyday, "explore", "exhaustive search of the states of small clusters", Programs(&["examples/explore"])),
    built(
        Everyday,
        "mutants",
        "the simulation detects each deliberately broken rule within 2,000 seeds",
        Programs(&["examples/mutants --seeds 2000"]),
    ),
    built(
        Everyday,
        "examples",
        "the examples run",
        Programs(&[
            "quick-start",
            "job-queue",
            "custom-state-machine",
            "custom-storage-engine",
            "recipes",
            "shared-port",
            "grpc-tunnel",
            "sled-cluster",
            "three-nodes-standalone --check --engine file",
            "three-nodes-standalone --check --engine mem",
            "three-nodes-standalone --check --engine sled",
        ]),
    ),
    // Without `unify-features`, which would enable networking.
    step(
        Everyday,
        "embedded-build",
        "the README's program builds with only the feature `embedded`",
        Cargo("build --locked -p quick-start"),
    ),
    Step {
        needs: &["embedded-build"],
        ..step(Everyday, "embedded", "the README's program runs without networking", Programs(&["quick-start"]))
    },
    built(
        Everyday,
        "demo",
        "three processes survive kill -9 of the leader under load, and corrupted files",
        Programs(&["d-engine demo --json"]),
    ),
    // Fixed seeds inject the same faults in every run. `cargo xtask chaos` tries new ones.
    built(
        Everyday,
        "chaos",
        "three processes under 10 random faults",
        Programs(&["chaos --json --seed 3 --faults 10"]),
    ),
    built(
        Everyday,
        "corruptions",
        "a cluster repairs 8 random corruptions of one node without an operator",
        Programs(&["chaos --json --seed=1 --corruptions=8 --parallel=4 --engine=file,redb"]),
    ),
    built(
        Everyday,
        "accidents",
        "a cluster with automatic repair survives a sample of operating accidents",
        Programs(&["chaos --json --accidents=sample --repair=on --parallel=4"]),
    ),
    built(Manual, "pages", "commands print what the manual shows", Xtask("book")),
    step(Manual, "book", "mdBook builds the manual", Xtask("book --html")).with(MDBOOK),
    built(
        Clients,
        "python",
        "the Python client: types, requests, and a watch and a lock across a failover",
        Xtask("python"),
    )
    .with(PYTHON),
    built(Clients, "node", "the same for the TypeScript client; the types of the script in /ui", Xtask("node"))
        .with(NODE),
    built(Clients, "go", "the same for the Go client", Xtask("go")).with(GO),
    step(
        Clients,
        "ui",
        "/ui in a real browser, while nodes stop and restart, and with a token",
        Tests("--locked -p unify-features -p d-engine-cli --test=it -- --ignored ui::"),
    )
    .with(CHROMIUM),
    step(
        Clients,
        "proxies",
        "the configurations in docs/proxies.md work with HAProxy and nginx, with and without TLS",
        Tests("--locked -p unify-features -p d-engine-cli --test=it -- --ignored load_balancers::"),
    )
    .with(BALANCERS),
    built(Clients, "etcd", "etcdctl and the test suites of three etcd clients, compared with etcd", Xtask("etcd"))
        .with(ETCD),
    built(
        Clients,
        "etcd-differential",
        "random requests get the same responses as from etcd",
        Xtask("etcd-differential"),
    )
    .with(ETCD),
    built(
        Clients,
        "kubernetes",
        "Kubernetes API servers and controllers, while leaders are killed",
        Xtask("kubernetes"),
    )
    .with(KUBERNETES),
    built(Clients, "patroni", "PostgreSQL under Patroni, while leaders and the primary are killed", Xtask("patroni"))
        .with(PATRONI),
    step(
        Clients,
        "otel",
        "the OpenTelemetry exporter reads its settings and connects over TLS",
        Tests("--locked -p unify-features -p d-engine-cli --features=d-engine-cli/otel --lib --test=it -- otel"),
    ),
    built(
        Soak,
        "simulation-long",
        "simulated clusters under faults, 9,000 more seeds",
        Programs(&["examples/simulate --first {2000+9000r} --seeds 9000"]),
    ),
    step(
        Soak,
        "simulation-tests",
        "the simulation tests with 1,000 seeds instead of 100",
        Tests(
            "--locked -p unify-features -p d-engine-raft --test=it --config=env.D_ENGINE_SEEDS='1000' -- simulation::",
        ),
    ),
    step(
        Soak,
        "bad-traffic",
        "garbage, floods and slow requests hardly affect a well-behaved client",
        Xtask("bad-traffic --json --seconds 3"),
    ),
    built(Soak, "upgrade", "rolling upgrade under load from the last release, and back", Xtask("upgrade --json"))
        .with(HISTORY),
    built(
        Soak,
        "strangers",
        "every port and protocol serves another machine only if it has a credential",
        Programs(&["strangers"]),
    )
    .with(TWO_MACHINES),
    step(Soak, "documented", "the last release's manual, examples and template still build", Xtask("documented"))
        .with(HISTORY),
    step(Soak, "fuzz", "libFuzzer runs every fuzz target for 8 seconds", Xtask("fuzz --seconds 8 --seed {1+1r}"))
        .with(CXX),
    step(Packages, "deny", "the dependencies follow the licence, ban and source rules in deny.toml", Xtask("deny"))
        .with(CARGO_DENY),
    step(
        Packages,
        "packages",
        "each package builds alone; the README's program runs from a path, git and the packages",
        Xtask("package"),
    ),
    step(
        Packages,
        "sqlite",
        "the SQLite crate and examples pass the laws; the inventory's README, a repair and 20 leader kills",
        Tests("--locked -p unify-features -p d-engine-sqlite -p custom-storage-engine -p sqlite-cluster"),
    ),
    step(
        Packages,
        "standalone",
        "the template and the SQLite example work outside the checkout",
        Tests("--locked -p xtask --test=standalone"),
    ),
    step(
        Packages,
        "backup-build",
        "the binary builds with continuous backup, as it is shipped",
        Cargo(concat!("build", backup!(), "--bins --example=demo")),
    ),
    Step {
        needs: &["build", "backup-build"],
        ..step(
            Packages,
            "machines",
            "the runbooks, on nodes from the Debian package, the compose file and the Kubernetes manifests",
            Xtask("dist --debug --check"),
        )
    }
    .with(NAMESPACES),
    step(
        Soak,
        "redb-machine",
        "the laws of a log in redb",
        Tests("--locked -p unify-features -p d-engine-redb --test=it -- laws_of_a_log_in_redb"),
    ),
    step(
        Soak,
        "seed-schedules",
        "1,000 schedules of starts, kills and partitions with cluster.seeds never form a second cluster",
        Tests(
            "--locked --config=env.SEED_SCHEDULES='{0+1000r}..{1000+1000r}' -p unify-features -p d-engine --test=it seed_schedules",
        ),
    ),
    step(
        Soak,
        "laws-in-one-call",
        "the laws on files and sled again, through `run_all_tests`",
        Tests("--locked -p unify-features -p d-engine-file -p d-engine-sled --test=laws -- --ignored in_one_call::"),
    ),
    step(
        Laws,
        "all-cases",
        "the laws on mem, file, redb and sled with all their cases instead of a sample",
        Tests(concat!(
            all_cases!(),
            "-p d-engine-file -p d-engine-mem -p d-engine-redb -p d-engine-sled --test=it --test=laws -- _laws::"
        )),
    ),
    step(
        Laws,
        "sqlite-all-cases",
        "the laws on the SQLite crate with all their cases instead of a sample",
        Tests(concat!(all_cases!(), "-p d-engine-sqlite --lib")),
    ),
    step(
        Laws,
        "adaptor-mutants",
        "the laws catch a quarter of the recorded mutants of five adaptors",
        Xtask("adaptor-mutants --round={round}"),
    )
    .with(CARGO_MUTANTS),
    step(Macos, "macos", "all targets type-check for aarch64-apple-darwin without warnings", Xtask("macos"))
        .with(MACOS),
    step(Windows, "windows", "the README's programs, the laws and a cluster under Wine", Xtask("windows")).with(WINE),
    step(Msrv, "msrv", "the product type-checks with its minimum Rust version", Xtask("msrv")).with(OLD_RUST),
    step(
        Timed,
        "timed",
        "tests that assert a speed",
        // The limits assume that a test program is optimised like the crate that it tests.
        Tests(concat!("--locked --config=profile.dev.package.unoptimised-tests.opt-level=1 --tests", timed!())),
    ),
    step(
        Timed,
        "timed-sled",
        "the same on sled",
        Tests(concat!("--locked -p unify-features -p d-engine-sled --test=laws", timed!())),
    ),
    step(
        Timed,
        "timed-redb",
        "the same on redb",
        Tests(concat!("--locked -p unify-features -p d-engine-redb --tests", timed!())),
    ),
    step(
        Timed,
        "timed-examples",
        "the same in the examples",
        // The limits apply to optimised storage. Other steps leave SQLite unoptimised, which builds faster.
        Tests(concat!(
            tools!(),
            "--config=profile.dev.package.libsqlite3-sys.opt-level=2 --config=profile.dev.package.rusqlite.opt-level=2 \
             -p d-engine-sqlite -p custom-storage-engine -p sqlite-cluster -p d-engine-data --tests",
            timed!()
        )),
    ),
    built(
        Timed,
        "benchmarks",
        "the cluster benchmarks without a published figure run at a small size",
        Programs(&[
            "cluster-bench embedded --dir=. --keys=1000 --clients=10 --seconds=0.2 --rounds=1",
            "cluster-bench grpc --dir=. --keys=1000 --clients=10 --seconds=0.2 --rounds=1",
            "cluster-bench growth --dir=. --only=requests --keys=1000",
            "cluster-bench large --dir=. --data-mib=8 --seconds=0.2",
            "cluster-bench restart --dir=. --keys=2000 --engines=file,redb,sled",
            "cluster-bench own-state --dir=. --only=throughput --clients=10 --seconds=0.2 --rounds=1",
        ]),
    ),
    step(
        Timed,
        "criterion",
        "each case of the criterion benchmarks runs once, at a small size",
        Cargo("test --locked --config=env.D_ENGINE_BENCH_KEYS='1000' -p unify-features -p storage-bench --bench=*"),
    ),
    step(
        Timed,
        "peers",
        "the comparison benchmarks build without the other systems, and pass their tests",
        Tests("--locked --manifest-path=benches/peers/Cargo.toml --no-default-features"),
    ),
    step(
        Backup,
        "backup-tests",
        "tests of continuous backup, on a store with faults",
        Tests("--locked -p unify-features -p d-engine-backup --features=d-engine-cli/backup"),
    ),
    step(
        Backup,
        "backup-binary",
        "the binary with continuous backup; the backups of the releases",
        Tests(concat!(backup!(), released_backup!(), "--test=backup --test=data --test=surface")),
    ),
    step(
        Backup,
        "backup-s3",
        "backup and restore through a real S3 server on loopback",
        Tests(concat!(backup!(), "--test=backup -- --ignored s3::")),
    )
    .with(SEAWEEDFS),
    step(
        Backup,
        "backup-chaos",
        "20 points of a backup under faults equal the history; the loss after all nodes are destroyed",
        Xtask("chaos --json --backup --seed={1+1r} --faults=1"),
    ),
    step(
        Backup,
        "backup-accidents",
        "under accidents and outages of the store, each fetch equals the history or fails",
        Xtask(
            "chaos --json --backup --repair=on --accidents=clock-ahead@leader,killed@all,cloned@all,flipped-state@leader",
        ),
    ),
    // These replace the binary, so they precede `rocksdb-build`.
    step(
        Soak,
        "chaos-steady",
        "no backlog grows during three minutes of writes at the highest rate, with a restart and a replacement",
        Xtask("chaos --json --steady --backup --seed={1+1r} --engine={engine}"),
    )
    .with(LIBCLANG),
    step(
        Soak,
        "chaos-steady-local",
        "the same on redb with local snapshots",
        Xtask("chaos --json --steady --backup --seed={1+1r} --engine=redb+checkpoints"),
    ),
    step(
        Soak,
        "chaos-steady-slow",
        "the same with followers that apply more slowly than the leader",
        Xtask("chaos --json --steady --slow-followers --seed={1+1r} --engine=redb+checkpoints"),
    ),
    step(
        Backup,
        "backup-lints",
        "clippy finds nothing in continuous backup and the PostgreSQL example",
        Cargo(concat!("clippy", backup!(), released_backup!(), "-p postgres-cluster --all-targets -- -D warnings")),
    )
    .with(CLIPPY),
    step(
        Backup,
        "backup-docs",
        "its rustdoc builds without warnings",
        Cargo(concat!("doc", backup!(), "--no-deps --lib --example=demo --config=build.rustdocflags=['-Dwarnings']")),
    ),
    step(
        Postgres,
        "postgres",
        "the laws on PostgreSQL, and a cluster under server crashes",
        Tests("--locked -p unify-features -p postgres-cluster --features=postgres-cluster/backup"),
    )
    .with(POSTGRES),
    step(
        Postgres,
        "timed-postgres",
        "the timed laws on PostgreSQL",
        Tests(concat!("--locked -p unify-features -p postgres-cluster --features=postgres-cluster/backup", timed!())),
    )
    .with(POSTGRES),
    step(
        Postgres,
        "postgres-build",
        "the example and the accident test build",
        Cargo(
            "build --locked -p unify-features -p postgres-cluster -p d-engine-chaos --features=postgres-cluster/backup \
             --lib --bins --examples",
        ),
    ),
    Step {
        needs: &["postgres-build"],
        ..step(
            Postgres,
            "postgres-accidents",
            "reading or starting copies and pruning stores harms no member on PostgreSQL",
            // Programs run in `target/verify/run`.
            Programs(&["examples/with_postgres ../../debug/chaos --json --program=../../debug/postgres-cluster \
                 --accidents=housekeeping@leader,housekeeping@leader+emptied@follower,\
                 housekeeping@leader+missing-volume@follower,started-copy@leader,started-copy@leader+emptied@follower,\
                 cloned@follower"]),
        )
    }
    .with(POSTGRES),
    step(Postgres, "postgres-mutants", "the laws catch each mistake made in the example", Xtask("postgres-mutants"))
        .with(POSTGRES),
    step(
        Postgres,
        "adaptors",
        "a third crate uses two adaptors from git and from packages",
        Xtask("package --adaptors"),
    )
    .with(POSTGRES),
    step(Bucket, "bucket-format", "the object store example is formatted", Cargo(concat!("fmt", bucket!(), "--check")))
        .with(RUSTFMT),
    step(
        Bucket,
        "bucket-lints",
        "clippy finds nothing in it",
        Cargo(concat!("clippy", bucket!(), "--locked --release --all-targets -- -D warnings")),
    )
    .with(CLIPPY),
    step(
        Bucket,
        "bucket",
        "the laws on SeaweedFS, and a cluster under kills, outages and a rollback",
        Tests(concat!(bucket!(), "--locked --release")),
    )
    .with(SEAWEEDFS),
    step(
        Bucket,
        "timed-bucket",
        "the timed laws on SeaweedFS",
        Tests(concat!(bucket!(), "--locked --release", timed!())),
    )
    .with(SEAWEEDFS),
    // These steps come last, because they replace the binary with one that includes RocksDB.
    step(
        Rocksdb,
        "rocksdb-build",
        "RocksDB and everything that uses it builds",
        Cargo(concat!("build", rocksdb!(), "-p d-engine-chaos --lib --bins --examples")),
    )
    .with(LIBCLANG),
    on_rocksdb(
        Rocksdb,
        "rocksdb-lints",
        "clippy finds nothing in the code that uses RocksDB",
        Cargo(concat!(
            "clippy",
            rocksdb!(),
            "-p storage-bench --features=storage-bench/rocksdb --all-targets -- -D warnings"
        )),
    )
    .with(CLIPPY),
    on_rocksdb(
        Rocksdb,
        "rocksdb-tests",
        "tests and laws of the RocksDB backend",
        Tests("--locked -p unify-features -p d-engine-rocksdb"),
    ),
    on_rocksdb(
        Rocksdb,
        "rocksdb-nodes",
        "whole nodes and the binary on RocksDB",
        Tests(concat!(
            rocksdb!(),
            "--test=it -- backends:: checkpoints:: config:: engines:: full_disks:: large_commands:: log:: missing_parts:: ranges:: released_data:: reopening:: volumes::"
        )),
    ),
    on_rocksdb(
        Rocksdb,
        "rocksdb-documents",
        "tests and laws of the example's document store",
        Tests("--locked -p unify-features -p rocksdb-cluster"),
    ),
    on_rocksdb(Rocksdb, "rocksdb-doctests", "doctests with the RocksDB feature", Tests(concat!(rocksdb!(), "--doc"))),
    on_rocksdb(
        Rocksdb,
        "rocksdb-examples",
        "the examples run on RocksDB",
        Programs(&["rocksdb-cluster", "mixed-cluster", "three-nodes-standalone --check --engine rocksdb"]),
    ),
    on_rocksdb(
        Rocksdb,
        "rocksdb-corruptions",
        "a cluster on RocksDB repairs 16 random corruptions of one node",
        Programs(&["chaos --json --seed=1 --corruptions=16 --engine=rocksdb"]),
    ),
    on_rocksdb(
        Soak,
        "chaos-long",
        "60 faults and 200,000 checked operations; TLS, the etcd API, an application, degraded nodes, a memory limit, sabotage",
        Programs(&[
            "chaos --json --seed={1+1r} --engine={engine} --operations=200000 --faults=60",
            "chaos --json --secure --seed={2+1r} --engine={engine} --faults=1 --only=kill,killall,replace",
            "chaos --json --etcd --seed={1+1r} --engine={engine} --faults=1 --only=kill,killall,isolate,replace,killsuccessor",
            "chaos --json --app --seed={1+1r} --engine={engine} --faults=1 --only=kill,killall,isolate,replace",
            "chaos --json --degraded --seed={1+1r} --engine={engine} --faults=1",
            "chaos --json --memory-mib=256 --seed={1+1r} --faults=1",
            "chaos --json --seed 1 --sabotage",
            "chaos --json --app --seed=1 --sabotage",
            "chaos --json --degraded --seed=1 --sabotage --progress-within=3",
        ]),
    ),
    on_rocksdb(
        Soak,
        "chaos-damage",
        "damage under load, kills during repairs, damage to a majority, and 60 random corruptions",
        Programs(&[
            // Altering a value without breaking its checksum works only on the file engine.
            "chaos --json --damage --seed={1+1r} --faults=1",
            "chaos --json --seed={100+60r} --corruptions=60 --engine={engines}",
        ]),
    ),
    on_rocksdb(
        Soak,
        "chaos-large",
        "four times as much data as memory, on sled, the document store, and RocksDB and redb with and without checkpoints",
        Programs(&[
            "chaos --json --large --seed={1+1r} --engine=rocksdb",
            "chaos --json --large --seed={1+1r} --engine=rocksdb+checkpoints",
            "chaos --json --large --seed={1+1r} --engine=redb",
            "chaos --json --large --seed={1+1r} --engine=redb+checkpoints",
            "chaos --json --large --seed={1+1r} --engine=sled",
            "chaos --json --large --seed={1+1r} --documents",
        ]),
    ),
    step(
        Soak,
        "inventory-build",
        "the SQLite example and the chaos test build",
        Cargo("build --locked -p unify-features -p sqlite-cluster -p d-engine-chaos --lib --bins --examples"),
    ),
    Step {
        needs: &["inventory-build"],
        ..step(
            Soak,
            "chaos-large-inventory",
            "four times as much data as memory, in the SQLite example",
            Programs(&["chaos --json --large --seed={1+1r} --inventory"]),
        )
    },
    Step {
        needs: &["inventory-build"],
        ..step(
            Soak,
            "life-inventory",
            "the SQLite example loses nothing through 4 walks with full disks, upgrades and downgrades",
            Programs(&["chaos --json --life=4 --inventory --steps=12 --seed={1000+4r}"]),
        )
    },
    on_rocksdb(
        Soak,
        "accidents-engines",
        "the sample of operating accidents on sled, and on RocksDB and redb with and without checkpoints",
        Programs(&["chaos --json --accidents=sample --engine=rocksdb,rocksdb+checkpoints,redb,redb+checkpoints,sled"]),
    ),
    on_rocksdb(
        Soak,
        "shortages",
        "deleting and compacting ends 20 of 20 shortages of disk space on each backend",
        Tests(concat!(rocksdb!(), seed_of_round!(), "--config=env.SHORTAGES='all' --test=it -- shortage_recovery::")),
    ),
    on_rocksdb(
        Soak,
        "missing-parts",
        "no subset of a data directory's stores and markers goes missing unnoticed, on any backend",
        Tests(concat!(rocksdb!(), seed_of_round!(), "--config=env.MISSING_PARTS='all' --test=it -- missing_parts::")),
    ),
    on_rocksdb(
        Soak,
        "footprint",
        "disk and memory use follow the data, and large jobs wait for room, on every backend",
        Tests(concat!(rocksdb!(), "--test=it -- --ignored footprint::")),
    ),
    on_rocksdb(
        Accidents,
        "life",
        "clusters stay apart and whole through 24 walks of 25 operations",
        Programs(&["chaos --json --life=24 --seed={1000+24r} --engine={engines}"]),
    ),
    on_rocksdb(
        Accidents,
        "life-documents",
        "the document store loses nothing through 25 walks with full disks, upgrades and downgrades",
        Programs(&["chaos --json --life=25 --documents --steps=12 --seed={1000+25r}"]),
    ),
    accidents!(1),
    accidents!(2),
    accidents!(3),
    accidents!(4),
    accidents!(5),
    accidents!(6),
    on_rocksdb(Packages, "rocksdb-package", "the packages build with RocksDB", Xtask("package --rocksdb")),
    on_rocksdb(
        Soak,
        "rocksdb-all-cases",
        "the laws on RocksDB with all their cases instead of a sample",
        Tests(concat!(all_cases!(), "-p d-engine-rocksdb --test=laws")),
    ),
    on_rocksdb(
        Timed,
        "rocksdb-timed",
        "tests that assert a speed on RocksDB",
        Tests(concat!("--locked -p unify-features -p d-engine-rocksdb -p rocksdb-cluster --tests", timed!())),
    ),
    // Last, because it replaces the build that links the prebuilt library.
    step(
        Packages,
        "rocksdb-source",
        "tests and laws of the RocksDB backend, with RocksDB compiled from source",
        Tests("--locked --config=env.ROCKSDB_COMPILE='1' -p unify-features -p d-engine-rocksdb"),
    )
    .with(LIBCLANG),
];

const RUSTFMT: Tool = Tool { name: "rustfmt", is_present: || succeeds(cargo_command().args(["fmt", "--version"])) };
const CLIPPY: Tool = Tool { name: "clippy", is_present: || succeeds(cargo_command().args(["clippy", "--version"])) };
const CXX: Tool = Tool { name: "a C++ compiler", is_present: libclang::has_cxx };
const LIBCLANG: Tool = Tool { name: "a C++ compiler and libclang", is_present: libclang::is_ready };
const PYTHON: Tool = Tool { name: "Python and the client's packages", is_present: || clients::PYTHON.is_installed() };
const NODE: Tool = Tool { name: "Node.js and the client's packages", is_present: || clients::NODE.is_installed() };
const GO: Tool = Tool { name: "Debian's packages of Go and gRPC", is_present: || clients::GO.is_installed() };
const ETCD: Tool = Tool { name: "etcd, the test suites and user namespaces", is_present: etcd::is_ready };
const KUBERNETES: Tool = Tool { name: "Kubernetes' control plane", is_present: interop::has_kubernetes };
const PATRONI: Tool = Tool { name: "Patroni and PostgreSQL", is_present: interop::has_patroni };
const POSTGRES: Tool = Tool {
    name: "PostgreSQL and PgBouncer",
    is_present: || {
        let runs = |program: &str| succeeds(Command::new(program).arg("-V"));
        (std::path::Path::new("/usr/lib/postgresql").exists() || runs("pg_ctl"))
            && (runs("pgbouncer") || runs("/usr/sbin/pgbouncer"))
    },
};
const CHROMIUM: Tool = Tool { name: "Chromium", is_present: || succeeds(Command::new("chromium").arg("--version")) };
const BALANCERS: Tool = Tool { name: "HAProxy and nginx", is_present: || has_server("haproxy") && has_server("nginx") };
const SEAWEEDFS: Tool = Tool { name: "SeaweedFS", is_present: has_seaweedfs };
const CARGO_DENY: Tool = Tool { name: "cargo-deny", is_present: || installed("cargo-deny").is_some() };
const MDBOOK: Tool = Tool { name: "mdBook", is_present: || installed("mdbook").is_some() };
const NAMESPACES: Tool = Tool {
    name: "root, iproute2, util-linux, curl, apt, openssl, kustomize and etcd",
    is_present: dist::check::can_run,
};
const TWO_MACHINES: Tool = Tool {
    name: "user namespaces, iproute2, util-linux and curl",
    is_present: || {
        let inside = "PATH=$PATH:/usr/sbin:/sbin && ip link add type veth && nsenter --version && curl --version";
        succeeds(Command::new("unshare").args(["--user", "--map-root-user", "--net", "sh", "-c", inside]))
    },
};
const HISTORY: Tool = Tool { name: "the full git history", is_present: upgrade::is_in_history };
const CARGO_MUTANTS: Tool = Tool { name: "cargo-mutants", is_present: || crate::adaptor_mutants::program().is_some() };
const WINE: Tool = Tool { name: "root, Wine and a compiler for Windows", is_present: windows::is_ready };
const OLD_RUST: Tool = Tool { name: "the minimum Rust versions", is_present: msrv::is_ready };
const MACOS: Tool = Tool { name: "Rust's standard library for macOS", is_present: || macos::rustc().is_some() };

/// Debian installs servers in /usr/sbin, which is only in root's PATH.
fn has_server(name: &str) -> bool {
    [name.to_owned(), format!("/usr/sbin/{name}")].iter().any(|program| succeeds(Command::new(program).arg("-v")))
}

fn has_seaweedfs() -> bool {
    crate::target().is_ok_and(|target| target.join("seaweedfs/bin/weed").exists())
        || succeeds(Command::new("weed").arg("version"))
}

const fn step(lane: Lane, name: &'static str, title: &'static str, work: Work) -> Step {
    Step { name, lane, title, needs: &[], tool: None, work }
}

/// A step that runs programs from the step `build`.
const fn built(lane: Lane, name: &'static str, title: &'static str, work: Work) -> Step {
    Step { needs: &["build"], ..step(lane, name, title, work) }
}

const fn on_rocksdb(lane: Lane, name: &'static str, title: &'static str, work: Work) -> Step {
    Step { needs: &["rocksdb-build"], ..step(lane, name, title, work) }
}

impl Step {
    const fn with(self, tool: Tool) -> Self {
        Self { tool: Some(tool), ..self }
    }
}
