//! Data directories written by released versions open with the same state that those versions had.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use d_engine::access::{AccessRights, KeySpan};
use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::cluster::{BootClock, Clock, LocalRouter};
use d_engine::command::{KvAnswer, KvQuery, KvRecord};
use d_engine::file::{FileKvStore, FileStorageEngine, Files};
use d_engine::key_value::Range;
#[cfg(feature = "rocksdb")]
use d_engine::rocksdb::RocksDb;
use d_engine::sled::{Sled, SledKvStore, SledStorageEngine};
use d_engine::state_machine::SnapshotContent;
use d_engine::{Backend, KvStateMachine, KvStore, Node, NodeBuilder, StorageEngine};
use d_engine_redb::Redb;
use serde_json::Value;

use crate::data::unpack;
use crate::support::{self, eventually};

/// What the released binary reports for an archive of the state (`d-engine snapshot inspect`).
struct State {
    digest: &'static str,
    revision: u64,
    keys: u64,
}

impl State {
    fn assert_is_in(&self, archive: &Path, what: &str) {
        let found = SnapshotContent::read(Archive::open(archive).unwrap().snapshot().unwrap()).unwrap();
        let found = (found.digest.to_string(), found.revision, found.keys);
        assert_eq!(found, (self.digest.to_owned(), self.revision, self.keys), "{what}");
    }
}

/// Runs twenty times slower from the time that it holds. Five seconds after its election, a leader logs the remaining time of the leases,
/// which changes the digest.
#[derive(Default)]
struct SlowingClock(OnceLock<Duration>);

impl Clock for SlowingClock {
    fn now(&self) -> Duration {
        let now = BootClock.now();
        self.0.get().filter(|since| **since < now).map_or(now, |since| *since + (now - *since) / 20)
    }
}

/// Starts the three nodes in `cluster`, and checks that each of them reports the expected state.
async fn start_with_state(
    cluster: &Path,
    expected: &State,
    start: &str,
    stores: impl Fn(NodeBuilder, &Path) -> NodeBuilder,
) -> Vec<Node> {
    // The addresses in the stored membership are no longer in use.
    let router = LocalRouter::new();
    let clock = Arc::new(SlowingClock::default());
    let mut nodes: Vec<Node> = Vec::new();
    for id in 1..=3 {
        let dir = cluster.join(format!("n{id}"));
        let config = support::founder_in_process(id, &dir);
        let node = support::builder(config).in_process(&router).clock(clock.clone());
        nodes.push(stores(node, &dir).start().await.unwrap());
    }
    for node in &nodes {
        node.wait_ready(support::WITHIN).await.unwrap();
    }
    // A time in the future, so that no concurrent reader sees the clock go back.
    clock.0.get_or_init(|| BootClock.now() + Duration::from_millis(200));
    for node in &nodes {
        // This includes everything that the cluster has committed, not just the node's local state.
        let (snapshot, path) = (eventually(|| node.fetch_snapshot(false)).await, cluster.join("archive"));
        save(snapshot, &path, SaveOptions::default().replacing(), |_, _| {}).await.unwrap();
        expected.assert_is_in(&path, &format!("node {} at the {start} start", node.id()));
    }
    nodes
}

/// Unpacks the directories of three nodes, starts them twice, and compares their states.
async fn open_whole<L: StorageEngine, D: KvStore>(
    archive: &str,
    directory: &str,
    expected: State,
    log: impl Fn(&Path) -> L,
    data: impl Fn(&Path) -> D,
) {
    let unpacked = unpack(archive);
    let stores = |node: NodeBuilder, dir: &Path| {
        node.storage_engine(Arc::new(log(dir))).state_machine(Arc::new(KvStateMachine::new(data(dir)).unwrap()))
    };
    for start in ["first", "second"] {
        let nodes = start_with_state(&unpacked.path().join(directory), &expected, start, stores).await;
        support::shut_down(nodes).await;
    }
}

fn file_log(dir: &Path) -> FileStorageEngine {
    FileStorageEngine::open(dir.join("log")).unwrap()
}

fn sled_log(dir: &Path) -> SledStorageEngine {
    SledStorageEngine::open(dir.join("log")).unwrap()
}

fn file_data(dir: &Path) -> FileKvStore {
    FileKvStore::open(dir.join("kv")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_5db9283() {
    let digest = "0de788a4d340d9a2adf7529971909ae3e8f30c27c6257b4e5269c179382b80d8";
    let expected = State { digest, revision: 95, keys: 94 };
    open_whole("5db9283/file.tar.zst", "cluster", expected, file_log, file_data).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_5db9283_whose_nodes_were_killed() {
    let digest = "0c7a02e4d40edd9e1c7416dd9cd86177d7771c7958d7d3b993195e83bbcad821";
    let expected = State { digest, revision: 50, keys: 50 };
    open_whole("5db9283/file-killed.tar.zst", "killed", expected, file_log, file_data).await;
}

/// The state that the example `three-nodes-standalone` wrote on every backend.
const STANDALONE: State =
    State { digest: "9ba9a7ec0be37aa25bce60ff6af4e88a22da05da8c61aeaf8bb850cb9553fd54", revision: 43, keys: 41 };

#[tokio::test(flavor = "multi_thread")]
async fn sled_of_5db9283() {
    let data = |dir: &Path| SledKvStore::open(dir.join("data")).unwrap();
    open_whole("5db9283/sled.tar.zst", "st-sled", STANDALONE, sled_log, data).await;
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn rocksdb_of_5db9283() {
    use d_engine::rocksdb::{RocksKvStore, RocksStorageEngine};
    let log = |dir: &Path| RocksStorageEngine::open(dir.join("log")).unwrap();
    let data = |dir: &Path| RocksKvStore::open(dir.join("data")).unwrap();
    open_whole("5db9283/rocksdb.tar.zst", "st-rocksdb", STANDALONE, log, data).await;
}

/// Declares a test for each row. A row has the release, the backend, the revision, the number of keys and the digest of a cluster's state,
/// and the digest of its `gold.archive`.
macro_rules! clusters {
    ($($(#[$condition:meta])* $test:ident: $commit:literal, $backend:ty, $revision:literal, $keys:literal, $digest:literal, $gold:literal;)*) => {$(
        $(#[$condition])*
        #[tokio::test(flavor = "multi_thread")]
        async fn $test() {
            open_with_facts::<$backend>($commit, State { digest: $digest, revision: $revision, keys: $keys }, $gold).await;
        }
    )*};
}

clusters! {
    files_of_4cd7b43: "4cd7b43", Files, 116, 74, "21969e88b11411758b22da1d9ecf8e90fee8d784fffaf1f6fac03c77100b94bc",
        "5faa3afb03a17bf7ea39c17efbc6bb418bea7194d1dc1d7f5aa10bce5482f848";
    sled_of_4cd7b43: "4cd7b43", Sled, 116, 74, "49c777bd44220db19dc4e9f651599a198beef8ad8d913a328b298a77513ac94e",
        "c40248b1ffcf80a98da70690e30296d34bf542bc0f0e377f90508ae15cf88517";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_4cd7b43: "4cd7b43", RocksDb, 116, 74, "eaecff39a39e741ff273dba267c6814b730cc4c829de865d84d2ed331cea23b0",
        "764c398535912423722e9cfd518b688d043a8f035aca96cf9b915d355764eb25";

    files_of_5f5ef2b: "5f5ef2b", Files, 116, 74, "ba648626503cd50e35f100a99d1605fe98ff172340b93776f5f58bac2d0a65ed",
        "fb39e4df51d92394911fd0be6c9d1cdb74ff49df405428312d7652fd3569ab54";
    sled_of_5f5ef2b: "5f5ef2b", Sled, 116, 74, "edd8245ac23c4dc6c469b745f767942781c5f583372bdeba94ad0841f5df03a1",
        "73c9438724a027d7eccc7069ddce32a69103d5f04c392ce72208d33ffc85eb3e";
    redb_of_5f5ef2b: "5f5ef2b", Redb, 116, 74, "4874a6e0df915b625692253239fb2c79e789cafc550d6cb18276ba574bae0614",
        "b3bbf97538cead53e1eed103d398d673157cb4a920feab832d6c4914c1ed9eb2";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_5f5ef2b: "5f5ef2b", RocksDb, 116, 74, "1e9a34467fc1bb36d08bd31a22b99578d6c22ddcdee6d69c5ece8e461801285d",
        "1920196645921668d607d33c9a1b73bd90ee73ba9ee5da1c29c798833c6d471e";

    files_of_d2a2840: "d2a2840", Files, 116, 74, "27afa15e9575a70baef5fa461d53b7eeb332425349ce795dba049e9261591822",
        "513d8e96b57511e85cc655c2db3e3c80d8dc29a6375a579d5664216454a25580";
    sled_of_d2a2840: "d2a2840", Sled, 116, 74, "04bc08ff976a5931c4e368b9f5729fb8914144c9d55ab825882e1b8bff9d9984",
        "6d9a4f4780a736817e630131a465caea0340d7226c912cd972f627ab7793b82d";
    redb_of_d2a2840: "d2a2840", Redb, 116, 74, "412d12512340915e3f80ce6a6389f59006aca14843fc769dd6d6cf0e3b163328",
        "ea485a8c12f55cc59be38dc08c5330894a06bd49f0e8ec1df6d4fb7237dc52b2";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_d2a2840: "d2a2840", RocksDb, 116, 74, "d984f7e0e3418aa15fb29cbae2313275670efa190795daf60360db5b215e666e",
        "a529fdc40292687238dee292a74876bbcae523eb39ab32a4fa50085032fa3910";

    files_of_2beae93: "2beae93", Files, 116, 74, "e3400d463bc6035bb06345fc3fe33e960061a6cb9dbc87da97537a79bb649625",
        "a33ea6572a60c34e2b22c08cb071054df912348508ee78f51f6bd5db1b580406";
    sled_of_2beae93: "2beae93", Sled, 116, 74, "ae37b65db6b92a1b34563e00adceb6edbd5c911c5153fa410bbb225da2d83db0",
        "92f8278412db1b8b46991688f6c1bbe96d2db152066da2d23d41b60f25a96c6f";
    redb_of_2beae93: "2beae93", Redb, 116, 74, "70491a5c4923f0fdd8304b8759ece4ea1c6825ec9089e14f9472ef78cf02be5c",
        "3e34ed22d744bc3aeceae0fb9c058205a156ca06098ed1b19cba82d1ae00d927";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_2beae93: "2beae93", RocksDb, 116, 74, "d34db94a718511e4b4acc43d38333a50601eba947a7dbccdafe4225521e0c1d4",
        "d181bb01bfbb4c5563cde375ca153a7e48df96041b992b2c0e9ffec27ad579ec";

    files_of_8fc0e7f: "8fc0e7f", Files, 116, 74, "879ef641e5b6ac281a115937d88def07769b2841574bd4a5dd67ab059e256b23",
        "9f2000e8600eadda6c06bcf965b021a2b6f36bbc4aaaf7a98b8a3a073fe5db84";
    sled_of_8fc0e7f: "8fc0e7f", Sled, 116, 74, "3765c9a0ef8b6e4f7f953d262216f02a334c89a10cab680635ea590431515518",
        "350ba5d6cca39499753bae68f238a189dadc506e3778fe9efeac95b0b132d2f1";
    redb_of_8fc0e7f: "8fc0e7f", Redb, 116, 74, "cb630fce828c6c240e82e4f7f60446eb0073567b3bcd68c42c10cba8c58f67f4",
        "182b03f8fc6533db8ab0166bfd28e0e5b745290ddb9c1b22380e0dc822023175";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_8fc0e7f: "8fc0e7f", RocksDb, 116, 74, "97f0ffd8baca632f104c2cf166420b08020b74233c5f8631577bdabb89f0e001",
        "21936b88836ad91afbcf73018f2d9b694bb7123497e4550d3f3c79749d1e2391";

    files_of_fee3edb: "fee3edb", Files, 119, 77, "574a7d32664bdf91e6b5cd118764f67492b1bda502874dccabc01d1c5afa234b",
        "d680e23142bc472d5a579b7fda11f63a400748cc9fe82eea0291cf51c20e2099";
    sled_of_fee3edb: "fee3edb", Sled, 119, 77, "85d47eef34a2232b9018058a1247df0cfe68843c943f019b4583b5880d021e3f",
        "80f0266a9639ae4ca8dc7afc9c1a971c2e008a72b929ab7729258b97921d4b64";
    redb_of_fee3edb: "fee3edb", Redb, 119, 77, "f19b72a845c847d56f7475466dc848f1df5818fb0c4e204cdeb2e520366a0489",
        "4029d7ecaf3b4d36fd53e1e51ee7c460e9c23759fef46c990a45cd7d5c984adb";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_fee3edb: "fee3edb", RocksDb, 119, 77, "756e29424b3c6cb4f8474b8a3205c611ff1cd23d60009a81b2aaffe6c5a627c9",
        "3f8ebbc31addf28ab8a21f9c136ca0b3c91048e7ca628940e624b5e05bc6ab53";

    files_of_7c710aa: "7c710aa", Files, 119, 77, "1decabb4bd829bc9c2d52c3abfae47003b3707f272300ad09b2b1e909b1e473e",
        "5238bad5c0062d9173eec84f89a085ad7a9e91f14f651bad7db177835af1833b";
    sled_of_7c710aa: "7c710aa", Sled, 119, 77, "7d6d2ae422a1f6e318961c91dc43c202bfbc46dabe6a37d1b6d228c018dfdafc",
        "1f2054ad6d4de6c52178b3ece515f87fb1a28ac565d16ac546b4b4c7776bf4c3";
    redb_of_7c710aa: "7c710aa", Redb, 119, 77, "24d85e1d71fcd2fa5dd8a65eefe3cfc6d0bfa7a5c73993da5c792676651e855a",
        "d54468fc75f035e42037cc6edbf61620314b077c00bad186ae1fe446943e950d";
    #[cfg(feature = "rocksdb")]
    rocksdb_of_7c710aa: "7c710aa", RocksDb, 119, 77, "9fb027fb27714b960a7ad6ad237457474679a18b0d976b5ad86fea90f6881427",
        "760ff14b75858f7e2733a1ab1824391f62ad69b481e4ec4b5029257a10758b57";
}

/// Like `open_whole`, but also checks `gold.archive`, the history, the lease and access control.
async fn open_with_facts<B: Backend>(commit: &str, expected: State, gold_digest: &'static str) {
    let unpacked = unpack(&format!("{commit}/{}.tar.zst", B::NAME));
    let dir = unpacked.path();
    // The archive was saved before the last 20 writes, each of which created a key.
    let gold = State { digest: gold_digest, revision: expected.revision - 20, keys: expected.keys - 20 };
    gold.assert_is_in(&dir.join("gold.archive"), "gold.archive");
    for start in ["first", "second"] {
        let nodes = start_with_state(&dir.join("cluster"), &expected, start, |node, _| node.backend::<B>()).await;
        for node in &nodes {
            assert_records_and_lease(node, dir, expected.keys as usize).await;
            assert_access_control(node, dir).await;
        }
        support::shut_down(nodes).await;
    }
}

/// Parses a record that was read through the etcd API, whose revisions are one higher and which omits default values.
fn etcd_record(line: &str) -> KvRecord {
    let json: Value = serde_json::from_str(line).unwrap();
    let bytes = |field: &str| STANDARD.decode(json[field].as_str().unwrap_or_default()).unwrap();
    let number = |field: &str| json[field].as_u64().unwrap_or_default();
    let (created, modified) = (number("create_revision") - 1, number("mod_revision") - 1);
    let mut record = KvRecord::new(bytes("key"), bytes("value"), created, modified, number("version"));
    record.lease = number("lease");
    record
}

/// `facts.txt` lists the current records, followed by those at `past-revision`.
async fn assert_records_and_lease(node: &Node, dir: &Path, keys: usize) {
    let facts = std::fs::read_to_string(dir.join("facts.txt")).unwrap();
    let records: Vec<KvRecord> = facts.lines().filter(|line| line.starts_with('{')).map(etcd_record).collect();
    let (current, past) = records.split_at(keys);
    let etcd_revision: u64 = std::fs::read_to_string(dir.join("past-revision")).unwrap().trim().parse().unwrap();
    assert_eq!(eventually(|| node.range(Range::all())).await.records, current);
    assert_eq!(eventually(|| node.range_at(Range::all(), etcd_revision - 1)).await.records, past);
    assert_eq!(eventually(|| node.history()).await.first_revision, Some(5));

    // The lease lasts ten years from each start, so it cannot expire during the test.
    let leased = current.iter().find(|record| record.lease != 0).unwrap();
    assert_eq!(eventually(|| node.lease_list(0, 0)).await.ids, [leased.lease]);
    let lease = eventually(|| node.lease_time_to_live(leased.lease, true)).await.lease.unwrap();
    assert_eq!((lease.ttl_ms, lease.keys), (315_360_000_000, vec![leased.key.clone()]));
}

async fn assert_access_control(node: &Node, dir: &Path) {
    let reply = eventually(|| node.read(KvQuery::Access.encode())).await;
    let KvAnswer::Access { is_on, users, roles, .. } = KvAnswer::decode(&reply.response).unwrap() else {
        panic!("expected the users and roles");
    };
    assert!(is_on);
    let admin = AccessRights::none().admin();
    let writes_app = AccessRights::none().write(KeySpan::prefix("app/"));
    let reads_config = AccessRights::none().read(KeySpan::prefix("config/"));
    let rights: Vec<_> = users.iter().map(|user| (user.name.as_str(), &user.rights)).collect();
    assert_eq!(rights, [("admin", &admin), ("app", &writes_app), ("reader", &reads_config), ("root", &admin)]);
    assert_eq!(users[2].roles, ["config"]);
    assert_eq!(roles.iter().find(|role| role.name == "config").unwrap().grants, reads_config.grants);

    // The servers authenticate every request with this.
    let control = node.service().access_control().unwrap();
    let permissions = |file: &str| {
        let token = std::fs::read_to_string(dir.join(file)).unwrap();
        control.authenticate(Some(token.trim())).unwrap().1
    };
    assert!(permissions("admin.token").is_admin());
    let app = permissions("app.token");
    assert!(app.may_write(b"app/k1") && !app.may_read(b"config/k1"));
    assert!(control.authenticate(None).is_err());
    assert!(control.password_parameters("root").is_some() && control.password_parameters("reader").is_some());
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn a_rocksdb_checkpoint_of_2beae93_opens_and_rebuilds_a_lost_store() {
    for loses_store in [false, true] {
        let unpacked = unpack("2beae93/rocksdb-checkpoints.tar.zst");
        let digest = std::fs::read(unpacked.path().join("digest")).unwrap();
        let dir = unpacked.path().join("node");
        if loses_store {
            std::fs::remove_dir_all(dir.join("kv")).unwrap();
        }
        for keeps_checkpoints in [true, false] {
            let mut config = d_engine::NodeConfig::for_dir(&dir);
            config.snapshot.checkpoints = keeps_checkpoints;
            let node = support::ready(Node::builder(config)).await;
            assert_eq!(eventually(|| node.count(Range::all())).await.count, 41);
            assert_eq!(eventually(|| node.range_at(Range::key("k10"), 20)).await.records[0].value, "v10");
            assert_eq!(node.digest().await.unwrap().digest[..], digest);
            node.shutdown().await.unwrap();
        }
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn rocksdb_keeps_the_options_and_metrics_of_2beae93() {
    let lists = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/guides/surface");
    let list = |name| std::fs::read_to_string(lists.join(name)).unwrap();
    let mut options = d_engine_core::BackendOptions::default();
    for (name, value) in list("rocksdb_options.txt").lines().map(|line| line.split_once('=').unwrap()) {
        assert!(RocksDb::OPTIONS.iter().any(|option| option.name == name), "{name}");
        options = options.with(name, value);
    }
    let dir = tempfile::tempdir().unwrap();
    let metrics = RocksDb::open_data(dir.path(), &options).unwrap().store_metrics();
    for name in list("rocksdb_metrics.txt").lines() {
        assert!(metrics.iter().any(|metric| metric.name == name), "{name}");
    }
}
