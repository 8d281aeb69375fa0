//! Puts or reads that reach a node in one frame share one call, and each has the result that it would have alone.
#![cfg(feature = "server")]

use std::sync::Arc;
use std::time::Duration;

use d_engine::access::{AccessRights, AccessToken, KeySpan};
use d_engine::key_value::Reason;
use d_engine::mem::{MemKvStore, MemStorageEngine};
use d_engine::{Client, ClientError, ClientOptions, KvStateMachine, Node, NodeConfig, ReadMode};
use futures_util::future::join_all;

use crate::support::{OverTcp, WITHIN, alone_in_memory, builder, eventually, in_memory, ready, shut_down};

/// Without a session, whose opening would keep the first calls from sharing a frame.
fn client_of(node: &Node) -> Client {
    let address = node.status().members[0].address.clone();
    Client::with_options([address], ClientOptions::default().timeout(WITHIN).without_session()).unwrap()
}

#[tokio::test]
async fn writes_of_a_frame_are_applied_in_their_order_and_each_gets_its_own_answer() {
    let node = alone_in_memory().await;
    let client = client_of(&node);
    // Short puts, between them what is proposed alone: a long put, a deletion, a put that is refused.
    let write = async |number: usize| match number % 10 {
        3 => client.put("k", vec![0; 1000]).await.map(|put| put.revision),
        5 => client.delete("k").await.map(|deleted| deleted.revision),
        9 => client.put("k", vec![0; 2 << 20]).await.map(|put| put.revision),
        _ => client.put("k", number.to_string()).await.map(|put| put.revision),
    };
    let (applied, refused): (Vec<_>, Vec<_>) = join_all((0..30).map(write)).await.into_iter().partition(Result::is_ok);
    assert_eq!(applied, (1..=27).map(Ok).collect::<Vec<_>>());
    let is_too_large = |why: &_| matches!(why, Err(ClientError::Rejected { why: Reason::ValueTooLarge { .. } }));
    assert!(refused.iter().all(is_too_large), "{refused:?}");
    assert_eq!(client.get("k").await.unwrap().value.unwrap(), "28");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn writes_that_are_applied_in_several_parts_each_get_their_own_response() {
    let machine = KvStateMachine::new(MemKvStore::new()).unwrap().with_apply_budget(1_000);
    let node = builder(NodeConfig::for_dir("unused").listen("127.0.0.1:0"));
    let node = ready(node.storage_engine(Arc::new(MemStorageEngine::new())).state_machine(Arc::new(machine))).await;
    let client = client_of(&node);
    let puts = join_all((0..60).map(|number| client.put("k", number.to_string()))).await;
    assert!(puts.into_iter().map(|put| put.unwrap().revision).eq(1..=60));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn more_puts_than_may_be_in_flight_all_get_their_turn() {
    let mut config = NodeConfig::for_dir("unused").listen("127.0.0.1:0");
    config.limits.max_inflight_proposals = 8;
    let node = ready(in_memory(builder(config))).await;
    let client = client_of(&node);
    let puts = join_all((0..30).map(|number| client.put(format!("{number}"), "v"))).await;
    assert_eq!(puts.into_iter().map(|put| put.unwrap().revision).max(), Some(30));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_call_without_the_right_is_refused_among_others_that_have_it() {
    let node = alone_in_memory().await;
    node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    let token = node.access_grant("app", AccessRights::none().write(KeySpan::prefix("app/"))).await.unwrap().unwrap();
    let client = client_of(&node).with_token(token);
    // From now on the node knows the settings in force, and checks by them at once.
    client.get("app/a").await.unwrap();
    let allowed = join_all(["app/a", "app/b"].map(|key| client.put(key, "v"))).await;
    assert!(allowed.iter().all(Result::is_ok), "{allowed:?}");
    let mixed = join_all(["app/c", "other/k", "app/d"].map(|key| client.put(key, "v"))).await;
    assert!(matches!(mixed[..], [Ok(_), Err(ClientError::Rejected { why: Reason::Access(_) }), Ok(_)]), "{mixed:?}");
    assert_eq!(node.get("other/k").await.unwrap().value, None);
    let reads = join_all(["app/c", "other/k"].map(|key| client.get(key))).await;
    assert!(matches!(reads[..], [Ok(_), Err(ClientError::Rejected { why: Reason::Access(_) })]), "{reads:?}");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn puts_that_a_follower_gets_or_passes_on_are_applied_once() {
    let cluster = OverTcp::new(3);
    let nodes = cluster.start().await;
    let before = eventually(|| nodes[0].put("first", "v")).await.revision;
    let follower = nodes.iter().find(|node| !node.is_leader()).unwrap();
    // With sessions, so that an election leaves no put in doubt.
    let client =
        Client::with_options([cluster.address(follower.id())], ClientOptions::default().timeout(WITHIN)).unwrap();
    let session = follower.session().await.unwrap();
    let redirected = join_all((0..100).map(|number| client.put(format!("a{number}"), "v"))).await;
    let passed_on = join_all((0..100).map(|number| session.put(format!("b{number}"), "v"))).await;
    let mut revisions: Vec<_> = redirected.into_iter().chain(passed_on).map(|put| put.unwrap().revision).collect();
    revisions.sort_unstable();
    assert_eq!(revisions, (before + 1..=before + 200).collect::<Vec<_>>());
    shut_down(nodes).await;
}

#[tokio::test]
async fn each_read_of_a_frame_gets_its_own_answer_however_long_the_answers_are() {
    let node = alone_in_memory().await;
    let client = client_of(&node);
    // Together far more than one frame takes.
    let value = |number: usize| vec![number as u8; if number % 3 == 1 { 1 << 20 } else { number }];
    for number in 0..3 {
        node.put(number.to_string(), value(number)).await.unwrap();
    }
    let read = async |number: usize| match number % 4 {
        3 => assert!(matches!(
            client.read("no query".into(), ReadMode::Linearizable).await,
            Err(ClientError::Rejected { .. })
        )),
        key => assert!(client.get(key.to_string()).await.unwrap().value.unwrap() == value(key)),
    };
    join_all((0..400).map(read)).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn reads_of_a_frame_need_a_quorum() {
    let cluster = OverTcp::new(3);
    let mut nodes = cluster.start().await;
    eventually(|| nodes[0].put("k", "v")).await;
    let leader = nodes.remove(nodes[0].status().leader.unwrap() as usize - 1);
    shut_down(nodes).await;
    let options = ClientOptions::default().timeout(Duration::from_millis(500));
    let client = Client::with_options([cluster.address(leader.id())], options).unwrap();
    let reads = join_all((0..10).map(|_| client.get("k"))).await;
    assert!(reads.iter().all(|read| matches!(read, Err(ClientError::Unavailable { .. }))), "{reads:?}");
    leader.shutdown().await.unwrap();
}
