//! Rotation, expiry and recovery of tokens on whole clusters.
#![cfg(feature = "server")]

use std::time::Duration;

use d_engine::access::{AccessError, AccessRights, AccessToken, KeySpan, recover_admin};
use d_engine::key_value::{Reason, Watch};
use d_engine::{Client, ClientError, ClientOptions, Operation};

use crate::support::{OverTcp, WITHIN, alone_in_memory, builder, client_of, eventually, ready, shut_down, until};

const HOUR: Duration = Duration::from_secs(3_600);

fn token(user: &str) -> AccessToken {
    AccessToken::generate(user).unwrap()
}

fn wrong_token(user: &str) -> ClientError {
    AccessError::WrongToken { user: user.to_owned() }.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_token_works_during_the_overlap_and_its_watch_ends_when_it_expires() {
    let node = alone_in_memory().await;
    node.access_on(&token("admin")).await.unwrap();
    let [first, second, third] = ["app", "app", "app"].map(token);
    assert!(node.access_grant_with(&first, AccessRights::none().read(KeySpan::ALL), Some(HOUR)).await.unwrap());
    node.access_rotate(&second, None, HOUR).await.unwrap();
    let old = client_of(&node).with_token(first);
    let mut watcher = old.watch(Watch::all()).await.unwrap();
    old.get("k").await.unwrap();
    let times = &node.access_list().await.unwrap().expiry_times_ms["app"];
    assert!(matches!(times[..], [Some(_), None]), "{times:?}");

    // No command follows this one, so only the node's clock can end the watch.
    node.access_rotate(&third, Some(HOUR), Duration::from_secs(1)).await.unwrap();
    let ended = async {
        loop {
            if let Err(error) = watcher.next().await {
                return error;
            }
        }
    };
    assert_eq!(tokio::time::timeout(WITHIN, ended).await.unwrap(), wrong_token("app"));
    assert_eq!(old.get("k").await.unwrap_err(), wrong_token("app"));
    assert_eq!(old.with_token(second).get("k").await.unwrap_err(), wrong_token("app"));
    old.with_token(third).get("k").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_and_recovery_work_while_a_member_is_down_and_its_level_is_unknown() {
    let cluster = OverTcp::new(3);
    let nodes = cluster.start().await;
    let lost = token("admin");
    eventually(|| nodes[0].access_on(&lost)).await;
    shut_down(nodes).await;
    let stopped = recover_admin(&cluster.directory(1), &token("admin"), Duration::from_millis(1)).await;
    assert!(stopped.unwrap_err().to_string().contains("no node picked up the request"));

    // After the restart, neither node knows the version of node 3. The files exist only if the nodes ran for long enough.
    (1..=2).for_each(|id| drop(std::fs::remove_file(cluster.directory(id).join("MEMBER_LEVELS"))));
    let start = async |id| ready(builder(cluster.founder(id))).await;
    let (first, second) = tokio::join!(start(1), start(2));
    first.access_rotate(&token("admin"), None, HOUR).await.unwrap();

    let client = Client::with_options(&cluster.addresses[..2], ClientOptions::default().timeout(WITHIN)).unwrap();
    // One of the two nodes is a follower.
    for (id, recovered) in [(1, token("admin")), (2, token("rescuer"))] {
        recover_admin(&cluster.directory(id), &recovered, WITHIN).await.unwrap();
        client.with_token(recovered).access_list().await.unwrap();
    }
    assert_eq!(client.with_token(lost).access_list().await.unwrap_err(), wrong_token("admin"));
    shut_down([first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_level_of_a_member_that_is_down_is_stored_and_passed_on() {
    let cluster = OverTcp::new(3);
    let nodes = cluster.start().await;
    let file = |id| cluster.directory(id).join("MEMBER_LEVELS");
    until("node 1 has stored the level", || std::fs::read_to_string(file(1)).is_ok_and(|it| it.contains("\n3 "))).await;
    shut_down(nodes).await;
    // Node 2 has to learn the level from node 1.
    drop(std::fs::remove_file(file(2)));

    let start = async |id| ready(builder(cluster.founder(id))).await;
    let (first, second) = tokio::join!(start(1), start(2));
    until("node 2 has heard the level", || std::fs::read_to_string(file(2)).is_ok_and(|it| it.contains("\n3 "))).await;
    shut_down([first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_monitor_each_allow_one_request_and_nothing_else() {
    let node = alone_in_memory().await;
    node.access_on(&token("admin")).await.unwrap();
    let address = node.listen_address().unwrap();
    for (user, rights) in [("backup", AccessRights::none().backup()), ("monitor", AccessRights::none().monitor())] {
        let client = client_of(&node).with_token(node.access_grant(user, rights.clone()).await.unwrap().unwrap());
        let allowed = async || {
            let (saved, inspected, others) =
                tokio::join!(client.download_snapshot(true), client.inspect(address, true), async {
                    tokio::join!(
                        client.get("k"),
                        client.put("k", "v"),
                        client.access_list(),
                        client.operate(Operation::MakeSnapshot)
                    )
                });
            assert!(
                others.0.is_err() && others.1.is_err() && others.2.is_err() && others.3.is_err(),
                "{user}: {others:?}"
            );
            [saved.err(), inspected.err()].map(|error| match error {
                None => true,
                Some(ClientError::Rejected { why: Reason::Access(_) }) => false,
                Some(other) => panic!("{user}: {other}"),
            })
        };
        assert_eq!(allowed().await, [rights.backup, rights.monitor]);
        node.access_revoke(user, rights.clone()).await.unwrap();
        assert_eq!(allowed().await, [false, false]);
    }
    node.shutdown().await.unwrap();
}
