//! Short programs that use history, access control, locks, elections, the service registry and the etcd server.

use std::time::Duration;

use d_engine::access::{AccessError, AccessRights, AccessToken, KeySpan};
use d_engine::coordination::{Elected, Instances, Observer, Registration};
use d_engine::key_value::{Range, Reason};
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig};
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::support::{WITHIN, request, wait_ready};

/// Long enough that nothing expires during a test.
const TTL: Duration = Duration::from_secs(600);

async fn start() -> (TempDir, Node) {
    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig::for_dir(dir.path()).listen("127.0.0.1:0").request_timeout_ms(60_000);
    let (_, shutdown) = watch::channel(());
    let node = d_engine::open(config, shutdown).await.unwrap().start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    (dir, node)
}

fn rejection<T: std::fmt::Debug>(result: Result<T, ClientError>) -> Reason {
    match result {
        Err(ClientError::Rejected { why }) => why,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn past_revisions_can_be_read_until_they_are_compacted() {
    let (_dir, node) = start().await;
    assert_eq!(node.history().await.unwrap().keep, None);
    assert_eq!(node.keep_history(Some(TTL)).await.unwrap().keep, Some(TTL));
    let blue = node.put("colour", "blue").await.unwrap().revision;
    let green = node.put("colour", "green").await.unwrap().revision;
    node.delete("colour").await.unwrap();
    assert_eq!(node.get_at("colour", blue).await.unwrap().value.unwrap(), "blue");
    assert_eq!(node.range_at(Range::all(), green).await.unwrap().records[0].value, "green");

    assert_eq!(node.compact(green).await.unwrap().first_revision, Some(green));
    assert!(matches!(rejection(node.get_at("colour", blue).await), Reason::Compacted { .. }));
    assert!(matches!(rejection(node.get_at("colour", 100).await), Reason::FutureRevision { .. }));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_grants_the_permissions_of_its_user() {
    let (_dir, node) = start().await;
    let options = ClientOptions::default().timeout(WITHIN).without_session();
    let anonymous = Client::with_options([node.status().members[0].address.clone()], options).unwrap();
    let token = AccessToken::generate("admin").unwrap();
    anonymous.access_on(&token).await.unwrap();
    let admin = anonymous.with_token(AccessToken::parse(token.reveal()).unwrap());
    let rights = AccessRights::none().write(KeySpan::prefix("app/"));
    let app = anonymous.with_token(admin.access_grant("app", rights).await.unwrap().unwrap());

    app.put("app/k", "v").await.unwrap();
    assert!(matches!(rejection(app.put("other/k", "v").await), Reason::Access(AccessError::Denied { .. })));
    assert!(matches!(rejection(anonymous.get("app/k").await), Reason::Access(AccessError::NoToken)));
    assert_eq!(admin.access_list().await.unwrap().users.len(), 2);
    admin.access_remove("app").await.unwrap();
    assert!(matches!(rejection(app.get("app/k").await), Reason::Access(AccessError::WrongToken { .. })));
    admin.access_off().await.unwrap();
    assert_eq!(anonymous.get("app/k").await.unwrap().value.unwrap(), "v");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_elections_and_registrations_pass_from_holder_to_holder() {
    let (_dir, node) = start().await;
    let first = node.lock("report", TTL).await.unwrap();
    first.put("report/today", "done").await.unwrap();
    let token = first.token();
    let (second, released) = tokio::join!(node.lock("report", TTL), first.release());
    released.unwrap();
    let second = second.unwrap();
    assert!(second.token() > token);
    second.release().await.unwrap();

    let elected = Elected::campaign(&node, "scheduler", "a:80", TTL).await.unwrap();
    let mut observer = Observer::begin(&node, "scheduler").await.unwrap();
    assert_eq!(observer.leader().unwrap().value, "a:80");
    elected.resign().await.unwrap();
    assert!(observer.changed().await.unwrap().is_none());

    let registration = Registration::begin(&node, "mail", "mail-1", "a:25", TTL).await.unwrap();
    assert_eq!(Instances::of(&node, "mail").await.unwrap().list(), [("mail-1".to_owned(), "a:25".into())]);
    registration.deregister().await.unwrap();
    assert!(Instances::of(&node, "mail").await.unwrap().list().is_empty());
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_etcd_server_shares_its_keys_with_the_node() {
    let (_dir, node) = start().await;
    let server: d_engine_etcd::EtcdServer = d_engine_etcd::serve(&node, "127.0.0.1:0").await.unwrap();
    let address = server.address().to_string();
    wait_ready(&address);
    let post = |path, body| {
        let (status, response) = request(&address, "POST", path, body).unwrap();
        assert_eq!(status, 200, "{path}: {response}");
        serde_json::from_str::<Value>(&response).unwrap()
    };
    // In base64, `k` is `aw==`, `v` is `dg==` and `w` is `dw==`.
    post("/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#);
    assert_eq!(node.get("k").await.unwrap().value.unwrap(), "v");
    let revision = node.put("k", "w").await.unwrap().revision;
    let record = &post("/v3/kv/range", r#"{"key":"aw=="}"#)["kvs"][0];
    assert_eq!(record["value"], "dw==");
    // The revisions of etcd start at 1, not at 0.
    assert_eq!(record["mod_revision"], (revision + 1).to_string());
    server.shutdown().await;
    node.shutdown().await.unwrap();
}
