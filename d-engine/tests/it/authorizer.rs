//! A program's authorizer, on whole clusters over the network.
#![cfg(feature = "server")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine::access::{AccessAction, AccessRequest, AccessToken, AccessVerdict};
use d_engine::command::{KvCommand, KvRequest};
use d_engine::key_value::{Reason, Watch};
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig, Operation, ReadMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::adder::Adder;
use crate::support::{OverTcp, WITHIN, builder, client_of, eventually, in_memory, ready, shut_down, until_voter};

/// Each token is named after the one thing that it allows, in addition to the status.
fn decide(request: &AccessRequest<'_>) -> AccessVerdict {
    let allowed_to = match request.action {
        AccessAction::Command(b"13") => panic!("an unlucky number"),
        AccessAction::Command(b"1") => "command",
        AccessAction::Query(b"sum") => "query",
        AccessAction::Monitor => "monitor",
        AccessAction::Backup => "backup",
        AccessAction::Admin => "admin",
        _ => "",
    };
    match request.token {
        None | Some("wrong") => AccessVerdict::Unauthenticated,
        Some(token) => AccessVerdict::allow_if(token == allowed_to || request.action == AccessAction::Status, "user"),
    }
}

/// `t`: a valid token is required; `-`: denied; `y`: let in, whatever the node makes of it.
fn verdict<T>(result: Result<T, ClientError>) -> char {
    match result {
        Err(ClientError::Rejected { why: Reason::Access(why) }) if why.is_about_token() => 't',
        Err(ClientError::Rejected { why: Reason::Access(_) }) => '-',
        _ => 'y',
    }
}

fn with_token(client: &Client, token: &str) -> Client {
    client.with_token(AccessToken::parse_any(token).unwrap())
}

async fn http_code(address: &str, path: &str, token: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut line = [0; 12];
    stream.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line[9..]).into_owned()
}

async fn start(config: NodeConfig) -> Node {
    builder(config).state_machine(Arc::new(Adder::default())).authorize(decide).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_to_a_custom_machine_asks_the_authorizer_and_members_need_no_token() {
    let cluster = OverTcp::new(2);
    let founder = start(cluster.config(1)).await;
    founder.wait_ready(WITHIN).await.unwrap();
    let joiner = start(cluster.config(2).join(cluster.address(1))).await;
    until_voter(&founder, 2).await;

    let address = cluster.address(2);
    let stranger = Client::with_options([address], ClientOptions::default().timeout(WITHIN)).unwrap();
    let callers = ["wrong", "command", "query", "monitor", "backup", "admin"].map(|token| with_token(&stranger, token));
    let mut table = Vec::new();
    for client in [&stranger].into_iter().chain(&callers) {
        table.push(String::from_iter([
            verdict(client.status().await),
            verdict(client.propose("1".into()).await),
            verdict(client.propose("2".into()).await),
            verdict(client.read("sum".into(), ReadMode::Linearizable).await),
            verdict(client.read("other".into(), ReadMode::Linearizable).await),
            verdict(client.inspect(address, true).await),
            verdict(client.download_snapshot(true).await),
            verdict(client.operate(Operation::Remove { node: 9 }).await),
        ]));
    }
    assert_eq!(table, ["tttttttt", "tttttttt", "yy------", "y--y----", "y----y--", "y-----y-", "y------y"]);

    let panicked = callers[1].propose("13".into()).await.unwrap_err().to_string();
    assert!(panicked.contains("authorizer, which has panicked"), "{panicked}");
    assert_eq!(eventually(|| joiner.propose("100")).await.response, "101", "no refused command was applied");
    assert!(callers[3].inspect(address, false).await.unwrap().access_control);
    for (path, codes) in [
        ("/readyz", ["200", "200"]),
        ("/ui", ["200", "200"]),
        ("/status.json", ["401", "200"]),
        ("/cluster.json", ["401", "200"]),
    ] {
        assert_eq!([http_code(address, path, "wrong").await, http_code(address, path, "query").await], codes, "{path}");
    }
    assert_eq!(http_code(address, "/metrics", "wrong").await, "401");
    shut_down([founder, joiner]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_built_in_store_tells_data_from_administration_and_ends_a_watch_that_is_no_longer_allowed() {
    let may_query = Arc::new(AtomicBool::new(true));
    let allows_queries = Arc::clone(&may_query);
    let decide = move |request: &AccessRequest<'_>| {
        let is_allowed = match request.action {
            AccessAction::Command(bytes) => {
                !matches!(KvRequest::decode_bytes(bytes.to_vec().into()).unwrap().command, KvCommand::Put { key, .. } if key == "secret")
            }
            AccessAction::Query(_) => allows_queries.load(Ordering::SeqCst),
            action => action == AccessAction::Status,
        };
        AccessVerdict::allow_if(is_allowed, "app")
    };
    let node = ready(in_memory(builder(NodeConfig::for_dir("unused").listen("127.0.0.1:0"))).authorize(decide)).await;
    let client = client_of(&node);
    client.put("?", "value").await.unwrap();
    assert!(client.get("?").await.unwrap().value.is_some());
    assert_eq!(verdict(client.put("secret", "value").await), '-');
    assert_eq!(verdict(client.access_list().await), '-');
    assert_eq!(verdict(client.access_on(&AccessToken::generate("admin").unwrap()).await), '-');
    let disguised = KvCommand::HistoryLimit { keep_ms: None }.encode();
    assert_eq!(verdict(client.propose(disguised).await), '-');

    let mut watcher = client.watch(Watch::all()).await.unwrap();
    may_query.store(false, Ordering::SeqCst);
    let ended = async {
        while watcher.next().await.inspect_err(|error| assert_eq!(verdict::<()>(Err(error.clone())), '-')).is_ok() {}
    };
    tokio::time::timeout(WITHIN, ended).await.unwrap();
    assert_eq!(verdict(client.watch(Watch::all()).await), '-');
    assert_eq!(verdict(client.get("key").await), '-');
    assert!(client.get("?").await.unwrap().value.is_none(), "the query for the revision reveals no record");
}
