//! Archives, new clusters made from them, and from the directory of a node that survived.
#![allow(clippy::unwrap_used, reason = "a test")]

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::{RebuildError, Restore, SnapshotContent, StartupError, Survivor, file_stores, restore};

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_becomes_a_new_cluster_and_its_directory_another_one() {
    let dir = tempfile::tempdir().unwrap();
    let node = d_engine::start(dir.path().join("source")).await.unwrap();
    node.put("k", "v").await.unwrap();
    let digest = node.digest().await.unwrap().digest;
    let source = node.fetch_snapshot(false).await.unwrap();
    let path = dir.path().join("archive");
    let saved = save(source, &path, SaveOptions::default().replacing(), |_, _| {}).await.unwrap();
    assert_eq!((saved.path(), saved.head().node), (path.as_path(), 1));
    let old = node.status().cluster;
    node.shutdown().await.unwrap();

    let mut archive = Archive::open(&path).unwrap();
    assert_eq!(archive.checksum(), saved.checksum());
    assert_eq!(SnapshotContent::read(archive.snapshot().unwrap()).unwrap().keys, 1);
    let data = dir.path().join("restored");
    let alone = || Restore::new(1, [(1, "127.0.0.1:9081")]).cluster_name("second");
    let made = restore(archive, &data, alone(), file_stores).await.unwrap();
    assert_ne!(made.cluster, old);
    let again = restore(Archive::open(&path).unwrap(), &data, alone(), file_stores).await;
    assert!(matches!(again, Err(RebuildError::NotEmpty { .. })));
    let node = d_engine::start(&data).await.unwrap();
    assert_eq!((node.status().cluster, node.digest().await.unwrap().digest), (made.cluster, digest));
    node.shutdown().await.unwrap();
    drop(node);

    let survivor = Survivor::open(&data, file_stores).await.unwrap();
    assert_eq!((survivor.node(), survivor.membership().cluster), (1, made.cluster));
    let recovered = survivor.force_new_cluster().await.unwrap();
    assert!(matches!(d_engine::start(&recovered.old).await, Err(StartupError::Replaced { .. })));
    let node = d_engine::start(&data).await.unwrap();
    assert_eq!(node.status().cluster, recovered.cluster);
    assert_eq!(node.get("k").await.unwrap().value.unwrap(), "v");
    node.shutdown().await.unwrap();
}
