//! Clusters without a port, over in-memory streams that behave in every way that an application's tunnel might.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{fs, io};

use d_engine::file::FileStorageEngine;
use d_engine::key_value::{Watch, Watched};
use d_engine::network::{Dialer, Network, Remote, Stream, async_trait};
use d_engine::recovery::open_repaired;
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig, StartupError};
use d_engine_test_suite::history::{Answer, Operation, Seen, judge};
use futures_util::future::join_all;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter, DuplexStream, ReadBuf, ReadHalf, duplex,
    split,
};
use tokio::time::{sleep, timeout};

use crate::support::{
    WITHIN, builder, digests_are_equal, eventually, purge_beyond, ready, shut_down, until, until_it_votes,
};

const ADDRESSES: [&str; 4] = ["a:1", "b:1", "c:1", "d:1"];

#[derive(Clone, Copy, PartialEq)]
enum Quirk {
    None,
    SingleBytes,
    OnlyOnFlush,
    Stalls,
    ClosesMidFrame,
    SlowToDial,
}

struct Site {
    networks: [Network; 4],
    dir: tempfile::TempDir,
    quirk: Quirk,
    /// The number of writes that have yet to stall or close their stream.
    faults: AtomicUsize,
    /// Whether a stream stays open, and silent, after one end has closed it.
    hides_ends: AtomicBool,
    /// The calls of `serve` that have not returned.
    served: AtomicUsize,
}

struct Tunnel(Weak<Site>, Remote);

#[async_trait]
impl Dialer for Tunnel {
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let (site, remote) = (self.0.upgrade().ok_or(io::ErrorKind::NotConnected)?, self.1);
        let at = ADDRESSES.iter().position(|known| *known == address).unwrap();
        if site.quirk == Quirk::SlowToDial {
            sleep(Duration::from_secs(3)).await;
        }
        let (near, far) = site.pair();
        site.served.fetch_add(1, SeqCst);
        tokio::spawn(async move {
            let _ = site.networks[at].serve(far, remote).await;
            site.served.fetch_sub(1, SeqCst);
        });
        Ok(near)
    }
}

impl Site {
    fn new(quirk: Quirk) -> Arc<Self> {
        Arc::new_cyclic(|site| Self {
            networks: ADDRESSES.map(|_| Network::new(Tunnel(Weak::clone(site), Remote::node()))),
            dir: tempfile::tempdir().unwrap(),
            quirk,
            faults: AtomicUsize::new(0),
            hides_ends: AtomicBool::new(false),
            served: AtomicUsize::new(0),
        })
    }

    fn config(&self, at: usize) -> NodeConfig {
        let config = NodeConfig::for_dir(self.dir.path().join(at.to_string())).advertise(ADDRESSES[at]);
        let mut config = config.seeds(ADDRESSES[..3].to_vec()).automatic_repair(true).election_timeout_ms(300, 500);
        config.snapshot.max_entries_behind = 0;
        config
    }

    /// Starts the three seeds, which do not wait for calls from an earlier cluster.
    async fn bootstrap(&self) -> Vec<Node> {
        join_all((0..3).map(|at| self.start(at, self.config(at).new_cluster()))).await
    }

    async fn start(&self, at: usize, config: NodeConfig) -> Node {
        ready(builder(config).network(&self.networks[at])).await
    }

    fn pair(self: &Arc<Self>) -> (Box<dyn Stream>, Box<dyn Stream>) {
        let (near, far) = duplex(64 << 10);
        match self.quirk {
            Quirk::SingleBytes => (Box::new(Trickle::wrap(near)), Box::new(Trickle::wrap(far))),
            Quirk::None | Quirk::SlowToDial => (Box::new(near), Box::new(far)),
            Quirk::OnlyOnFlush => (Box::new(BufWriter::new(near)), Box::new(BufWriter::new(far))),
            Quirk::Stalls | Quirk::ClosesMidFrame => {
                let ((middle, end), site) = (duplex(64 << 10), Arc::clone(self));
                let (left, right) = (split(far), split(middle));
                tokio::spawn(async move { tokio::try_join!(site.carry(left.0, right.1), site.carry(right.0, left.1)) });
                (Box::new(near), Box::new(end))
            }
        }
    }

    async fn carry(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut bytes = [0; 4096];
        while let len @ 1.. = from.read(&mut bytes).await? {
            if self.faults.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok() {
                to.write_all(&bytes[..len / 2]).await?;
                if self.quirk == Quirk::Stalls {
                    std::future::pending::<()>().await;
                }
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if to.write_all(&bytes[..len]).await.is_err() {
                break;
            }
        }
        if self.hides_ends.load(SeqCst) {
            std::future::pending::<()>().await;
        }
        to.shutdown().await
    }
}

/// Returns one byte for each read.
struct Trickle(ReadHalf<DuplexStream>);

impl Trickle {
    fn wrap(stream: DuplexStream) -> impl Stream {
        let (reader, writer) = split(stream);
        tokio::io::join(Self(reader), writer)
    }
}

impl AsyncRead for Trickle {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut (&mut self.0).take(1)).poll_read(context, buffer)
    }
}

/// Bootstraps, forwards, watches, joins with a snapshot, and rejoins on the same `Network`. Checks a history for linearizability.
async fn life_of_a_cluster(quirk: Quirk) {
    let site = Site::new(quirk);
    let mut nodes = site.bootstrap().await;
    assert!(nodes.iter().all(|node| node.listen_address().is_none()));
    let dialer = Network::new(Tunnel(Arc::downgrade(&site), Remote::client()));
    let client = Client::over(&dialer, ADDRESSES[..3].to_vec(), ClientOptions::default().timeout(WITHIN)).unwrap();
    let mut watcher = client.watch(Watch::prefix("watched")).await.unwrap();

    let (epoch, is_over) = (Instant::now(), AtomicBool::new(false));
    let faults = async {
        for _ in 0..4 {
            sleep(Duration::from_millis(200)).await;
            site.faults.fetch_add(if quirk == Quirk::Stalls { 1 } else { 4 }, SeqCst);
        }
        let has_faults = matches!(quirk, Quirk::Stalls | Quirk::ClosesMidFrame);
        until("every fault has struck", || !has_faults || site.faults.load(SeqCst) == 0).await;
        is_over.store(true, SeqCst);
    };
    let calls = join_all((0..).zip(&nodes).map(|(number, node)| record(node, number, epoch, &is_over)));
    let (history, ()) = tokio::join!(calls, faults);
    assert_eq!(judge(&history.concat(), &[], 10_000_000), [""; 0]);

    client.put("watched", "yes").await.unwrap();
    let change = async { while !matches!(watcher.next().await.unwrap(), Watched::Changes { .. }) {} };
    timeout(WITHIN, change).await.unwrap();
    for node in &nodes {
        purge_beyond(node, 1).await;
    }
    // With `cluster.id`, the new node does not wait for calls either.
    let mut joining = site.config(3);
    joining.cluster.id = Some(format!("{:032x}", nodes[0].status().cluster));
    nodes.push(site.start(3, joining).await);
    until_it_votes(&nodes[3]).await;
    assert!(nodes[3].status().snapshot.is_some());

    let id = nodes[0].id();
    shut_down([nodes.remove(0)]).await;
    fs::remove_dir_all(site.config(0).node.data_dir).unwrap();
    nodes.push(site.start(0, site.config(0)).await);
    until_it_votes(&nodes[3]).await;
    assert_eq!(nodes[3].id(), id);
    digests_are_equal(&nodes).await;
    shut_down(nodes).await;
    until("every stream is closed", || site.served.load(SeqCst) == 0).await;
}

/// Writes and reads one key, until a write and a read have succeeded after the last fault.
async fn record(node: &Node, client: u32, epoch: Instant, is_over: &AtomicBool) -> Vec<Operation> {
    let now = || epoch.elapsed().as_nanos() as u64;
    let answer = |index, revision, seen| Answer { answered: now(), index, revision, succeeded: true, seen: vec![seen] };
    let mut history = Vec::new();
    for value in u64::from(client) << 32.. {
        let (is_last, put) = (is_over.load(SeqCst), Operation::put(client, now(), 0, value));
        let written = node.put("k", value.to_string()).await;
        match &written {
            Ok(done) => history.push(put.answered(answer(done.index, done.revision, Seen::Nothing))),
            Err(ClientError::Unknown) => history.push(put),
            Err(_) => {}
        }
        let (read, got) = (Operation::read(client, now(), 0), eventually(|| node.get("k")).await);
        let value = got.value.map(|value| String::from_utf8_lossy(&value).parse().unwrap());
        history.push(read.answered(answer(got.index, got.revision, Seen::Value(value))));
        if is_last && written.is_ok() {
            break;
        }
        assert!(epoch.elapsed() < WITHIN, "writes resume in time");
    }
    history
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_works_over_streams_that_deliver_one_byte_at_a_time() {
    life_of_a_cluster(Quirk::SingleBytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_works_over_streams_that_deliver_only_on_flush() {
    life_of_a_cluster(Quirk::OnlyOnFlush).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_works_over_streams_that_stall_silently() {
    life_of_a_cluster(Quirk::Stalls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_works_over_streams_that_close_in_a_frame() {
    life_of_a_cluster(Quirk::ClosesMidFrame).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_although_every_dial_takes_three_seconds() {
    let site = Site::new(Quirk::SlowToDial);
    let first = NodeConfig::for_dir(site.dir.path().join("0")).advertise(ADDRESSES[0]);
    let first = ready(builder(first.new_cluster()).network(&site.networks[0])).await;
    let second = ready(builder(site.config(1).seeds([ADDRESSES[0]])).network(&site.networks[1])).await;
    assert_eq!(second.status().cluster, first.status().cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_seed_waits_for_members_whose_streams_have_stalled() {
    let site = Site::new(Quirk::Stalls);
    let first = NodeConfig::for_dir(site.dir.path().join("0")).advertise(ADDRESSES[0]);
    let first = site.start(0, first.new_cluster()).await;
    let start = |at: usize| builder(site.config(at).seeds([ADDRESSES[0]])).network(&site.networks[at]);
    let began = Instant::now();
    let later = join_all([1, 2].map(|at| ready(start(at)))).await;
    assert!(began.elapsed().as_secs() >= 12, "a joining node listens as long as a founder");
    join_all(later.iter().map(until_it_votes)).await;
    site.hides_ends.store(true, SeqCst);
    shut_down([first]).await;
    fs::remove_dir_all(site.config(0).node.data_dir).unwrap();
    assert_eq!(ready(start(0)).await.status().cluster, later[0].status().cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_reaches_the_other_members_before_the_node_exists() {
    let site = Site::new(Quirk::None);
    let mut nodes = site.bootstrap().await;
    eventually(|| nodes[0].put("k", "v")).await;
    shut_down(nodes.pop()).await;
    let config = site.config(2).network(&site.networks[2]);
    let files = fs::read_dir(config.node.data_dir.join("log")).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.is_file()).for_each(|path| fs::write(path, [0x55; 8192]).unwrap());
    let repair = || async {
        match open_repaired(&config, &["log"], |dir| FileStorageEngine::open(dir.join("log"))).await {
            Err(StartupError::RepairPending { .. }) => Err(ClientError::Busy),
            opened => Ok(Arc::new(opened.unwrap())),
        }
    };
    nodes.push(ready(builder(config.clone()).storage_engine(eventually(repair).await)).await);
    assert!(config.node.data_dir.join("damaged").exists());
    digests_are_equal(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_network_carries_one_node_at_a_time() {
    let site = Site::new(Quirk::None);
    let network = &site.networks[0];
    let config = NodeConfig::default().engine(d_engine::config::Engine::Mem).data_dir(site.dir.path());
    let start = |config: NodeConfig| builder(config).network(network).start();
    assert!(start(config.clone()).await.unwrap_err().to_string().contains("node.advertise must be"));
    let mut config = config.advertise("a:1");
    for _ in 0..2 {
        let refused = network.serve(tokio::io::empty(), Remote::node()).await;
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::NotConnected);
        let _running = start(config.clone()).await.unwrap();
        assert!(start(config.clone()).await.unwrap_err().to_string().contains("another node is running"));
    }
    config.limits.max_value_bytes = 8 << 20;
    assert!(start(config).await.unwrap_err().to_string().contains("too large for the network"));
}
