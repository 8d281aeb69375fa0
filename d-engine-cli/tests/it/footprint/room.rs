//! Runs each large job with free space from none to ample. It finishes, or it waits without writing and says what it needs.

#![expect(clippy::print_stdout, reason = "the output of a failed test shows the earlier steps")]

mod refusal;
#[cfg(feature = "sled")]
mod spill;

use std::hash::{DefaultHasher, Hasher as _};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use d_engine::key_value::Delete;
use d_engine::storage::space::Volume;
use d_engine::{Client, ClientOptions};
use d_engine_net::NodeStatus;

use super::{MIB, disk_bytes};
use crate::common::{PATIENCE, Program, Ran, Server, d_engine, eventually, free_address, members, run, signal};

const AMPLE_BYTES: u64 = 2048 * MIB;
const VALUE_BYTES: u64 = MIB / 2;
/// A waiting job is watched for longer than the interval between a leader's offers of a snapshot.
const QUIET: Duration = Duration::from_millis(3_500);
/// Just less than sled requires for a write.
const SLED_SHORT_BYTES: u64 = 15 * MIB;
const NEEDS: &str = "MiB free on the volume of";

#[derive(Debug, Clone, Copy)]
struct Case {
    flags: &'static [&'static str],
    has_history: bool,
    has_three_volumes: bool,
    data_mib: u64,
    /// The free space of each step, in percent of the data. A step with ample space follows.
    steps: &'static [u64],
    /// Whether the node is shut down as soon as a job waits, and then started with ample space.
    shuts_down: bool,
}

#[test]
fn a_sample_of_jobs_waits_for_room() {
    in_mount_namespace(|| {
        let case = Case {
            flags: &[],
            has_history: false,
            has_three_volumes: false,
            data_mib: 4,
            steps: &[150],
            shuts_down: false,
        };
        std::thread::scope(|scope| {
            scope.spawn(|| Site::start(case).install());
            let mut site = Site::start(Case { has_three_volumes: true, steps: &[50], ..case });
            site.build();
            site.replace_spare();
            site.download();
            site.case.shuts_down = true;
            site.install();
        });
    });
}

#[test]
#[ignore = "takes minutes; the step footprint runs it"]
fn every_job_waits_for_room_on_every_backend() {
    let built_in: &[&[&str]] = &[
        &["--engine=file"],
        &["--engine=redb"],
        &["--engine=redb", "--set=snapshot.checkpoints=true"],
        &["--engine=sled"],
    ];
    let rocksdb: &[&[&str]] = &[&["--engine=rocksdb"], &["--engine=rocksdb", "--set=snapshot.checkpoints=true"]];
    let walk = |flags| {
        let cases =
            [(false, false), (true, true), (true, false), (false, true)].map(|(has_history, has_three_volumes)| Case {
                flags,
                has_history,
                has_three_volumes,
                data_mib: 28,
                steps: &[0, 50, 150, 250, 400],
                shuts_down: false,
            });
        for case in cases.into_iter().chain([Case { has_three_volumes: true, shuts_down: true, ..cases[0] }]) {
            let mut site = Site::start(case);
            site.build();
            site.replace_spare();
            site.install();
            site.download();
            site.reclaim();
        }
    };
    in_mount_namespace(|| {
        std::thread::scope(|scope| {
            for flags in built_in.iter().chain(rocksdb.iter().filter(|_| cfg!(feature = "rocksdb"))) {
                scope.spawn(move || walk(*flags));
            }
        });
    });
}

/// Node 3, whose volumes can be resized, and two peers with ample space.
struct Site {
    case: Case,
    node: Program,
    peers: Vec<Server>,
    addresses: Vec<String>,
    client: Client,
    runtime: tokio::runtime::Runtime,
    volumes: Vec<Tmpfs>,
    root: Tmpfs,
    _mount_point: tempfile::TempDir,
}

impl Site {
    fn start(case: Case) -> Self {
        let mount_point = tempfile::tempdir().unwrap();
        let root = Tmpfs::mount(mount_point.path().to_owned());
        let names: &[&str] = if case.has_three_volumes { &["n3/log", "n3/kv", "n3/snapshots"] } else { &["n3"] };
        let volumes = names.iter().map(|name| Tmpfs::mount(root.0.join(name))).collect();
        let addresses: Vec<_> = std::iter::repeat_with(free_address).take(3).collect();
        let peer = |(id, address): (u64, &String)| {
            let flags = ["--peers", &members(&addresses), "--set=storage.segment_bytes_max=1MiB"];
            Server::start(&root.0.join(format!("n{id}")), id, address, &flags)
        };
        let peers = (1..=2).zip(&addresses).map(peer).collect();
        let node = start_node(case, &root.0, &addresses);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let options = ClientOptions::default().timeout(PATIENCE);
        let client = runtime.block_on(async { Client::with_options(&addresses[..2], options) }).unwrap();
        let site = Self { case, node, peers, addresses, client, runtime, volumes, root, _mount_point: mount_point };
        if case.has_history {
            site.retry(|| site.client.keep_history(Some(Duration::ZERO)));
        }
        // Compression must not shrink the values.
        let mut hasher = DefaultHasher::new();
        for key in 0..case.data_mib * MIB / VALUE_BYTES {
            let value = bytes::Bytes::from_iter((0..VALUE_BYTES / 8).flat_map(|word| {
                hasher.write_u64(word);
                hasher.finish().to_le_bytes()
            }));
            let key = format!("{}/{key}", if key < 3 { "kept" } else { "deleted" });
            site.retry(|| site.client.put(key.clone(), value.clone()));
        }
        site
    }

    fn build(&mut self) {
        self.wait_until_quiet();
        self.advance();
        self.walk("build", |site| site.save(&site.root).map_err(|why| site.shown_in_status(why)));
    }

    /// With room for two and a half snapshots on a volume of their own, each new one takes the place of the spare.
    fn replace_spare(&self) {
        let [_, _, snapshots] = &self.volumes[..] else { return };
        snapshots.resize(self.case.data_mib * MIB * 5 / 2);
        for _ in 0..3 {
            self.advance();
            self.save(&self.root).unwrap();
        }
        snapshots.resize(AMPLE_BYTES);
    }

    fn install(&mut self) {
        // Without a long log or a spare snapshot, the node has little to give up.
        self.advance();
        self.run(&["snapshot", "make"]).ok();
        assert_eq!(self.node.end_by("TERM"), 0);
        let index = self.write();
        for peer in &self.peers {
            eventually("the peer has purged its log", || {
                self.write();
                peer.run(&["snapshot", "make"]);
                self.status(&peer.address).purged >= index
            });
        }
        let pids: Vec<_> = self.peers.iter().map(|peer| peer.pid()).collect();
        signal("STOP", &pids);
        self.node = start_node(self.case, &self.root.0, &self.addresses);
        self.read();
        self.walk("install", |site| {
            signal("CONT", &pids);
            let status = site.status(&site.addresses[2]);
            if status.applied >= index { Ok(()) } else { Err(status.failure.unwrap_or_default()) }
        });
    }

    fn download(&self) {
        let target = Tmpfs::mount(self.root.0.join("archives"));
        for percent in self.case.steps {
            target.leave(self.case.data_mib * MIB * percent / 100);
            match self.save(&target) {
                Ok(()) => return assert!(*percent > 100),
                Err(why) => assert!(*percent <= 100 && why.contains(NEEDS), "{:?}: {why}", self.case),
            }
            assert_eq!(std::fs::read_dir(&target.0).unwrap().count(), 0, "a refused download leaves no file");
        }
        target.resize(AMPLE_BYTES);
        self.save(&target).unwrap();
    }

    fn reclaim(&mut self) {
        self.wait_until_quiet();
        let logged = self.node.printed().len();
        let revision = self.retry(|| self.client.delete_range(Delete::prefix("deleted/"))).revision;
        if self.case.has_history {
            // The deletion copies the values into the history.
            self.wait_until_quiet();
            self.retry(|| self.client.compact(revision + 1));
        }
        self.advance();
        if self.case.flags.contains(&"--engine=sled") {
            // sled is removing the records in the background. This leaves too little for a new write, but the accepted ones fit.
            self.leave(SLED_SHORT_BYTES);
            eventually("the node has stopped writing", self.watch_writes());
        }
        self.walk("reclaim", |site| {
            if disk_bytes(&site.root.0.join("n3/kv")) < site.case.data_mib * MIB * 7 / 8 {
                return Ok(());
            }
            let printed = site.node.printed();
            // A restarted node has a new log.
            let recent = printed.get(logged..).unwrap_or(&printed);
            Err(recent.lines().rfind(|line| line.contains(NEEDS)).unwrap_or_default().to_owned())
        });
    }

    /// Adds free space in steps until the job has finished. Until then, `poll` returns what the node says about it.
    fn walk(&mut self, job: &str, poll: impl Fn(&Self) -> Result<(), String>) {
        let case = self.case;
        let steps = case.steps.iter().map(|percent| case.data_mib * MIB * percent / 100);
        for free in steps.chain([AMPLE_BYTES]) {
            self.leave(free);
            let step = format!("{:?}: {job} with {} MiB free", self.case, free / MIB);
            let outcome = self.settle(&step, free < AMPLE_BYTES, || poll(self));
            println!("{step}: {outcome:?}");
            self.read();
            if outcome.is_ok() {
                break;
            }
            if case.shuts_down {
                assert_eq!(self.node.end_by("TERM"), 0, "{step}");
                self.volumes.iter().for_each(|volume| volume.resize(AMPLE_BYTES));
                self.node = start_node(case, &self.root.0, &self.addresses);
                self.read();
                self.settle(&format!("{step}, after a restart with room"), false, || poll(self)).unwrap();
                return;
            }
        }
        self.volumes.iter().for_each(|volume| volume.resize(AMPLE_BYTES));
    }

    /// Leaves `bytes` free on each of the node's volumes.
    fn leave(&self, bytes: u64) {
        // The reserve alone would hold this little data. The node may have released it already.
        let _ = std::fs::remove_file(self.root.0.join("n3/RESERVE"));
        self.volumes.iter().for_each(|volume| volume.leave(bytes));
    }

    /// Polls until the job has finished, or has named its need and written almost nothing for a while.
    fn settle(&self, step: &str, may_wait: bool, poll: impl Fn() -> Result<(), String>) -> Result<(), String> {
        let started = Instant::now();
        let mut is_quiet = self.watch_writes();
        while let Err(why) = poll() {
            if is_quiet() && may_wait && why.contains(NEEDS) {
                return Err(why);
            }
            assert!(started.elapsed() < 2 * PATIENCE, "{step} neither finishes nor waits: {why}");
            std::thread::sleep(Duration::from_millis(250));
        }
        Ok(())
    }

    /// Lets the node apply the earlier commands and finish its background writes. If a volume shrank during one of those, it would fail
    /// despite its space check, and the store would accept nothing until there was room to reopen it.
    fn wait_until_quiet(&self) {
        self.advance();
        eventually("the node has stopped writing", self.watch_writes());
    }

    /// Returns a function that tells whether the node has written almost nothing for [`QUIET`].
    fn watch_writes(&self) -> impl FnMut() -> bool {
        let (mut since, mut written) = (Instant::now(), self.written_bytes());
        move || {
            if self.written_bytes() - written > MIB / 2 {
                (since, written) = (Instant::now(), self.written_bytes());
            }
            since.elapsed() >= QUIET
        }
    }

    /// If the budget has refused a build with `why`, returns what `status` says about that instead.
    fn shown_in_status(&self, why: String) -> String {
        const BUILD: &str = "writing a snapshot, which needs";
        if !why.contains(BUILD) {
            return why;
        }
        let status = self.run(&["status"]);
        status.err.lines().find(|line| line.contains(BUILD)).unwrap_or("status does not show the wait").to_owned()
    }

    /// An archive needs an ordinary snapshot, even from a node that takes checkpoints.
    fn save(&self, target: &Tmpfs) -> Result<(), String> {
        let path = target.0.join("archive");
        let saved = self.run(&["snapshot", "save", "--local", path.to_str().unwrap()]);
        if saved.code != 0 {
            return Err(saved.err);
        }
        std::fs::remove_file(path).map_err(|error| error.to_string())
    }

    /// Makes the node's last snapshot obsolete.
    fn advance(&self) {
        let index = self.write();
        eventually("the node has applied the write", || self.status(&self.addresses[2]).applied >= index);
    }

    /// Writes a key, and returns an index that includes it.
    fn write(&self) -> u64 {
        self.retry(|| self.client.put("mark", "x"));
        eventually("a peer has applied the write", || self.peers[0].run(&["get", "mark"]).code == 0);
        self.peers.iter().map(|peer| self.status(&peer.address).applied).max().unwrap()
    }

    fn read(&self) {
        eventually("the node serves a read", || self.run(&["get", "--local", "mark"]).code == 0);
    }

    fn status(&self, address: &str) -> NodeStatus {
        self.retry(|| self.client.status_of(address))
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        run(&[arguments, &["--timeout=60", "--endpoints", &self.addresses[2]]].concat())
    }

    /// Repeats a request whose outcome an election has left unknown.
    fn retry<T, E, F: IntoFuture<Output = Result<T, E>>>(&self, request: impl Fn() -> F) -> T {
        let mut response = None;
        eventually("the request succeeds", || {
            response = self.runtime.block_on(async { request().await }).ok();
            response.is_some()
        });
        response.unwrap()
    }

    fn written_bytes(&self) -> u64 {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", self.node.pid())).unwrap();
        counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
    }
}

fn start_node(case: Case, root: &Path, addresses: &[String]) -> Program {
    let mut command = d_engine(&["serve", "--id=3", "--log=warn", "--exit-with-parent", "--listen", &addresses[2]]);
    command.args(["--peers", &members(addresses), "--set=storage.segment_bytes_max=1MiB"]);
    command.args(case.flags).arg("--data").arg(root.join("n3"));
    let node = Program::start(command);
    node.wait_for_line("listens on");
    node
}

/// Runs the current test again in a process that may mount file systems. Its mounts end with it.
fn in_mount_namespace(test: impl FnOnce()) {
    const INSIDE: &str = "FOOTPRINT_MOUNT_NAMESPACE";
    if std::env::var_os(INSIDE).is_some() {
        return test();
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user")).arg("--mount");
        command
    };
    let probe = unshare().args(["mount", "-t", "tmpfs", "disk"]).arg(std::env::temp_dir()).output();
    if !probe.is_ok_and(|probe| probe.status.success()) {
        // Written to the stream itself, because the test harness hides what passing tests print.
        return writeln!(std::io::stderr().lock(), "room for jobs: not checked, it requires a mount namespace")
            .unwrap();
    }
    let thread = std::thread::current();
    let arguments = ["--exact", thread.name().unwrap(), "--include-ignored", "--nocapture"];
    let ran =
        Ran::from(unshare().arg(std::env::current_exe().unwrap()).args(arguments).env(INSIDE, "1").output().unwrap());
    println!("{}", ran.out);
    assert!(ran.code == 0 && ran.out.contains(" 1 passed"), "{}", ran.err);
}

/// Unmounted when dropped.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(path: PathBuf) -> Self {
        std::fs::create_dir_all(&path).unwrap();
        let options = ["-t", "tmpfs", "-o", &format!("size={AMPLE_BYTES}"), "disk"];
        Ran::from(Command::new("mount").args(options).arg(&path).output().unwrap()).ok();
        Self(path)
    }

    /// Leaves `bytes` free, and one page more, because a size of 0 means no limit.
    fn leave(&self, bytes: u64) {
        eventually("the volume is resized", || self.try_resize(self.used_bytes() + bytes + 4096));
    }

    fn used_bytes(&self) -> u64 {
        Volume::of(&self.0).map(|volume| volume.total - volume.free).unwrap()
    }

    fn resize(&self, bytes: u64) {
        eventually("the volume is resized", || self.try_resize(bytes));
    }

    /// The kernel refuses a size below what is in use.
    fn try_resize(&self, bytes: u64) -> bool {
        let options = ["--options-mode", "ignore", "-o", &format!("remount,size={bytes}")];
        Command::new("mount").args(options).arg(&self.0).output().unwrap().status.success()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // If this fails, the mount ends with the namespace.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}
