//! Downloads from a running etcd. The etcd port of a node stands in for it.

use std::cell::Cell;
use std::time::Duration;

use d_engine::Node;
use d_engine::key_value::{Delete, Put, Txn};
use d_engine_etcd::import::{ImportError, Source, download};
use d_engine_etcd::proto::etcdserverpb::auth_client::AuthClient;
use d_engine_etcd::proto::etcdserverpb::kv_client::KvClient;
use d_engine_etcd::proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest,
};
use d_engine_etcd::snapshot_file::Reader;
use d_engine_etcd::{EtcdServer, serve};
use tokio::runtime::Handle;
use tonic::transport::Channel;

use super::start;

/// Serves 100 keys, which take three pages, at etcd's revision 2. They have lease 1; lease 2 has no keys.
async fn filled(node: &Node) -> EtcdServer {
    for id in [1, 2] {
        node.lease_grant_as(id, Duration::from_secs(600)).await.unwrap();
    }
    let puts = (0..100).map(|number| Put::new(format!("{number:02}"), "v").lease(1));
    node.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    serve(node, "127.0.0.1:0").await.unwrap()
}

fn source(servers: &[&EtcdServer]) -> Source {
    Source::new(servers.iter().map(|server| server.address().to_string()))
}

fn channel(server: &EtcdServer) -> Channel {
    Channel::from_shared(format!("http://{}", server.address())).unwrap().connect_lazy()
}

/// Downloads everything, and runs `disturbance` after the first page.
async fn disturbed(source: Source, disturbance: impl Future<Output = ()>) -> Result<Reader, ImportError> {
    let disturbance = Cell::new(Some(disturbance));
    let progress = |_, _| {
        if let Some(disturbance) = disturbance.take() {
            tokio::task::block_in_place(|| Handle::current().block_on(disturbance));
        }
    };
    download(&source, "".into(), progress).await
}

#[tokio::test(flavor = "multi_thread")]
async fn all_pages_are_of_one_revision_also_when_a_member_fails() {
    let (_cluster, node) = start().await;
    let (first, second) = (filled(&node).await, serve(&node, "127.0.0.1:0").await.unwrap());
    let read = disturbed(source(&[&first, &second]), async {
        node.delete_range(Delete::prefix("9")).await.unwrap();
        node.put("later", "").await.unwrap();
        drop(first);
    });
    let snapshot = read.await.unwrap();
    assert_eq!((snapshot.revision(), snapshot.keys().len()), (2, 100));
    assert_eq!(*snapshot.leases(), [(1, 600), (2, 600)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_ends_meanwhile_has_no_time_to_live() {
    let (_cluster, node) = start().await;
    let server = filled(&node).await;
    let read = disturbed(source(&[&server]), async { assert_eq!(node.lease_revoke(1).await.unwrap().keys, 100) });
    assert_eq!(read.await.unwrap().leases()[&1], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_meanwhile_is_named() {
    let (_cluster, node) = start().await;
    let server = filled(&node).await;
    let read = disturbed(source(&[&server]), async {
        node.put("later", "").await.unwrap();
        KvClient::new(channel(&server)).compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
    });
    assert!(matches!(read.await, Err(ImportError::Compacted(2))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_logs_in_and_reads_a_prefix() {
    let (_cluster, node) = start().await;
    let server = filled(&node).await;
    let mut auth = AuthClient::new(channel(&server));
    auth.user_add(AuthUserAddRequest { name: "root".into(), password: "pw".into(), ..Default::default() })
        .await
        .unwrap();
    auth.user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let mut source = source(&[&server]);
    assert!(matches!(download(&source, "4".into(), |_, _| ()).await, Err(ImportError::Refused(_))));
    source.user = Some(("root".into(), "pw".into()));
    let snapshot = download(&source, "4".into(), |_, _| ()).await.unwrap();
    assert_eq!((snapshot.keys().len(), snapshot.leases().len()), (10, 1));
    assert!(snapshot.is_protected());
}
