//! Permissions on leases, on the etcd port and on the native port.

use d_engine::access::{AccessError, AccessRights, AccessToken, KeySpan};
use d_engine::command::KvCommand;
use d_engine::key_value::{Put, Reason, Txn};
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig};
use d_engine_etcd::proto::v3electionpb::election_client::ElectionClient;
use d_engine_etcd::proto::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest};
use d_engine_etcd::proto::v3lockpb::LockRequest;
use d_engine_etcd::proto::v3lockpb::lock_client::LockClient;
use tonic::Code;

use super::*;

const TTL: Duration = Duration::from_secs(600);

/// Every user may write under `own/`. The leases of the matrix hold the keys `secret/a` and `secret/b`.
const USERS: [&str; 5] = ["guest", "reader", "half", "writer", "admin"];

/// The calls, and which of [`USERS`] may make them.
const MATRIX: &[(&str, &str)] = &[
    ("native keep-alive", "---yy"),
    ("native keep-alive of several", "---yy"),
    ("native keep-alive as an opaque command", "---yy"),
    ("native attach", "---yy"),
    ("native attach in a transaction", "---yy"),
    ("native attach in the other branch", "---yy"),
    ("native revoke", "---yy"),
    ("native time to live", "-yyyy"),
    ("native keys", "-yyyy"),
    ("native list", "----y"),
    ("etcd keep-alive", "---yy"),
    ("etcd attach", "---yy"),
    ("etcd attach in a nested transaction", "---yy"),
    ("etcd lock", "---yy"),
    ("etcd campaign", "---yy"),
    ("etcd proclaim", "---yy"),
    ("etcd revoke", "---yy"),
    ("etcd time to live", "-yyyy"),
    ("etcd keys", "-y-yy"),
    ("etcd list", "----y"),
];

/// A node with both ports and access control.
struct Ports {
    node: Node,
    channel: Channel,
    tokens: Vec<AccessToken>,
    _server: EtcdServer,
    _directory: tempfile::TempDir,
}

impl Ports {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::for_dir(directory.path()).listen("127.0.0.1:0");
        config.limits.request_timeout_ms = 30_000;
        let node = d_engine::Node::builder(config).start().await.unwrap();
        node.wait_ready(PATIENCE).await.unwrap();
        let server = d_engine_etcd::serve(&node, "127.0.0.1:0").await.unwrap();
        let channel = Channel::from_shared(format!("http://{}", server.address())).unwrap().connect().await.unwrap();
        let admin = AccessToken::generate("admin").unwrap();
        node.access_on(&admin).await.unwrap();
        let (own, secret) = (|| AccessRights::none().write(KeySpan::prefix("own/")), || KeySpan::prefix("secret/"));
        let rights = [own(), own().read(secret()), own().write(KeySpan::key("secret/a")), own().write(secret())];
        let mut tokens = Vec::new();
        for (user, rights) in USERS.into_iter().zip(rights) {
            tokens.push(node.access_grant(user, rights).await.unwrap().unwrap());
        }
        tokens.push(admin);
        Self { node, channel, tokens, _server: server, _directory: directory }
    }

    fn client(&self, user: &str) -> Client {
        let token = self.tokens.iter().find(|token| token.user() == user).unwrap().clone();
        let options = ClientOptions::default().timeout(PATIENCE);
        Client::with_options([self.node.listen_address().unwrap()], options).unwrap().with_token(token)
    }

    /// Returns the response or the refusal as text, and whether the call was permitted.
    async fn call(&self, name: &str, client: &Client, token: &AccessToken, id: u64) -> (String, bool) {
        match name.split_once(' ').unwrap() {
            ("native", name) => match native(name, client, id).await {
                Ok(response) => (response, true),
                Err(ClientError::Rejected { why: Reason::Access(why @ AccessError::Denied { .. }) }) => {
                    (format!("{why:?}"), false)
                }
                Err(other) => panic!("{name}: {other}"),
            },
            (_, name) => match etcd(name, self.channel.clone(), token.reveal(), id.cast_signed()).await {
                Ok(response) => (response, true),
                Err(status) if status.code() == Code::PermissionDenied => (status.message().to_owned(), false),
                // The request was admitted, and its comparison failed.
                Err(status) if status.message() == "election: not leader" => (String::new(), true),
                Err(other) => panic!("{name}: {other}"),
            },
        }
    }
}

macro_rules! shown {
    ($call:expr) => {
        Ok(format!("{:?}", $call.await?))
    };
}

async fn native(name: &str, client: &Client, id: u64) -> Result<String, ClientError> {
    let attach = Put::new("own/k", "").lease(id);
    match name {
        "keep-alive" => shown!(client.lease_keep_alive(id)),
        "keep-alive of several" => shown!(client.lease_keep_alive_all(&[id + 1, id, id + 2])),
        "keep-alive as an opaque command" => {
            shown!(client.propose(KvCommand::LeaseKeepAlive { ids: vec![id] }.encode()))
        }
        "attach" => shown!(client.put_with(attach)),
        "attach in a transaction" => shown!(client.txn(Txn::new().then(attach))),
        "attach in the other branch" => shown!(client.txn(Txn::new().otherwise(attach))),
        "revoke" => shown!(client.lease_revoke(id)),
        "time to live" => shown!(client.lease_time_to_live(id, false)),
        "keys" => shown!(client.lease_time_to_live(id, true)),
        "list" => shown!(client.lease_list(0, 0)),
        other => panic!("no such call: {other}"),
    }
}

async fn etcd(name: &str, channel: Channel, token: &str, id: i64) -> Result<String, Status> {
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), lease_client::LeaseClient::new(channel.clone()));
    let (mut locks, mut elections) = (LockClient::new(channel.clone()), ElectionClient::new(channel));
    let (attach, queue) = (PutRequest { lease: id, ..put("own/k", "") }, bytes(&format!("own/{id}")));
    let txn = |request| TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() };
    match name {
        "keep-alive" => {
            let responses = leases.lease_keep_alive(with_token(token, stream::iter([LeaseKeepAliveRequest { id }])));
            shown!(responses.await?.into_inner().message())
        }
        "attach" => shown!(kv.put(with_token(token, attach))),
        "attach in a nested transaction" => {
            let inner = txn(request_op::Request::RequestPut(attach));
            shown!(kv.txn(with_token(token, txn(request_op::Request::RequestTxn(inner)))))
        }
        "lock" => shown!(locks.lock(with_token(token, LockRequest { name: queue, lease: id }))),
        "campaign" => {
            shown!(elections.campaign(with_token(token, CampaignRequest { name: queue, lease: id, value: bytes("") })))
        }
        "proclaim" => {
            let leader = Some(LeaderKey { name: queue, key: bytes("own/leader"), rev: 1, lease: id });
            shown!(elections.proclaim(with_token(token, ProclaimRequest { leader, value: bytes("") })))
        }
        "revoke" => shown!(leases.lease_revoke(with_token(token, LeaseRevokeRequest { id }))),
        "time to live" | "keys" => {
            shown!(leases.lease_time_to_live(with_token(token, LeaseTimeToLiveRequest { id, keys: name == "keys" })))
        }
        "list" => shown!(leases.lease_leases(with_token(token, LeaseLeasesRequest {}))),
        other => panic!("no such call: {other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_lease_call_requires_a_permission_on_the_keys_and_reveals_no_other_key() {
    let ports = Ports::start().await;
    let (writer, clients) = (ports.client("writer"), USERS.map(|user| ports.client(user)));
    let mut wrong = Vec::new();
    // A lease that a user grants has a random id. One that is granted in process has a small id.
    for (kind, granter) in [("random", &*writer), ("small", &*ports.node)] {
        for (name, expected) in MATRIX {
            let mut found = String::new();
            for (token, client) in ports.tokens.iter().zip(&clients) {
                let id = granter.lease_grant(TTL).await.unwrap().id;
                let attach = |key| Put::new(key, "").lease(id);
                granter.txn(Txn::new().then(attach("secret/a")).then(attach("secret/b"))).await.unwrap();
                let (text, is_permitted) = ports.call(name, client, token, id).await;
                found.push(if is_permitted { 'y' } else { '-' });
                let hidden = match token.user() {
                    "guest" => text.contains("secret"),
                    user => user == "half" && text.contains("secret/b"),
                };
                assert!(!hidden, "{name} reveals a key to {}: {text}", token.user());
            }
            if found != *expected {
                wrong.push(format!("{name}, {kind} id: {found}, expected {expected}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    ports.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_keeps_using_a_lease_with_more_keys_than_a_response_lists() {
    let ports = Ports::start().await;
    let (writer, reader) = (ports.client("writer"), ports.client("reader"));
    let id = writer.lease_grant(TTL).await.unwrap().id;
    for number in 0..20 {
        writer.put_with(Put::new(format!("own/{number:060000}"), "").lease(id)).await.unwrap();
    }
    reader.lease_keep_alive(id).await.unwrap();
    writer.put_with(Put::new("secret/last", "").lease(id)).await.unwrap();
    reader.lease_keep_alive(id).await.unwrap_err();
    assert_eq!(writer.lease_revoke(id).await.unwrap().keys, 21);
    ports.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_released_whatever_others_attach_and_a_refused_release_is_an_error() {
    let ports = Ports::start().await;
    let locks = || KeySpan::prefix("lock/");
    ports.node.access_grant("writer", AccessRights::none().write(locks())).await.unwrap();
    ports.node.access_grant("reader", AccessRights::none().read(locks())).await.unwrap();
    let (holder, reader) = (ports.client("writer"), ports.client("reader"));

    let lock = holder.lock("l", TTL).await.unwrap();
    let key = lock.key().clone();
    let lease = reader.get(key.clone()).await.unwrap().record.unwrap().lease;
    reader.put_with(Put::new("own/k", "").lease(lease)).await.unwrap_err();
    // An admin can attach a key that keeps the holder from revoking the lease.
    ports.client("admin").put_with(Put::new("other", "").lease(lease)).await.unwrap();
    lock.release().await.unwrap();
    assert_eq!(reader.get(key).await.unwrap().value, None);

    let lock = holder.lock("l", TTL).await.unwrap();
    ports.node.access_revoke("writer", AccessRights::none().write(locks())).await.unwrap();
    let refused = lock.release().await.unwrap_err().to_string();
    assert!(refused.contains("permission denied for user writer"), "{refused}");
    ports.node.shutdown().await.unwrap();
}
