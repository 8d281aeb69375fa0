//! Snapshot files of etcd are written, read, and imported into a cluster.

mod downloads;
mod files;
mod loading;

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use d_engine::Node;
use d_engine::testing::Cluster;
use d_engine_etcd::proto::mvccpb::KeyValue;
use d_engine_etcd::snapshot_file::{ReadError, Reader, Writer};

/// Saved by etcd 3.5.1 after these commands of etcdctl:
///
/// ```text
/// put colour red; put old 1; del old; compact 4; put colour blue; put back 1; del back; put back 2
/// lease grant 600; put --lease=ID session here; put long (5,000 times x); put gone 1; del gone
/// ```
const SAVED_BY_ETCD: &[u8] = include_bytes!("etcd-3.5.db");

async fn start() -> (Cluster, Node) {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.wait_for_leader().await.unwrap();
    (cluster, node)
}

/// A key that was created at `revision`.
fn key(key: impl Into<Bytes>, value: impl Into<Bytes>, revision: i64, lease: i64) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease,
    }
}

fn write(keys: &[KeyValue], leases: &[(i64, i64)], revision: i64) -> Vec<u8> {
    let mut writer = Writer::new(tempfile::tempfile().unwrap()).unwrap();
    keys.iter().for_each(|key| writer.key(key).unwrap());
    leases.iter().for_each(|(id, ttl_seconds)| writer.lease(*id, *ttl_seconds));
    let mut bytes = Vec::new();
    writer.finish(revision).unwrap().read_to_end(&mut bytes).unwrap();
    bytes
}

fn open(bytes: &[u8]) -> Result<Reader, ReadError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    Reader::open(file)
}
