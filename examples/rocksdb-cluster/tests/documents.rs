//! What the laws cannot know: the index, retries, the sharing of files, and adoption.
#![allow(clippy::unwrap_used, reason = "a test")]

use d_engine::state_machine::{Bytes, Entry, EntryKind, Error, OnDiskHandle, StateMachine};
use d_engine::{ClientError, Node, NodeConfig};
use documents::Store;
use documents::command::Header;

fn header(client: &str, sequence: u64, id: &str) -> Header {
    Header { client: client.into(), sequence, id: id.into() }
}

async fn apply(documents: &dyn StateMachine, commands: &[Bytes]) -> Vec<Bytes> {
    let numbered = (documents.last_applied().index + 1..).zip(commands);
    let chunk = numbered.map(|(index, command)| Entry::new(index, 1, EntryKind::Command, command)).collect();
    documents.apply(chunk).await.unwrap().into_iter().map(|result| result.response).collect()
}

#[tokio::test]
async fn the_index_follows_the_documents() {
    let dir = tempfile::tempdir().unwrap();
    let documents = documents::open::<2>(dir.path()).unwrap();
    apply(&documents, &["a", "ab", "b", "c"].map(|id| header(id, 1, id).put(r#"{"tags": ["red"]}"#))).await;
    let changes = [
        header("b", 2, "b").put(r#"{"tags": ["redder"]}"#),
        header("c", 2, "c").delete(),
        header("d", 1, "d").delete(),
    ];
    assert_eq!(apply(&documents, &changes).await, ["replaced", "deleted", "absent"]);
    for (query, expected) in [
        (r#"{"find": {"tag": "red", "after": "", "limit": 9}}"#, r#"["a","ab"]"#),
        (r#"{"find": {"tag": "red", "after": "", "limit": 1}}"#, r#"["a"]"#),
        (r#"{"find": {"tag": "red", "after": "a", "limit": 9}}"#, r#"["ab"]"#),
        (r#"{"find": {"tag": "redder", "after": "", "limit": 9}}"#, r#"["b"]"#),
        (r#"{"get": "b"}"#, r#"{"tags": ["redder"]}"#),
        (r#"{"get": "c"}"#, ""),
        (r#""count""#, "3"),
    ] {
        assert_eq!(documents.read_at(query.into()).unwrap().0, expected, "{query}");
    }
}

#[tokio::test]
async fn a_retry_does_not_undo_a_later_write() {
    let dir = tempfile::tempdir().unwrap();
    let documents = documents::open::<2>(dir.path()).unwrap();
    let put = || header("one", 1, "a").put("{}");
    let responses = apply(&documents, &[put(), header("other", 1, "a").delete(), put()]).await;
    assert_eq!(responses, ["created", "deleted", "created"]);
    let responses = apply(&documents, &[put(), header("one", 2, "a").delete(), put()]).await;
    assert_eq!(responses, ["created", "absent", "superseded"]);
    assert_eq!(documents.view_local().unwrap().get("a").unwrap(), None);
}

#[tokio::test]
async fn version_1_stops_at_a_renaming_and_version_2_continues_there() {
    let dir = tempfile::tempdir().unwrap();
    let old = documents::open::<1>(dir.path()).unwrap();
    apply(&old, &["a", "b"].map(|id| header(id, 1, id).put(&format!(r#"{{"tags": ["was {id}"]}}"#)))).await;
    let rename = header("a", 2, "a").rename("b");
    for unknown in [rename.clone(), r#"{"client": "a", "sequence": 2, "id": "a", "of_version_3": 1}"#.into()] {
        assert!(old.describe_command(&unknown).is_err());
        let applied = old.apply(vec![Entry::new(3, 1, EntryKind::Command, unknown)]).await;
        assert!(matches!(applied, Err(Error::Unsupported { .. })), "{applied:?}");
        assert_eq!(old.last_applied().index, 2);
    }
    old.flush().unwrap();
    drop(old);

    let new = documents::open::<2>(dir.path()).unwrap();
    assert_eq!(new.describe_command(&rename).unwrap().version, 2);
    let commands = [rename.clone(), rename, header("a", 3, "a").rename("c"), header("a", 4, "b").rename("b")];
    assert_eq!(apply(&new, &commands).await, ["renamed", "renamed", "absent", "renamed"]);
    let view = new.view_local().unwrap();
    assert_eq!((view.count(), view.get("a").unwrap()), (1, None));
    assert_eq!(view.find("was a", "", 9).unwrap(), ["b"]);
    assert_eq!(view.find("was b", "", 9).unwrap(), [""; 0]);
}

#[test]
fn malformed_documents_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let documents = documents::open::<2>(dir.path()).unwrap();
    for document in ["", "[]", "{", r#"{"tags": 1}"#, r#"{"tags": [""]}"#, r#"{"tags": ["a\u0000b"]}"#] {
        assert!(documents.describe_command(&header("one", 1, "a").put(document)).is_err(), "{document}");
    }
}

fn with_tags(sequence: u64, count: usize) -> Bytes {
    let tags = Vec::from_iter((0..count).map(|tag| tag.to_string()));
    header("one", sequence, "a").put(&serde_json::json!({ "tags": tags }).to_string())
}

#[tokio::test]
async fn a_proposal_with_too_many_tags_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(NodeConfig::for_dir(dir.path())).open_state_machine(documents::open::<2>);
    let node = node.start().await.unwrap();
    node.wait_ready(std::time::Duration::from_secs(60)).await.unwrap();
    for count in [257, 100_000] {
        let error = node.propose(with_tags(1, count)).await.unwrap_err();
        assert!(matches!(error, ClientError::Rejected { .. }), "{error}");
        assert!(error.to_string().contains(&format!("{count} tags, but the maximum is 256")), "{error}");
    }
    assert_eq!(node.propose(with_tags(1, 256)).await.unwrap().response, "created");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_committed_document_with_too_many_tags_is_applied_and_can_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let documents = documents::open::<2>(dir.path()).unwrap();
    let found = || documents.view_local().unwrap().find("256", "", 9).unwrap();
    assert_eq!(apply(&documents, &[with_tags(1, 257)]).await, ["created"]);
    assert_eq!(found(), ["a"]);
    assert_eq!(apply(&documents, &[header("one", 2, "a").delete()]).await, ["deleted"]);
    assert_eq!(found(), [""; 0]);
}

#[cfg(unix)]
#[tokio::test]
async fn a_snapshot_shares_its_tables_with_both_databases() {
    use std::os::unix::fs::MetadataExt as _;

    let dir = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| documents::open::<2>(&dir.path().join(name)).unwrap());
    apply(&source, &[header("one", 1, "a").put("{}")]).await;
    let mut metadata = d_engine::state_machine::SnapshotMetadata::default();
    metadata.checksum = source.generate_snapshot_data(dir.path().into(), source.last_applied()).await.unwrap();
    assert!(target.apply_snapshot_from_file(&metadata, dir.path().into()).await.is_err(), "the entry differs");
    metadata.last_included = source.last_applied();
    let earlier = target.view_local().unwrap();
    target.apply_snapshot_from_file(&metadata, dir.path().into()).await.unwrap();

    let files = dir.path().join("db").read_dir().unwrap().map(|file| file.unwrap().path());
    let tables = files.filter(|file| file.extension() == Some("sst".as_ref()));
    assert_eq!(tables.map(|table| table.metadata().unwrap().nlink()).min(), Some(3));
    let old_database = dir.path().join("target/d-engine.gen-1");
    assert!(old_database.exists() && earlier.get("a").unwrap().is_none(), "a view keeps its database");
    drop(earlier);
    assert!(!old_database.exists());
}

#[tokio::test]
async fn reclaiming_drops_the_deleted_documents_from_the_tables() {
    let dir = tempfile::tempdir().unwrap();
    let documents = documents::open::<2>(dir.path()).unwrap();
    let table_bytes = || {
        let files = dir.path().join("d-engine.gen-1").read_dir().unwrap().map(|file| file.unwrap().path());
        let tables = files.filter(|file| file.extension() == Some("sst".as_ref()));
        tables.filter_map(|table| table.metadata().ok()).map(|table| table.len()).sum::<u64>()
    };
    let mut random = fastrand::Rng::with_seed(1);
    let text: String = std::iter::repeat_with(|| random.alphanumeric()).take(16 << 10).collect();
    let ids = Vec::from_iter((0..64).map(|id| id.to_string()));
    let document = format!(r#"{{"tags": ["red"], "text": "{text}"}}"#);
    apply(&documents, &Vec::from_iter(ids.iter().map(|id| header(id, 1, id).put(&document)))).await;
    documents.flush().unwrap();
    let full = table_bytes();
    apply(&documents, &Vec::from_iter(ids.iter().step_by(2).map(|id| header(id, 2, id).delete()))).await;

    documents.reclaim_space(&|| true).unwrap();
    assert!(table_bytes() >= full, "it was cancelled");
    documents.reclaim_space(&|| false).unwrap();
    assert!(table_bytes() < full / 10 * 6, "{} of {full} bytes", table_bytes());
    assert_eq!(documents.view_local().unwrap().find("red", "", 100).unwrap().len(), 32);
}

#[tokio::test]
async fn a_long_scan_reads_every_pair_once() {
    let dir = tempfile::tempdir().unwrap();
    let documents = documents::open::<2>(dir.path()).unwrap();
    let document = format!(r#"{{"text": "{}"}}"#, "x".repeat(600 << 10));
    apply(&documents, &["a", "ab", "b", "c", "d"].map(|id| header(id, 1, id).put(&document))).await;
    let mut large = 0;
    let mut count = |bytes: usize| {
        large += usize::from(bytes > document.len());
        Ok(())
    };
    documents.begin_digest().unwrap().unwrap().digest(&mut count).unwrap();
    assert_eq!(large, 5);
}

#[tokio::test]
async fn the_command_line_adopts_an_existing_database() {
    let dir = tempfile::tempdir().unwrap();
    let adopt = || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_rocksdb-cluster"));
        command.args(["adopt", "--advertise", "127.0.0.1:9081", "--data"]).arg(dir.path()).output().unwrap()
    };
    let documents = documents::open::<2>(&dir.path().join("state")).unwrap();
    apply(&documents, &["a", "b"].map(|id| header(id, 1, id).put("{}"))).await;
    documents.flush().unwrap();
    assert!(!adopt().status.success(), "the database is in use");
    drop(documents);
    let adopted = adopt();
    assert!(adopted.status.success(), "{adopted:?}");
    assert!(String::from_utf8_lossy(&adopted.stderr).contains("no other copy"));
    let documents = OnDiskHandle::<Store>::new();
    let node = Node::builder(NodeConfig::new(1, dir.path())).open_state_machine(documents.opener());
    let node = node.start().await.unwrap();
    node.wait_ready(std::time::Duration::from_secs(60)).await.unwrap();
    assert_eq!((node.status().purged, documents.read_local(|view| Ok(view.count())).unwrap()), (2, 2));
}
