//! A node whose directory lacks some of its stores and markers has all its data, rejoins, or refuses and names what is missing.
//!
//! `MISSING_PARTS=all` runs every subset, and a number runs that many per backend and cluster size. `PROPTEST_RNG_SEED` selects them,
//! and decides for each whether the node has a snapshot and whether it repairs itself.

mod recorded;

use std::fs;
use std::path::Path;
use std::time::Duration;

use d_engine::cluster::{LocalRouter, StartError};
use d_engine::config::Engine;
use d_engine::recovery::{SalvageOptions, Survivor};
use d_engine::storage::directory::copy_dir;
use d_engine::{Node, NodeBuilder, NodeConfig, StartupError};
use futures_util::{StreamExt as _, stream};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::support::{WITHIN, eventually, in_process, purge_beyond, ready, shut_down, until};

const SAMPLE: usize = 3;
/// A case spends most of its time waiting for timeouts.
const CASES_AT_ONCE: usize = 6;
/// The files with this prefix are one cache, and go missing together.
const MEMBER_FILES: &str = "MEMBER_";

#[tokio::test(flavor = "multi_thread")]
async fn no_loss_goes_unnoticed_on_files() {
    run(Engine::File, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_loss_goes_unnoticed_on_redb() {
    run(Engine::register::<d_engine_redb::Redb>(), false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_loss_goes_unnoticed_on_sled() {
    run(Engine::Sled, false).await;
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn no_loss_goes_unnoticed_on_rocksdb() {
    run(Engine::Rocksdb, false).await;
    run(Engine::Rocksdb, true).await;
}

/// Returns the generator that selects the cases, and their number.
#[expect(clippy::print_stdout, reason = "the output of a failed test shows its seed")]
fn sample(engine: Engine) -> (fastrand::Rng, usize) {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("PROPTEST_RNG_SEED={seed}");
    let count = match std::env::var("MISSING_PARTS").as_deref() {
        Ok("all") => usize::MAX,
        count => count.map_or(SAMPLE, |count| count.parse().unwrap()),
    };
    (fastrand::Rng::with_seed(engine.name().bytes().map(u64::from).fold(seed, u64::wrapping_add)), count)
}

async fn run(engine: Engine, checkpoints: bool) {
    let (mut random, count) = sample(engine);
    for size in [1, 3] {
        let setup = Setup { engine, checkpoints, size };
        let originals = tokio::join!(setup.write_original(false), setup.write_original(true));
        let mut cases = setup.cases(originals.1.path(), &mut random);
        random.shuffle(&mut cases);
        // The commonest accident is always included.
        cases.sort_by_key(|case| !(case.missing == ["log"] && case.stop == "crashed" && case.is_emptied));
        cases.truncate(count);
        let run = async |case: Case| {
            let original = if case.has_snapshot { &originals.1 } else { &originals.0 };
            timeout(2 * WITHIN, case.run(original.path())).await.unwrap_or_else(|_| panic!("in time: {case:?}"));
        };
        stream::iter(cases).for_each_concurrent(CASES_AT_ONCE, run).await;
    }
}

/// A cluster whose node 1 loses files. That node is the one that could found another cluster.
#[derive(Debug, Clone, Copy)]
struct Setup {
    engine: Engine,
    checkpoints: bool,
    size: u64,
}

impl Setup {
    /// Writes two keys, with a snapshot between them if asked. Node 1 leaves the directories `crashed` and `stopped`.
    async fn write_original(self, has_snapshot: bool) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        let router = LocalRouter::new();
        let mut nodes = Vec::new();
        for id in 1..=self.size {
            nodes.push(Node::builder(self.config(root.path(), id)).in_process(&router).start().await.unwrap());
        }
        let early = eventually(|| nodes[0].put("early", "x")).await.index;
        eventually(|| nodes[0].get("early")).await;
        if has_snapshot {
            purge_beyond(&nodes[0], early).await;
        }
        eventually(|| nodes[0].put("late", "x")).await;
        for node in &nodes {
            eventually(|| node.get("late")).await;
        }
        let dir = root.path().join("1");
        shut_down(nodes.split_off(1)).await;
        // The files of an idle node are what a kill leaves. A temporary file may vanish during the copy.
        let crashed = root.path().join("crashed");
        until("the files are copied", || copy_dir(&dir, &crashed).inspect_err(|_| remove(&crashed)).is_ok()).await;
        shut_down(nodes).await;
        fs::rename(dir, root.path().join("stopped")).unwrap();
        // The cases copy these directories, but stand for the originals.
        names(root.path()).iter().for_each(|name| d_engine::internal::trust_copy(&root.path().join(name)).unwrap());
        root
    }

    fn cases(self, original: &Path, random: &mut fastrand::Rng) -> Vec<Case> {
        let mut cases = Vec::new();
        for stop in ["crashed", "stopped"] {
            let mut parts: Vec<_> = names(&original.join(stop)).iter().map(|name| part_of(name)).collect();
            parts.dedup();
            for subset in 1..1_u32 << parts.len() {
                let missing = parts.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
                let missing: Vec<_> = missing.map(|(_, part)| part.clone()).collect();
                cases.extend([false, true].map(|is_emptied| Case {
                    setup: self,
                    stop,
                    missing: missing.clone(),
                    is_emptied,
                    has_snapshot: random.u8(..4) > 0,
                    repairs: random.bool(),
                }));
            }
        }
        cases
    }

    fn config(self, root: &Path, id: u64) -> NodeConfig {
        let mut config = NodeConfig::new(id, root.join(id.to_string()))
            .engine(if id == 1 { self.engine } else { Engine::File })
            .peers((1..=self.size).map(|node| (node, in_process(node))))
            .advertise(in_process(id))
            .heartbeat_interval_ms(20)
            .election_timeout_ms(100, 200);
        config.storage.segment_bytes_max = 1 << 20;
        config.snapshot.checkpoints = self.checkpoints;
        config.snapshot.max_entries_behind = 0;
        config.repair.max_per_hour = 0;
        config
    }
}

#[derive(Debug)]
struct Case {
    setup: Setup,
    /// The directory of the original that node 1 starts from.
    stop: &'static str,
    missing: Vec<String>,
    /// The missing parts are empty instead of absent.
    is_emptied: bool,
    has_snapshot: bool,
    repairs: bool,
}

impl Case {
    async fn run(&self, original: &Path) {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("1");
        let away = root.path().join("away");
        copy_dir(&original.join(self.stop), &dir).unwrap();
        self.take_parts(&dir, &away);
        // Only other members or `node.identity_file` can distinguish such a directory from a new one.
        let looks_new = names(&dir).iter().all(|name| name == "ENGINE" || name.ends_with(".tmp"));
        if looks_new && self.setup.size == 1 {
            return;
        }
        let router = LocalRouter::new();
        let config = |id| self.setup.config(root.path(), id).automatic_repair(self.repairs || looks_new);
        let builder = |id| Node::builder(config(id)).in_process(&router);
        let mut others = Vec::new();
        for id in 2..=self.setup.size {
            copy_dir(&original.join(id.to_string()), &root.path().join(id.to_string())).unwrap();
            others.push(builder(id).start().await.unwrap());
        }

        let mut keys = vec!["early", "late"];
        let problems = builder(1).check().await.problems;
        let is_incomplete = self.lacks("log") || self.lacks("snapshots") && self.has_snapshot;
        assert_eq!(!problems.is_empty(), is_incomplete && !looks_new, "{self:?}: {problems:?}");
        let can_repair = self.repairs && self.setup.size > 1;
        let must_refuse = !problems.is_empty() && !can_repair;
        match self.serve(|| builder(1), &keys).await {
            Ok(()) if !must_refuse => keys.push("meanwhile"),
            Err(refusal) if must_refuse => {
                let named = if self.lacks("log") { dir.join("log").display().to_string() } else { "snapshot".into() };
                assert!(refusal.to_string().contains(&named), "{self:?}: {refusal}");
                self.salvage(&dir).await;
            }
            other => panic!("{self:?}: {other:?}"),
        }

        // Like a mount, each part hides whatever has taken its place.
        for name in names(&away) {
            remove(&dir.join(&name));
            fs::rename(away.join(&name), dir.join(&name)).unwrap();
        }
        self.serve(|| builder(1), &keys).await.unwrap_or_else(|error| panic!("{self:?}, restored: {error}"));
        shut_down(others).await;
    }

    fn lacks(&self, name: &str) -> bool {
        self.missing.contains(&part_of(name))
    }

    fn take_parts(&self, dir: &Path, away: &Path) {
        fs::create_dir(away).unwrap();
        for name in names(dir).iter().filter(|name| self.lacks(name)) {
            fs::rename(dir.join(name), away.join(name)).unwrap();
            match (self.is_emptied, away.join(name).is_dir()) {
                (true, true) => fs::create_dir_all(dir.join(name).join("lost+found")).unwrap(),
                (true, false) => fs::write(dir.join(name), "").unwrap(),
                (false, _) => {}
            }
        }
    }

    /// Runs node 1 as `d-engine serve` does, until it is a voter that has `keys` and has written another one.
    async fn serve(&self, builder: impl Fn() -> NodeBuilder, keys: &[&'static str]) -> Result<(), StartupError> {
        loop {
            let node = match builder().start().await {
                Err(StartupError::RepairPending { .. }) => continue,
                started => started?,
            };
            let work = async {
                while node.readiness().is_err() || node.config().node.data_dir.join("REPAIR").exists() {
                    sleep(Duration::from_millis(10)).await;
                }
                for key in keys {
                    assert!(eventually(|| node.get(*key)).await.value.is_some(), "{self:?}: {key} is lost");
                }
                eventually(|| node.put("meanwhile", "x")).await;
                crate::support::until_it_votes(&node).await;
            };
            tokio::select! {
                () = work => return node.shutdown().await,
                failure = node.failed() => assert!(node.needs_repair(), "{self:?}: {failure}"),
            }
            node.shutdown().await.unwrap_err();
        }
    }

    /// A recovery reaches the same verdict as the start, and finds the snapshot.
    async fn salvage(&self, dir: &Path) {
        if !self.has_snapshot || self.lacks("snapshots") {
            return;
        }
        let engine = self.setup.engine;
        let open = move |dir: &Path| Node::builder(NodeConfig::for_dir(dir).engine(engine)).into_stores();
        let refusal = Survivor::open(dir, open).await.unwrap_err();
        assert!(refusal.is_incomplete(), "{self:?}: {refusal}");
        let salvaged = Survivor::salvage(dir, SalvageOptions::default(), open).await;
        assert!(salvaged.as_ref().is_ok_and(|it| it.salvaged().unwrap().is_log_lost), "{self:?}: {salvaged:?}");
        assert!(!dir.join("log/wal").exists(), "{self:?}: a log has taken the place of the missing one");
    }
}

fn part_of(name: &str) -> String {
    if name.starts_with(MEMBER_FILES) { MEMBER_FILES } else { name }.to_owned()
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn remove(path: &Path) {
    if path.exists() {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
    }
}

/// A sample of the subsets would rarely include these, and so miss a new marker that does not count as a trace.
#[tokio::test(flavor = "multi_thread")]
async fn any_remaining_part_shows_that_the_node_has_run_before() {
    let setup = Setup { engine: Engine::File, checkpoints: false, size: 1 };
    let original = setup.write_original(true).await;
    let parts = names(&original.path().join("stopped"));
    for kept in &parts {
        let missing = parts.iter().map(|name| part_of(name)).filter(|part| *part != part_of(kept)).collect();
        let case = Case { setup, stop: "stopped", missing, is_emptied: false, has_snapshot: true, repairs: false };
        case.run(original.path()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_at_any_step_of_the_first_start_is_harmless() {
    for engine in [Engine::File, Engine::Sled] {
        for kept in
            [&["ENGINE"][..], &["ENGINE", "log"], &["ENGINE", "log", "kv"], &["ENGINE", "log", "kv", "KV_CLOSED"]]
        {
            let dir = tempfile::tempdir().unwrap();
            let builder = || Node::builder(NodeConfig::for_dir(dir.path()).engine(engine));
            drop(builder().into_stores().unwrap());
            let unwritten = names(dir.path()).into_iter().filter(|name| !kept.contains(&name.as_str()));
            unwritten.for_each(|name| remove(&dir.path().join(name)));
            assert!(builder().check().await.problems.is_empty(), "{engine}: {kept:?}");
            ready(builder()).await.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_older_than_the_snapshot_is_refused_although_no_state_reveals_it() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("node");
    let builder = || Node::builder(NodeConfig::for_dir(&dir));
    drop(builder().into_stores().unwrap());
    for copy in ["unused", "older"] {
        copy_dir(&dir.join("log"), &root.path().join(copy)).unwrap();
        let node = ready(builder()).await;
        node.put(copy, "x").await.unwrap();
        node.snapshot().await.unwrap();
        node.shutdown().await.unwrap();
    }
    for copy in ["unused", "older"] {
        remove(&dir.join("kv"));
        remove(&dir.join("log"));
        fs::rename(root.path().join(copy), dir.join("log")).unwrap();
        let refusal = builder().start().await.unwrap_err();
        assert!(copy != "unused" || !dir.join("kv").exists(), "an empty log is refused before the state is opened");
        let StartupError::Directory(refusal) = refusal else { panic!("{copy}: {refusal}") };
        assert!(matches!(refusal, StartError::LogIncomplete { .. } | StartError::LogBehindState { .. }), "{refusal}");
    }
}
