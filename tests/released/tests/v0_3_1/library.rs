//! Short programs that use the committed log, checks, repair, the quota, token rotation and the revision jump.

use std::path::Path;
use std::time::Duration;

use d_engine::access::{AccessError, AccessToken};
use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::cluster::CheckVerdict;
use d_engine::command::{KvCommand, KvRequest};
use d_engine::key_value::Reason;
use d_engine::recovery::{Restore, Revisions, restore};
use d_engine::storage::EntryKind;
use d_engine::{Client, ClientError, ClientOptions, Node, NodeConfig};

use crate::data::{assert_has_export, config, unpack};
use crate::support::WITHIN;

async fn start(config: NodeConfig) -> Node {
    let node = Node::builder(config).start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn the_committed_log_contains_each_write() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    let mut stream = node.committed(0).unwrap();
    let written = node.while_leader(|_term| node.put("k", "v")).await.unwrap().unwrap();
    let entry = loop {
        let entries = stream.next(1 << 20).await.unwrap().unwrap();
        if let Some(entry) = entries.into_iter().find(|entry| entry.index == written.index) {
            break entry;
        }
    };
    stream.release(entry.index);
    assert_eq!(entry.kind, EntryKind::Command);
    assert!(matches!(KvRequest::decode_bytes(entry.data).unwrap().command, KvCommand::Put { key, .. } if key == "k"));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_repairs_its_state_and_passes_a_check() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    node.put("k", "v").await.unwrap();
    node.shutdown().await.unwrap();
    std::fs::write(dir.path().join("ENGINE"), "fil\0\n").unwrap();

    let node = start(config(dir.path()).automatic_repair(true)).await;
    assert_eq!(node.get("k").await.unwrap().value.unwrap(), "v");
    assert!(dir.path().join("REPAIRS").exists() && !node.needs_repair());
    assert_eq!(node.verify().await.unwrap().verdict, CheckVerdict::Equal);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_above_the_quota_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.limits.max_data_bytes = Some(1 << 20);
    let node = start(config).await;
    let mut written = 0;
    let error = loop {
        match node.put(format!("k{written}"), vec![0; 100_000]).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 100, "the quota is not enforced");
    };
    assert!(matches!(error, ClientError::Rejected { why: Reason::QuotaExceeded { .. } }), "{error}");
    node.delete("k0").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotated_token_works_only_during_the_overlap() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path()).listen("127.0.0.1:0")).await;
    let options = ClientOptions::default().timeout(WITHIN).without_session();
    let client = Client::with_options(node.listen_address(), options).unwrap();
    let [first, second, third] = [(); 3].map(|()| AccessToken::generate("admin").unwrap());
    let get = async |token: &AccessToken| client.with_token(token.clone()).get("k").await;
    node.access_on(&first).await.unwrap();

    node.access_rotate(&second, None, Duration::from_secs(600)).await.unwrap();
    get(&first).await.unwrap();
    node.access_rotate(&third, None, Duration::ZERO).await.unwrap();
    get(&third).await.unwrap();
    let refused = get(&second).await;
    assert!(matches!(refused, Err(ClientError::Rejected { why: Reason::Access(AccessError::WrongToken { .. }) })));
    node.shutdown().await.unwrap();
}

/// Lower than every revision after a jump, which is derived from the time.
const BEFORE_JUMP: u64 = 1_000_000_000_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_moves_the_revision_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let (node, archive) = (start(config(&dir.path().join("old"))).await, dir.path().join("archive"));
    node.put("k", "v").await.unwrap();
    save(node.fetch_snapshot(false).await.unwrap(), &archive, SaveOptions::default(), |_, _| {}).await.unwrap();
    node.shutdown().await.unwrap();

    let request = || Restore::new(1, [(1, "127.0.0.1:1")]);
    for (name, request, expected) in
        [("kept", request(), 2..3), ("jumped", request().revisions(Revisions::Jump), BEFORE_JUMP..u64::MAX)]
    {
        let open = |dir: &Path| Node::builder(config(dir)).into_stores();
        restore(Archive::open(&archive).unwrap(), dir.path().join(name), request, open).await.unwrap();
        let node = start(config(&dir.path().join(name))).await;
        let revision = node.put("k", "w").await.unwrap().revision;
        assert!(expected.contains(&revision), "{name}: {revision}");
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_the_release_restored_keeps_its_keys_and_its_jump() {
    let dir = unpack("backup");
    for _ in 0..2 {
        let node = start(config(&dir.path().join("restored"))).await;
        assert_has_export(&node, &dir.path().join("restored.jsonl")).await;
        assert_eq!(node.get("after").await.unwrap().revision, RESTORED_REVISION);
        node.shutdown().await.unwrap();
    }
}

/// The revision that the released binary reports for that directory.
const RESTORED_REVISION: u64 = 1_798_369_272_922_928;
