//! Access control of whole clusters, over the network.
#![cfg(feature = "server")]

use std::fmt::Write as _;
use std::time::Duration;

use d_engine::access::{AccessError, AccessRights, AccessToken, KeySpan};
use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::command::{KvCommand, KvRequest, SessionHeader};
use d_engine::key_value::{Delete, Put, Range, Reason, Txn, Watch, Watched};
use d_engine::recovery::{Restore, Survivor, file_stores, restore};
use d_engine::{Client, ClientError, ClientOptions, Node, Operation, ReadMode};

use crate::support::{
    self, OverTcp, alone_in_memory, builder, client_of, eventually, purge_beyond, ready, shut_down, until_voter,
};

type Called = Result<(), ClientError>;

/// What the users of the matrix may call: guest (no rights), reader and writer of `app/`, admin. A caller without a valid token
/// may call nothing.
const MATRIX: &[(&str, [bool; 4])] = &[
    ("status", [true, true, true, true]),
    ("get app/k", [false, true, true, true]),
    ("get other/k", [false, false, false, true]),
    ("local get other/k", [false, false, false, true]),
    ("range app/", [false, true, true, true]),
    ("range over all keys", [false, false, false, true]),
    ("count over all keys", [false, false, false, true]),
    ("put app/k", [false, false, true, true]),
    ("put other/k", [false, false, false, true]),
    ("put app/k with a time to live", [false, false, true, true]),
    ("compare and swap app/k", [false, false, true, true]),
    ("delete app/k", [false, false, true, true]),
    ("delete the range app/", [false, false, true, true]),
    ("delete all keys", [false, false, false, true]),
    ("transaction within app/", [false, false, true, true]),
    ("transaction that compares other/k", [false, false, false, true]),
    ("transaction that would else read other/k", [false, false, false, true]),
    ("watch app/", [false, true, true, true]),
    ("watch all keys", [false, false, false, true]),
    ("grant, keep alive, look at a lease", [true, true, true, true]),
    ("revoke a lease of app/k", [false, false, true, true]),
    ("revoke a lease of other/k", [false, false, false, true]),
    ("list leases", [false, false, false, true]),
    ("open and close a session", [true, true, true, true]),
    ("digest of the state", [false, false, false, true]),
    ("save a snapshot", [false, false, false, true]),
    ("make a snapshot", [false, false, false, true]),
    ("inspect the machine", [false, false, false, true]),
    ("change members", [false, false, false, true]),
    ("transfer leadership", [false, false, false, true]),
    ("list users", [false, false, false, true]),
    ("grant rights", [false, false, false, true]),
];

async fn call(name: &str, client: &Client, node: &Node) -> Called {
    match name {
        "status" => client.status().await.map(drop),
        "get app/k" => client.get("app/k").await.map(drop),
        "get other/k" => client.get("other/k").await.map(drop),
        "local get other/k" => client.get_local("other/k").await.map(drop),
        "range app/" => client.range(Range::prefix("app/")).await.map(drop),
        "range over all keys" => client.range(Range::all()).await.map(drop),
        "count over all keys" => client.count(Range::all()).await.map(drop),
        "put app/k" => client.put("app/k", "v").await.map(drop),
        "put other/k" => client.put("other/k", "v").await.map(drop),
        "put app/k with a time to live" => {
            client.put_with(Put::new("app/k", "v").ttl(Duration::from_secs(600)).prev()).await.map(drop)
        }
        "compare and swap app/k" => client.cas("app/k", None, Some("v".into())).await.map(drop),
        "delete app/k" => client.delete("app/k").await.map(drop),
        "delete the range app/" => client.delete_range(Delete::prefix("app/").prev()).await.map(drop),
        "delete all keys" => client.delete_range(Delete::prefix("")).await.map(drop),
        "transaction within app/" => {
            client.txn(Txn::new().if_exists("app/k").then_delete("app/k").otherwise_get("app/k")).await.map(drop)
        }
        "transaction that compares other/k" => {
            client.txn(Txn::new().if_exists("other/k").then_put("app/k", "v")).await.map(drop)
        }
        "transaction that would else read other/k" => {
            client.txn(Txn::new().then_put("app/k", "v").otherwise_get("other/k")).await.map(drop)
        }
        "watch app/" => client.watch(Watch::prefix("app/")).await.map(drop),
        "watch all keys" => client.watch(Watch::all()).await.map(drop),
        "grant, keep alive, look at a lease" => {
            let lease = client.lease_grant(Duration::from_secs(600)).await?.id;
            client.lease_keep_alive(lease).await?;
            client.lease_time_to_live(lease, true).await.map(drop)
        }
        "revoke a lease of app/k" => revoke_lease_of("app/k", client, node).await,
        "revoke a lease of other/k" => revoke_lease_of("other/k", client, node).await,
        "list leases" => client.lease_list(0, 0).await.map(drop),
        "open and close a session" => client.session().await?.close().await.map(drop),
        "digest of the state" => client.digest().await.map(drop),
        "save a snapshot" => client.download_snapshot(true).await.map(drop),
        "make a snapshot" => client.operate(Operation::MakeSnapshot).await.map(drop),
        "inspect the machine" => client.inspect(&node.status().members[0].address, false).await.map(drop),
        // No such node: who may ask is told so.
        "change members" => client.operate(Operation::Promote { node: 9 }).await.map(drop),
        "transfer leadership" => client.operate(Operation::Transfer { to: 9 }).await.map(drop),
        "list users" => client.access_list().await.map(drop),
        "grant rights" => client.access_grant("another", AccessRights::none()).await.map(drop),
        other => panic!("no such call: {other}"),
    }
}

async fn revoke_lease_of(key: &'static str, client: &Client, node: &Node) -> Called {
    let lease = node.lease_grant(Duration::from_secs(600)).await.unwrap().id;
    node.put_with(Put::new(key, "v").lease(lease)).await.unwrap();
    client.lease_revoke(lease).await.map(drop)
}

fn refusal(called: &Called) -> Option<&AccessError> {
    match called {
        Err(ClientError::Rejected { why: Reason::Access(why) }) => Some(why),
        _ => None,
    }
}

async fn user(node: &Node, name: &str, rights: AccessRights) -> AccessToken {
    node.access_grant(name, rights).await.unwrap().expect("a new user")
}

#[tokio::test(flavor = "multi_thread")]
async fn each_user_may_call_what_it_was_granted_on_every_node() {
    let cluster = OverTcp::new(3);
    let nodes = cluster.start().await;
    let admin = AccessToken::generate("admin").unwrap();
    eventually(|| nodes[0].access_on(&admin)).await;
    let app = || KeySpan::prefix("app/");
    let tokens = [
        user(&nodes[0], "guest", AccessRights::none()).await,
        user(&nodes[1], "reader", AccessRights::none().read(app())).await,
        user(&nodes[2], "writer", AccessRights::none().write(app())).await,
        admin,
    ];
    let stranger = AccessToken::generate("reader").unwrap();

    let mut table = format!("{:<42}{:>9}{:>9}", "call", "no token", "wrong");
    tokens.iter().for_each(|token| _ = write!(table, "{:>9}", token.user()));
    let mut wrong = Vec::new();
    for (number, (name, expected)) in MATRIX.iter().enumerate() {
        // Leaders and followers check alike: a client that names one follower is sent on by it.
        let at = &nodes[number % 3];
        let client = client_at(cluster.address(at.id()));
        let mut row = format!("\n{name:<42}");
        for client in [client.clone(), client.with_token(stranger.clone())] {
            let called = call(name, &client, at).await;
            let is_stopped = refusal(&called).is_some_and(AccessError::is_about_token);
            row += &format!("{:>9}", if is_stopped { "token" } else { "YES" });
            if !is_stopped {
                wrong.push(format!("{name}, without a valid token: {called:?}"));
            }
        }
        for (token, expected) in tokens.iter().zip(expected) {
            let called = call(name, &client.with_token(token.clone()), at).await;
            if let Err(error @ (ClientError::Unavailable { .. } | ClientError::Unknown)) = &called {
                panic!("{name} as {}: {error}", token.user());
            }
            let is_allowed = refusal(&called).is_none();
            row += &format!("{:>9}", if is_allowed { "yes" } else { "-" });
            if is_allowed != *expected {
                wrong.push(format!("{name} as {}: {called:?}", token.user()));
            }
        }
        table += &row;
    }
    println!("{table}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    shut_down(nodes).await;
}

fn client_at(address: &str) -> Client {
    Client::with_options([address], ClientOptions::default().timeout(support::WITHIN)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_names_what_is_needed_and_the_command_that_grants_it() {
    let node = alone_in_memory().await;
    let admin = AccessToken::generate("admin").unwrap();
    node.access_on(&admin).await.unwrap();
    let token = user(&node, "app", AccessRights::none().read(KeySpan::prefix("app/"))).await;
    let client = client_of(&node).with_token(token.clone());
    let denied = client.put("app/colour", "blue").await.unwrap_err().to_string();
    for part in [
        r#"requires write on the key "app/colour""#,
        r#"app has read on the keys that begin with "app/""#,
        "d-engine access grant app --write=app/colour",
    ] {
        assert!(denied.contains(part), "{denied}");
    }
    assert!(!denied.contains(&token.reveal()[10..]), "{denied}");
    // It holds from the answer on.
    node.access_grant("app", AccessRights::none().write(KeySpan::prefix("app/"))).await.unwrap();
    client.put("app/colour", "blue").await.unwrap();
    let renewed = node.access_token("app").await.unwrap();
    let old = client.get("app/colour").await.unwrap_err().to_string();
    assert!(old.contains("the token was replaced") && old.ends_with("d-engine access token app"), "{old}");
    client.with_token(renewed).get("app/colour").await.unwrap();
    node.access_off().await.unwrap();
    client_of(&node).get("app/colour").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_for_a_lease_that_another_user_may_be_about_to_create_is_not_proposed() {
    let node = alone_in_memory().await;
    node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    let token = user(&node, "app", AccessRights::none().write(KeySpan::prefix("app/"))).await;
    let address = node.status().members[0].address.clone();
    let options = ClientOptions::default().timeout(support::WITHIN).without_session();
    let client = Client::with_options([address], options).unwrap().with_token(token);
    let (last, not_found) = (node.status().last, Some(ClientError::from(Reason::LeaseNotFound { id: 1 })));
    assert_eq!(client.lease_revoke(1).await.err(), not_found);
    assert_eq!(client.put_with(Put::new("app/k", "v").lease(1)).await.err(), not_found);
    assert_eq!(node.status().last, last);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_the_reason_when_its_right_is_taken_away() {
    let node = alone_in_memory().await;
    let open = client_of(&node).watch(Watch::all()).await.unwrap();
    node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    let rights = || AccessRights::none().read(KeySpan::prefix("app/"));
    let token = user(&node, "app", rights()).await;
    let mut watcher = client_of(&node).with_token(token).watch(Watch::prefix("app/")).await.unwrap();
    node.put("app/k", "1").await.unwrap();
    assert!(matches!(watcher.next().await, Ok(Watched::Changes { .. })));
    node.access_revoke("app", rights()).await.unwrap();
    node.put("app/k", "2").await.unwrap();
    let ended = watcher.next().await.map(drop);
    assert!(matches!(refusal(&ended), Some(AccessError::Denied { .. })), "{ended:?}");
    // One that began when everybody might watch.
    let mut open = open;
    let ended = open.next().await.map(drop);
    assert_eq!(refusal(&ended), Some(&AccessError::NoToken), "{ended:?}");
    node.shutdown().await.unwrap();
}

/// What a user does in the property test, with keys that it may use and others.
async fn any_call(random: &mut fastrand::Rng, client: &Client, last: u64) -> String {
    let key = |random: &mut fastrand::Rng| format!("{}{}", random.choice(["a", "b", "c"]).unwrap(), random.u8(..3));
    let (one, two) = (key(random), key(random));
    let shown = |called: Result<String, ClientError>| called.unwrap_or_else(|error| format!("{error:?}"));
    macro_rules! show {
        ($call:expr) => {
            shown($call.await.map(|answer| format!("{answer:?}")))
        };
    }
    match random.u8(..15) {
        0 => show!(client.get(one)),
        1 => show!(client.get_in_mode(one, ReadMode::Local)),
        2 => show!(client.range(Range::between(one, two).local())),
        3 => show!(client.range(Range::prefix(one[..random.usize(..2)].to_owned()).reverse())),
        4 => show!(client.put_with(Put::new(one, "mine").prev())),
        5 => show!(client.put_with(Put::keep_value(one).ttl(Duration::from_secs(600)).prev())),
        6 => show!(client.cas(one, Some("mine".into()), Some("mine".into()))),
        7 => show!(client.delete_range(Delete::between(one, two).prev())),
        8 => show!(client.txn(Txn::new().if_exists(one).then(Range::key(two.clone())).otherwise(Range::prefix(two)))),
        9 => show!(client.txn(Txn::new().then_put(one, "mine").then(Delete::prefix(two).prev()))),
        // Leases have small numbers if they were granted before access control was on.
        10 => show!(client.lease_revoke(random.u64(..4))),
        11 => show!(client.lease_time_to_live(random.u64(..4), true)),
        12 => show!(client.put_with(Put::new(one, "mine").lease(random.u64(..4)))),
        // The answers that the sessions of others keep.
        13 | 14 => {
            let session = SessionHeader { session: random.u64(..=last), sequence: random.u64(1..4), lowest: 1 };
            let put = KvCommand::Put { key: "b0".into(), value: "mine".into() };
            show!(client.propose(KvRequest::new(put, Some(session)).encode()))
        }
        _ => unreachable!(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_sequence_of_calls_reads_or_writes_outside_of_a_grant() {
    const SECRET: &str = "s3cret";
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let node = alone_in_memory().await;
    let lease = node.lease_grant(Duration::from_secs(600)).await.unwrap().id;
    // A session whose answers hold what the user may not see.
    let before = client_of(&node);
    before.put("a0", SECRET).await.unwrap();
    before.txn(Txn::new().then(Range::all())).await.unwrap();
    let admin = AccessToken::generate("admin").unwrap();
    node.access_on(&admin).await.unwrap();
    let admin = client_of(&node).with_token(admin);
    let token = user(&node, "app", AccessRights::none().write(KeySpan::prefix("b"))).await;
    let client = client_of(&node).with_token(token);
    let others = || async {
        let left = node.range(Range::between("a", "b")).await.unwrap().records;
        let right = node.range(Range::between("c", "d")).await.unwrap().records;
        [left, right].concat()
    };
    let mut has_written = false;
    for step in 0..1_500 {
        if step % 50 == 0 {
            for key in ["a0", "a1", "c0", "c2"] {
                admin.put_with(Put::new(key, format!("{SECRET}{step}")).lease(lease)).await.unwrap();
            }
            admin.txn(Txn::new().then(Range::all())).await.unwrap();
        }
        let expected = others().await;
        let seen = any_call(&mut random, &client, node.status().last).await;
        assert!(!seen.contains(SECRET), "seed {seed}, step {step}: {seen}");
        assert_eq!(others().await, expected, "seed {seed}, step {step}: {seen}");
        has_written = has_written || !node.range(Range::prefix("b")).await.unwrap().records.is_empty();
    }
    assert!(has_written, "seed {seed}: the user never wrote a key");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_missed_access_control_serves_no_stranger_while_it_catches_up() {
    let cluster = OverTcp::new(3);
    let mut nodes = cluster.start().await;
    shut_down(nodes.pop()).await;
    nodes[0].wait_ready(support::WITHIN).await.unwrap();
    nodes[0].access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    nodes[0].put("app/k", "v").await.unwrap();
    shut_down(nodes).await;

    // Alone, so that the calls arrive before it can learn anything.
    let behind = builder(cluster.founder(3)).start().await.unwrap();
    let stranger = d_engine_net::Connection::new(cluster.address(3));
    let deadline = tokio::time::Instant::now() + support::WITHIN;
    let put = stranger.propose(KvCommand::Put { key: "app/k".into(), value: "mine".into() }.encode(), false, deadline);
    let get = stranger.read(
        d_engine::command::KvQuery::Get { key: "app/k".into() }.encode(),
        ReadMode::Linearizable,
        deadline,
    );
    let (put, got, other) = tokio::join!(put, get, async { ready(builder(cluster.founder(1))).await });
    assert!(put.is_err() && got.is_err(), "{put:?} {got:?}");
    assert_eq!(other.get("app/k").await.unwrap().value.unwrap(), "v");
    shut_down([behind, other]).await;
}

/// The value that a user reads, or the kind of refusal.
async fn read_as(client: &Client) -> Result<Option<Vec<u8>>, AccessError> {
    match client.get("app/k").await {
        Ok(got) => Ok(got.value.map(Vec::from)),
        Err(ClientError::Rejected { why: Reason::Access(why) }) => Err(why),
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_survive_restarts_reach_new_members_and_return_with_an_archive() {
    let cluster = OverTcp::new(2);
    let mut config = cluster.config(1);
    config.snapshot.max_entries_behind = 0;
    let first = ready(builder(config.clone())).await;
    let admin = AccessToken::generate("admin").unwrap();
    first.access_on(&admin).await.unwrap();
    let token = user(&first, "app", AccessRights::none().read(KeySpan::prefix("app/"))).await;
    let written = first.put("app/k", "v").await.unwrap();
    first.shutdown().await.unwrap();

    let first = ready(builder(config)).await;
    // The new member gets the users in a snapshot: the entries that made them are gone.
    purge_beyond(&first, written.index).await;
    let joins = cluster.config(2).join(cluster.address(1));
    let second = builder(joins).start().await.unwrap();
    until_voter(&first, 2).await;
    second.wait_ready(support::WITHIN).await.unwrap();
    for id in [1, 2] {
        let client = client_at(cluster.address(id));
        assert_eq!(read_as(&client.with_token(token.clone())).await, Ok(Some(b"v".to_vec())), "node {id}");
        assert_eq!(read_as(&client).await, Err(AccessError::NoToken), "node {id}");
    }

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("archive");
    let source = client_at(cluster.address(2)).with_token(admin.clone()).download_snapshot(false).await.unwrap();
    save(Box::new(source), &path, SaveOptions::default(), |_, _| {}).await.unwrap();
    shut_down([second, first]).await;
    let bytes = std::fs::read(&path).unwrap();
    assert!(!bytes.windows(32).any(|part| part == &admin.reveal().as_bytes()[6..38]), "an archive holds no token");

    let free = OverTcp::new(1);
    let mut clusters = Vec::new();
    for access_off in [false, true] {
        let request = Restore::new(1, [(1, free.address(1))]);
        let request = if access_off { request.access_off() } else { request };
        let data = dir.path().join(format!("restored-{access_off}"));
        clusters.push(restore(Archive::open(&path).unwrap(), &data, request, file_stores).await.unwrap().cluster);
        let config = d_engine::NodeConfig::new(1, &data).listen(free.address(1));
        let node = ready(builder(config.clone())).await;
        assert_eq!(node.access_list().await.unwrap().is_on, !access_off);
        let client = client_at(free.address(1));
        let expected = if access_off { Ok(Some(b"v".to_vec())) } else { Err(AccessError::NoToken) };
        assert_eq!(read_as(&client).await, expected);
        assert_eq!(read_as(&client.with_token(token.clone())).await, Ok(Some(b"v".to_vec())));
        node.shutdown().await.unwrap();
        drop(node);
        if access_off {
            continue;
        }
        // The same way back in for a directory that is recovered.
        let survivor = Survivor::open(&data, file_stores).await.unwrap();
        survivor.access_off().force_new_cluster().await.unwrap();
        let node = ready(builder(config)).await;
        assert_eq!(read_as(&client).await, Ok(Some(b"v".to_vec())));
        node.shutdown().await.unwrap();
    }
    assert_ne!(clusters[0], clusters[1], "directories with different states form different clusters");
}
