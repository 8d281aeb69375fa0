//! Nobody uses a permission that it lacks: not after a crash or a repair, not through a download in progress, and not through a status.
#![cfg(feature = "server")]

use std::fs;
use std::time::Duration;

use d_engine::access::{AccessRights, AccessToken, KeySpan};
use d_engine::file::FileStorageEngine;
use d_engine::key_value::{Reason, Watch};
use d_engine::storage::MetaStore as _;
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig, StorageEngine as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{OverTcp, WITHIN, builder, client_of, digests_are_equal, eventually, ready, shut_down, until};

/// A stopped cluster of three. Node 3 took a snapshot when `former` could read every key, and has applied its removal since.
struct Stopped {
    cluster: OverTcp,
    admin: AccessToken,
    former: AccessToken,
}

impl Stopped {
    async fn new() -> Self {
        let (cluster, admin) = (OverTcp::new(3), AccessToken::generate("admin").unwrap());
        let nodes = cluster.start().await;
        eventually(|| nodes[0].put("secret", "value")).await;
        eventually(|| nodes[0].access_on(&admin)).await;
        let former = nodes[0].access_grant("former", AccessRights::none().read(KeySpan::ALL)).await.unwrap().unwrap();
        digests_are_equal(&nodes).await;
        nodes[2].snapshot().await.unwrap();
        nodes[0].access_remove("former").await.unwrap();
        digests_are_equal(&nodes).await;
        shut_down(nodes).await;
        Self { cluster, admin, former }
    }

    /// Leaves node 3 with the state that a crash before its first checkpoint leaves.
    fn lose_state(&self) {
        fs::remove_dir_all(self.cluster.directory(3).join("kv")).unwrap();
    }

    async fn start(&self, id: u64) -> Node {
        builder(self.cluster.founder(id)).start().await.unwrap()
    }

    /// Asserts that no caller without a valid token gets anything from node 3.
    async fn assert_closed(&self) {
        let address = self.cluster.address(3);
        let options = ClientOptions::default().timeout(Duration::from_secs(3));
        let anonymous = Client::with_options([address], options).unwrap();
        let refuses = async |client: Client, token: String| {
            let (get, status, digest, watch, download, own, all) = tokio::join!(
                client.get_local("secret"),
                client.status(),
                client.digest(),
                client.watch(Watch::all().since(1)),
                client.download_snapshot(true),
                http(address, "/status.json", &token),
                http(address, "/cluster.json", &token),
            );
            let served = [get.is_ok(), status.is_ok(), digest.is_ok(), watch.is_ok(), download.is_ok()];
            assert_eq!(served, [false; 5], "get, status, digest, watch, download");
            assert!(!own.contains("200 OK") && !all.contains("200 OK"), "{own}\n{all}");
        };
        let former = anonymous.with_token(self.former.clone());
        tokio::join!(refuses(anonymous, String::new()), refuses(former, self.former.reveal().to_owned()));
        assert!(http(address, "/healthz", "").await.contains("200 OK"));
    }

    async fn assert_admin_reads(&self) {
        let admin = Client::new([self.cluster.address(3)]).unwrap().with_token(self.admin.clone());
        assert_eq!(eventually(|| admin.get_local("secret")).await.value.unwrap(), "value");
    }
}

async fn http(address: &str, path: &str, token: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let login = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{login}Connection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_state_replays_its_access_changes_without_a_leader() {
    let stopped = Stopped::new().await;
    stopped.lose_state();
    let alone = stopped.start(3).await;
    stopped.assert_closed().await;
    stopped.assert_admin_reads().await;
    alone.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_tell_its_last_access_change_says_so_and_waits_for_a_leader() {
    let stopped = Stopped::new().await;
    stopped.lose_state();
    let file = stopped.cluster.directory(3).join("ACCESS");
    fs::write(&file, "damaged").unwrap();
    let node = stopped.start(3).await;
    stopped.assert_closed().await;
    let probe = http(stopped.cluster.address(3), "/readyz", "").await;
    assert!(probe.contains("503") && probe.contains("its file ACCESS is unreadable"), "{probe}");
    let other = stopped.start(1).await;
    stopped.assert_admin_reads().await;
    until("the file is rewritten", || fs::read(&file).unwrap().starts_with(b"1 ")).await;
    shut_down([node, other]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_lacks_its_last_access_change_refuses_until_it_has_caught_up() {
    let stopped = Stopped::new().await;
    let nodes = [stopped.start(1).await, stopped.start(2).await];
    eventually(|| nodes[0].access_grant("late", AccessRights::none())).await;
    eventually(|| nodes[1].get("secret")).await;
    shut_down(nodes).await;
    // As if node 3 had applied that change too, and then lost the end of its log.
    fs::copy(stopped.cluster.directory(2).join("ACCESS"), stopped.cluster.directory(3).join("ACCESS")).unwrap();
    let node = stopped.start(3).await;
    let refusal = http(stopped.cluster.address(3), "/status.json", stopped.admin.reveal()).await;
    assert!(refusal.contains("503") && refusal.contains("access settings may be outdated"), "{refusal}");
    stopped.assert_closed().await;
    let other = stopped.start(1).await;
    stopped.assert_admin_reads().await;
    shut_down([node, other]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_node_that_restarts_before_it_has_caught_up_still_refuses_clients() {
    let stopped = Stopped::new().await;
    // As if a new data directory had received only the old snapshot and entries from before its own membership.
    stopped.lose_state();
    fs::remove_file(stopped.cluster.directory(3).join("ACCESS")).unwrap();
    let meta = FileStorageEngine::open(stopped.cluster.directory(3).join("log")).unwrap().meta_store();
    let mut state = meta.load_hard_state().unwrap().unwrap();
    state.identity.as_mut().unwrap().incarnation ^= 1;
    meta.save_hard_state(&state).unwrap();
    drop(meta);
    let node = stopped.start(3).await;
    let refusal = http(stopped.cluster.address(3), "/status.json", stopped.former.reveal()).await;
    assert!(refusal.contains("503") && refusal.contains("it started without data"), "{refusal}");
    stopped.assert_closed().await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_node_serves_no_key_to_a_stranger_while_it_rejoins() {
    let stopped = Stopped::new().await;
    fs::remove_dir_all(stopped.cluster.directory(3)).unwrap();
    let quick =
        |config: NodeConfig| config.automatic_repair(true).heartbeat_interval_ms(20).election_timeout_ms(100, 200);
    let start = async |id| builder(quick(stopped.cluster.founder(id))).start().await.unwrap();
    let emptied = start(3).await;
    let stranger =
        Client::with_options([stopped.cluster.address(3)], ClientOptions::default().timeout(WITHIN)).unwrap();
    let watched = async {
        loop {
            match async { stranger.watch(Watch::all().since(1)).await?.next().await }.await {
                Err(ClientError::Rejected { why: Reason::Access(_) }) => return,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                Ok(event) => panic!("{event:?}"),
            }
        }
    };
    let (refused, first, second) = tokio::join!(tokio::time::timeout(WITHIN, watched), start(1), start(2));
    refused.unwrap();
    stopped.assert_admin_reads().await;
    shut_down([first, second, emptied]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_fails_once_its_user_has_lost_the_permission() {
    let cluster = OverTcp::new(1);
    let mut config = cluster.config(1);
    config.snapshot.transfer_bytes_per_s = 1 << 20;
    let node = ready(builder(config)).await;
    node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    for key in 0..40 {
        node.put(format!("{key}"), (0..1 << 19).map(|_| random.u8(..)).collect::<Vec<_>>()).await.unwrap();
    }
    let token = node.access_grant("backup", AccessRights::none().backup()).await.unwrap().unwrap();
    let mut download = client_of(&node).with_token(token).download_snapshot(true).await.unwrap();
    node.access_revoke("backup", AccessRights::none().backup()).await.unwrap();
    let error = loop {
        match download.next().await {
            Ok(chunk) => assert!(chunk.is_some(), "the download has completed"),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, ClientError::Rejected { why: Reason::Access(_) }), "{error}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_admins_and_nodes_see_digests() {
    let (cluster, admin) = (OverTcp::new(2), AccessToken::generate("admin").unwrap());
    let nodes = cluster.start().await;
    eventually(|| nodes[0].access_on(&admin)).await;
    let guest = nodes[0].access_grant("guest", AccessRights::none()).await.unwrap().unwrap();
    assert_eq!(eventually(|| nodes[0].verify()).await.verdict.name(), "equal");
    for (token, is_shown) in [(admin, true), (guest, false)] {
        for path in ["/status.json", "/cluster.json"] {
            let page = http(cluster.address(1), path, token.reveal()).await;
            assert!(page.contains("200 OK") && page.contains("sha256") == is_shown, "{page}");
        }
        let report = client_of(&nodes[0]).with_token(token).report_of(cluster.address(2)).await.unwrap();
        assert_eq!(report.digest.is_some(), is_shown);
    }
    shut_down(nodes).await;
}
