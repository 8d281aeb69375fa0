//! How each node stores its log and data. This is the only file that names a backend.

use d_engine::file::Files;
use d_engine::sled::Sled;
use d_engine::{Node, NodeConfig, StartupError};
use d_engine_redb::Redb;
use d_engine_rocksdb::RocksDb;

/// A backend, and the kind of snapshot that the node keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Storage {
    Files,
    RocksDb,
    RocksDbLocal,
    RedbLocal,
    Sled,
}

pub(crate) const ALL: [Storage; 5] =
    [Storage::Files, Storage::RocksDb, Storage::RocksDbLocal, Storage::RedbLocal, Storage::Sled];

impl Storage {
    pub(crate) async fn start(self, mut config: NodeConfig) -> Result<Node, StartupError> {
        // With local snapshots, a node keeps no second copy of its data, and writes a portable snapshot only when a peer needs one.
        config.snapshot.checkpoints = matches!(self, Self::RocksDbLocal | Self::RedbLocal);
        let builder = Node::builder(config);
        let builder = match self {
            Self::Files => builder.backend::<Files>(),
            Self::RocksDb | Self::RocksDbLocal => builder.backend::<RocksDb>(),
            Self::RedbLocal => builder.backend::<Redb>(),
            Self::Sled => builder.backend::<Sled>(),
        };
        builder.start().await
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::RocksDb => "RocksDB",
            Self::RocksDbLocal => "RocksDB with local snapshots",
            Self::RedbLocal => "redb with local snapshots",
            Self::Sled => "sled",
        }
    }
}
