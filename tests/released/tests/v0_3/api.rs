//! Every public item. Written by `api.py` at the release.
#![allow(dead_code, deprecated, unused, clippy::all, clippy::pedantic, reason = "generated; it only has to compile")]
use d_engine::{ApplyResult as _, Assembled as _, BootClock as _, Client as _, ClientError as _, ClientOptions as _, Clock as _, ClusterSection as _, Compression as _, ConfigErrors as _, ConfigProblem as _, Counted as _, Decided as _, Delete as _, Deleted as _, Digest as _, Entry as _, EntryKind as _, Error as _, Explained as _, Got as _, Granted as _, HardState as _, KeptAlive as _, KeyValue as _, KvAnswer as _, KvChange as _, KvCommand as _, KvLease as _, KvOp as _, KvOpResult as _, KvOutcome as _, KvQuery as _, KvRecord as _, KvStateMachine as _, KvStore as _, LeaderHint as _, Leadership as _, Leased as _, LeasesListed as _, LimitsSection as _, Listed as _, LocalRouter as _, LogId as _, MemberStatus as _, Membership as _, MembershipError as _, NewCluster as _, Node as _, NodeBuilder as _, NodeConfig as _, NodeId as _, NodeSection as _, NodeStatus as _, NodeStores as _, Operated as _, Operation as _, Origin as _, Place as _, Put as _, RaftSection as _, Range as _, ReadMode as _, Reason as _, RebuildError as _, Recovered as _, Relation as _, Removed as _, Replaced as _, Reply as _, Restore as _, Result as _, Revoked as _, Session as _, SharedStateMachine as _, SnapshotChecksum as _, SnapshotContent as _, SnapshotHead as _, SnapshotMetadata as _, SnapshotSection as _, SnapshotSource as _, SnapshotView as _, StartError as _, StartupError as _, StateMachine as _, StorageEngine as _, StorageSection as _, Survivor as _, Swapped as _, TransferProgress as _, Txn as _, Watch as _, WatchSink as _, Watched as _, Watcher as _, Written as _, archive as _, archive::Archive as _, archive::ArchiveHead as _, archive::SaveOptions as _, archive::save as _, command as _, file as _, file_stores as _, open as _, restore as _, start as _, storage as _, storage::Direction as _, storage::KeyRange as _, storage::KvStore as _, storage::KvView as _, storage::LogStore as _, storage::LogSummary as _, storage::MetaStore as _, storage::StorageEngine as _, storage::WriteBatch as _, storage::WriteOp as _};
fn f1(of: d_engine::archive::SaveOptions) -> (bool, ) { (of.replace, ) }
fn f2(a0: d_engine::archive::SaveOptions) -> d_engine::archive::SaveOptions { <d_engine::archive::SaveOptions>::replacing(a0) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Send + Sync + std::fmt::Debug>() {} is::<d_engine::archive::SaveOptions>() };
async fn f4(a0: Box<dyn d_engine_net::SnapshotSource>, a1: impl Into<std::path::PathBuf>, a2: d_engine::archive::SaveOptions, a3: impl FnMut(u64, u64)) -> d_engine_core::Result<d_engine::archive::Archive> { d_engine::archive::save(a0, a1, a2, a3).await }
fn f5(of: d_engine::archive::ArchiveHead) -> (u64, u64, d_engine_core::SnapshotChecksum, d_engine_core::SnapshotMetadata, ) { (of.saved_ms, of.node, of.digest, of.metadata, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::archive::ArchiveHead>() };
fn f7(a0: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine::archive::Archive> { <d_engine::archive::Archive>::open(a0) }
fn f8<'s>(a0: &'s d_engine::archive::Archive) -> &'s std::path::Path { <d_engine::archive::Archive>::path(a0) }
fn f9<'s>(a0: &'s d_engine::archive::Archive) -> &'s d_engine::archive::ArchiveHead { <d_engine::archive::Archive>::head(a0) }
fn f10(a0: & d_engine::archive::Archive) -> d_engine_core::SnapshotChecksum { <d_engine::archive::Archive>::checksum(a0) }
fn f11(a0: & mut d_engine::archive::Archive) -> d_engine_core::Result<impl std::io::Read> { <d_engine::archive::Archive>::snapshot(a0) }
const _: fn() = || { fn is<T: Send + Sync + std::fmt::Debug>() {} is::<d_engine::archive::Archive>() };
async fn f13(a0: d_engine::Assembled) -> Result<d_engine::Node, d_engine::StartupError> { <d_engine::Assembled>::start(a0).await }
const _: fn() = || { fn is<T: Send + Sync>() {} is::<d_engine::Assembled>() };
fn f15(a0: d_engine::NodeConfig, a1: tokio::sync::watch::Receiver<()>) -> d_engine::NodeBuilder { <d_engine::NodeBuilder>::new(a0, a1) }
fn f16(a0: d_engine::NodeBuilder, a1: std::sync::Arc<impl d_engine_core::StorageEngine>) -> d_engine::NodeBuilder { <d_engine::NodeBuilder>::storage_engine(a0, a1) }
fn f17(a0: d_engine::NodeBuilder, a1: std::sync::Arc<dyn d_engine_core::LogStore>, a2: std::sync::Arc<dyn d_engine_core::MetaStore>) -> d_engine::NodeBuilder { <d_engine::NodeBuilder>::storage_parts(a0, a1, a2) }
fn f18(a0: d_engine::NodeBuilder, a1: impl d_engine::SharedStateMachine) -> d_engine::NodeBuilder { <d_engine::NodeBuilder>::state_machine(a0, a1) }
fn f19(a0: d_engine::NodeBuilder, a1: & d_engine::LocalRouter) -> d_engine::NodeBuilder { <d_engine::NodeBuilder>::in_process(a0, a1) }
fn f20(a0: d_engine::NodeBuilder, a1: std::sync::Arc<dyn d_engine::Clock>) -> d_engine::NodeBuilder { <d_engine::NodeBuilder>::clock(a0, a1) }
fn f21(a0: d_engine::NodeBuilder) -> Result<d_engine::Assembled, d_engine::StartupError> { <d_engine::NodeBuilder>::build(a0) }
async fn f22(a0: d_engine::NodeBuilder) -> Result<d_engine::Node, d_engine::StartupError> { <d_engine::NodeBuilder>::start(a0).await }
const _: fn() = || { fn is<T: Send + Sync>() {} is::<d_engine::NodeBuilder>() };
const _: fn() = || { fn is<T: Clone + Copy + Default + Send + Sync + d_engine::Clock + std::fmt::Debug>() {} is::<d_engine::BootClock>() };
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine::Clock for Mine { fn now(self: & Self) -> std::time::Duration { loop {} } } };
fn f26(of: d_engine::ClusterSection) -> (Vec<(d_engine_raft::NodeId, String, )>, Option<String>, bool, ) { (of.peers, of.join, of.allow_unsafe_voters, ) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::ClusterSection>() };
fn f28(of: d_engine::Compression) { match of { d_engine::Compression::None | d_engine::Compression::Lz4 => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + From<d_engine::Compression> + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug + std::fmt::Display + std::str::FromStr>() {} is::<d_engine::Compression>() };
fn f30<'s>(a0: &'s d_engine::ConfigErrors) -> &'s [d_engine::ConfigProblem] { <d_engine::ConfigErrors>::problems(a0) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine::ConfigErrors> + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine::ConfigErrors>() };
fn f32(of: d_engine::ConfigProblem) -> (String, String, Option<d_engine::Place>, ) { (of.key, of.why, of.place, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine::ConfigProblem>() };
fn f34(of: d_engine::Explained) -> (&'static str, &'static str, String, d_engine::Origin, ) { (of.key, of.about, of.value, of.origin, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::Explained>() };
fn f36(of: d_engine::LimitsSection) -> (usize, usize, usize, usize, u64, ) { (of.max_value_bytes, of.max_inflight_proposals, of.max_inflight_bytes, of.max_waiting_messages, of.request_timeout_ms, ) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::LimitsSection>() };
fn f38(of: d_engine::NodeConfig) -> (d_engine::NodeSection, d_engine::ClusterSection, d_engine::RaftSection, d_engine::LimitsSection, d_engine::StorageSection, d_engine::SnapshotSection, ) { (of.node, of.cluster, of.raft, of.limits, of.storage, of.snapshot, ) }
fn f39(a0: Option<& std::path::Path>, a1: impl IntoIterator<Item = (String, String, )>, a2: impl IntoIterator<Item = (String, String, )>) -> Result<d_engine::NodeConfig, d_engine::ConfigErrors> { <d_engine::NodeConfig>::load(a0, a1, a2) }
fn f40(a0: & str, a1: & str) -> Result<d_engine::NodeConfig, d_engine::ConfigErrors> { <d_engine::NodeConfig>::from_toml(a0, a1) }
fn f41(a0: Option<& std::path::Path>, a1: impl IntoIterator<Item = (String, String, )>, a2: impl IntoIterator<Item = (String, String, )>) -> Result<(d_engine::NodeConfig, Vec<d_engine::Explained>, ), d_engine::ConfigErrors> { <d_engine::NodeConfig>::load_explained(a0, a1, a2) }
fn f42(a0: d_engine_raft::NodeId, a1: impl Into<std::path::PathBuf>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::new(a0, a1) }
fn f43(a0: impl Into<std::path::PathBuf>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::for_dir(a0) }
fn f44(a0: d_engine::NodeConfig, a1: d_engine_raft::NodeId) -> d_engine::NodeConfig { <d_engine::NodeConfig>::id(a0, a1) }
fn f45(a0: d_engine::NodeConfig, a1: impl Into<std::path::PathBuf>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::data_dir(a0, a1) }
fn f46(a0: d_engine::NodeConfig, a1: impl Into<String>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::listen(a0, a1) }
fn f47(a0: d_engine::NodeConfig, a1: impl Into<String>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::advertise(a0, a1) }
fn f48<A: Into<String>>(a0: d_engine::NodeConfig, a1: impl IntoIterator<Item = (d_engine_raft::NodeId, A, )>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::peers(a0, a1) }
fn f49(a0: d_engine::NodeConfig, a1: impl Into<String>) -> d_engine::NodeConfig { <d_engine::NodeConfig>::join(a0, a1) }
fn f50(a0: d_engine::NodeConfig, a1: bool) -> d_engine::NodeConfig { <d_engine::NodeConfig>::allow_unsafe_voters(a0, a1) }
fn f51(a0: d_engine::NodeConfig, a1: u64, a2: u64) -> d_engine::NodeConfig { <d_engine::NodeConfig>::election_timeout_ms(a0, a1, a2) }
fn f52(a0: d_engine::NodeConfig, a1: u64) -> d_engine::NodeConfig { <d_engine::NodeConfig>::heartbeat_interval_ms(a0, a1) }
fn f53(a0: d_engine::NodeConfig, a1: bool) -> d_engine::NodeConfig { <d_engine::NodeConfig>::lease_reads(a0, a1) }
fn f54(a0: d_engine::NodeConfig, a1: u64) -> d_engine::NodeConfig { <d_engine::NodeConfig>::request_timeout_ms(a0, a1) }
fn f55(a0: & d_engine::NodeConfig) -> Result<(), d_engine::ConfigErrors> { <d_engine::NodeConfig>::check(a0) }
fn f56(a0: & d_engine::NodeConfig) -> std::time::Duration { <d_engine::NodeConfig>::request_timeout(a0) }
fn f57(a0: & d_engine::NodeConfig) -> String { <d_engine::NodeConfig>::advertised(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::NodeConfig>() };
fn f59(of: d_engine::NodeSection) -> (d_engine_raft::NodeId, std::path::PathBuf, Option<String>, Option<String>, ) { (of.id, of.data_dir, of.listen, of.advertise, ) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::NodeSection>() };
fn f61(of: d_engine::Origin) { match of { d_engine::Origin::Default | d_engine::Origin::File(_) | d_engine::Origin::Environment(_) | d_engine::Origin::Override => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::Origin>() };
fn f63(of: d_engine::Place) { match of { d_engine::Place::File { path: _, line: _, column: _, width: _, text: _, .. } | d_engine::Place::Environment { variable: _, .. } | d_engine::Place::Override => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::Place>() };
fn f65(of: d_engine::RaftSection) -> (u64, u64, u64, u32, bool, usize, usize, usize, usize, ) { (of.election_timeout_min_ms, of.election_timeout_max_ms, of.heartbeat_interval_ms, of.clock_drift_ppm, of.lease_reads, of.max_inflight_messages, of.max_inflight_bytes, of.max_message_bytes, of.max_unapplied_bytes, ) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::RaftSection>() };
fn f67(of: d_engine::SnapshotSection) -> (u64, u64, u64, usize, u64, u64, d_engine::Compression, ) { (of.entries, of.bytes, of.interval_s, of.kept, of.max_entries_behind, of.transfer_bytes_per_s, of.compression, ) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::SnapshotSection>() };
fn f69(of: d_engine::StorageSection) -> (usize, usize, u64, ) { (of.tail_bytes, of.read_chunk_bytes, of.segment_bytes_max, ) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + serde::Serialize + std::fmt::Debug>() {} is::<d_engine::StorageSection>() };
fn f71(of: d_engine::StartupError) { match of { d_engine::StartupError::MissingPart { part: _, method: _, .. } | d_engine::StartupError::Config(_) | d_engine::StartupError::UnsafeVoter { what: _, members: _, .. } | d_engine::StartupError::Locked { path: _, .. } | d_engine::StartupError::Storage { doing: _, source: _, .. } | d_engine::StartupError::Directory(_) | d_engine::StartupError::HalfMade { path: _, .. } | d_engine::StartupError::Replaced { path: _, .. } | d_engine::StartupError::Listen { address: _, source: _, .. } | d_engine::StartupError::System { doing: _, source: _, .. } | d_engine::StartupError::Failed { why: _, .. } | d_engine::StartupError::StillRunning { threads: _, .. } | d_engine::StartupError::NotReady { why: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: From<d_engine::ConfigErrors> + From<d_engine::StartupError> + From<d_engine_raft::StartError> + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine::StartupError>() };
fn f73() -> d_engine::LocalRouter { <d_engine::LocalRouter>::new() }
fn f74(a0: & d_engine::LocalRouter, a1: d_engine_raft::NodeId) { <d_engine::LocalRouter>::isolate(a0, a1) }
fn f75(a0: & d_engine::LocalRouter, a1: d_engine_raft::NodeId) { <d_engine::LocalRouter>::heal(a0, a1) }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + std::fmt::Debug>() {} is::<d_engine::LocalRouter>() };
fn f77(a0: & d_engine::Node) -> d_engine_raft::NodeId { <d_engine::Node>::id(a0) }
async fn f78(a0: & d_engine::Node, a1: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine::Node>::propose(a0, a1).await }
async fn f79(a0: & d_engine::Node, a1: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine::Node>::read(a0, a1).await }
async fn f80(a0: & d_engine::Node, a1: impl Into<bytes::Bytes>, a2: d_engine_net::ReadMode) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine::Node>::read_in_mode(a0, a1, a2).await }
async fn f81(a0: & d_engine::Node, a1: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine::Node>::read_local(a0, a1).await }
async fn f82(a0: & d_engine::Node, a1: impl AsRef<[u8]>) -> d_engine_net::Result<Option<bytes::Bytes>> { <d_engine::Node>::read_key(a0, a1).await }
async fn f83(a0: & d_engine::Node, a1: impl AsRef<[u8]>, a2: d_engine_net::ReadMode) -> d_engine_net::Result<Option<bytes::Bytes>> { <d_engine::Node>::read_key_in_mode(a0, a1, a2).await }
fn f84(a0: & d_engine::Node) -> d_engine_net::NodeStatus { <d_engine::Node>::status(a0) }
fn f85(a0: & d_engine::Node) -> tokio::sync::watch::Receiver<d_engine::Leadership> { <d_engine::Node>::watch_leadership(a0) }
fn f86(a0: & d_engine::Node) -> bool { <d_engine::Node>::is_leader(a0) }
async fn f87(a0: & d_engine::Node, a1: d_engine_raft::NodeId, a2: impl Into<String>) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine::Node>::add_learner(a0, a1, a2).await }
async fn f88(a0: & d_engine::Node, a1: d_engine_raft::NodeId) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine::Node>::promote(a0, a1).await }
async fn f89(a0: & d_engine::Node, a1: d_engine_raft::NodeId) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine::Node>::remove(a0, a1).await }
async fn f90(a0: & d_engine::Node, a1: d_engine_raft::NodeId, a2: d_engine_raft::NodeId, a3: impl Into<String>) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine::Node>::replace(a0, a1, a2, a3).await }
async fn f91(a0: & d_engine::Node, a1: d_engine_raft::NodeId) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine::Node>::transfer_leadership(a0, a1).await }
async fn f92(a0: & d_engine::Node, a1: d_engine_net::Operation) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine::Node>::operate(a0, a1).await }
async fn f93(a0: & d_engine::Node) -> d_engine_net::Result<d_engine_core::LogId> { <d_engine::Node>::snapshot(a0).await }
async fn f94(a0: & d_engine::Node, a1: bool) -> d_engine_net::Result<Box<dyn d_engine_net::SnapshotSource>> { <d_engine::Node>::fetch_snapshot(a0, a1).await }
async fn f95(a0: & d_engine::Node, a1: std::time::Duration) -> d_engine_net::Result<(), d_engine::StartupError> { <d_engine::Node>::wait_ready(a0, a1).await }
async fn f96(a0: & d_engine::Node) -> d_engine_net::Result<(), d_engine::StartupError> { <d_engine::Node>::shutdown(a0).await }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug + std::ops::Deref>() {} is::<d_engine::Node>() };
fn f98(of: d_engine::Leadership) -> (u64, Option<d_engine_raft::NodeId>, ) { (of.term, of.leader, ) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::Leadership>() };
fn f100(of: d_engine::NewCluster) -> (u128, d_engine_core::LogId, ) { (of.cluster, of.at, ) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::NewCluster>() };
fn f102(a0: std::sync::Arc<impl d_engine_core::StorageEngine>, a1: impl d_engine::SharedStateMachine) -> d_engine::NodeStores { <d_engine::NodeStores>::new(a0, a1) }
const _: fn() = || { fn is<T: Send + Sync>() {} is::<d_engine::NodeStores>() };
fn f104(of: d_engine::RebuildError) { match of { d_engine::RebuildError::NotEmpty { dir: _, found: _, .. } | d_engine::RebuildError::Members { why: _, .. } | d_engine::RebuildError::TooNew { found: _, known: _, .. } | d_engine::RebuildError::NotRecoverable { dir: _, why: _, .. } | d_engine::RebuildError::NotInPlace { made: _, dir: _, source: _, .. } | d_engine::RebuildError::Startup(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: From<d_engine::StartupError> + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine::RebuildError>() };
fn f106(of: d_engine::Recovered) -> (u128, d_engine_core::LogId, u64, std::path::PathBuf, ) { (of.cluster, of.at, of.applied, of.old, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine::Recovered>() };
fn f108(a0: d_engine_raft::NodeId, a1: impl IntoIterator<Item = (d_engine_raft::NodeId, impl Into<String>, )>) -> d_engine::Restore { <d_engine::Restore>::new(a0, a1) }
fn f109(a0: d_engine::Restore, a1: impl Into<String>) -> d_engine::Restore { <d_engine::Restore>::cluster_name(a0, a1) }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine::Restore>() };
async fn f111(a0: impl AsRef<std::path::Path>, a1: impl Fn(& std::path::Path) -> Result<d_engine::NodeStores, d_engine_core::Error> + Send + Sync + 'static) -> Result<d_engine::Survivor, d_engine::RebuildError> { <d_engine::Survivor>::open(a0, a1).await }
fn f112<'s>(a0: &'s d_engine::Survivor) -> &'s std::path::Path { <d_engine::Survivor>::dir(a0) }
fn f113(a0: & d_engine::Survivor) -> d_engine_raft::NodeId { <d_engine::Survivor>::node(a0) }
fn f114<'s>(a0: &'s d_engine::Survivor) -> &'s d_engine_core::Membership { <d_engine::Survivor>::membership(a0) }
fn f115(a0: & d_engine::Survivor) -> d_engine_core::LogId { <d_engine::Survivor>::applied(a0) }
fn f116(a0: & d_engine::Survivor) -> d_engine_core::LogId { <d_engine::Survivor>::last(a0) }
async fn f117(a0: d_engine::Survivor) -> Result<Box<dyn d_engine_net::SnapshotSource>, d_engine::RebuildError> { <d_engine::Survivor>::into_snapshot(a0).await }
async fn f118(a0: d_engine::Survivor) -> Result<d_engine::Recovered, d_engine::RebuildError> { <d_engine::Survivor>::force_new_cluster(a0).await }
const _: fn() = || { fn is<T: Send + Sync + std::fmt::Debug>() {} is::<d_engine::Survivor>() };
async fn f120(a0: d_engine::archive::Archive, a1: impl Into<std::path::PathBuf>, a2: d_engine::Restore, a3: impl FnOnce(& std::path::Path) -> Result<d_engine::NodeStores, d_engine_core::Error> + Send + 'static) -> Result<d_engine::NewCluster, d_engine::RebuildError> { d_engine::restore(a0, a1, a2, a3).await }
fn f121(a0: & std::path::Path) -> Result<d_engine::NodeStores, d_engine_core::Error> { d_engine::file_stores(a0) }
async fn f122(a0: d_engine::NodeConfig, a1: tokio::sync::watch::Receiver<()>) -> Result<d_engine::NodeBuilder, d_engine::StartupError> { d_engine::open(a0, a1).await }
async fn f123(a0: impl Into<std::path::PathBuf>) -> Result<d_engine::Node, d_engine::StartupError> { d_engine::start(a0).await }
use d_engine_core::{ApplyResult as _, ClusterSettings as _, Direction as _, ENTRY_HEADER_LEN as _, Entry as _, EntryKind as _, EntryMaker as _, Error as _, HardState as _, Identity as _, KeyRange as _, KvAnswer as _, KvCommand as _, KvOutcome as _, KvQuery as _, KvRecord as _, KvReject as _, KvRequest as _, KvStore as _, KvView as _, LogId as _, LogStore as _, LogSummary as _, Member as _, MemberKind as _, Membership as _, MetaStore as _, Reader as _, Result as _, Severity as _, SnapshotChecksum as _, SnapshotMetadata as _, SnapshotView as _, StateMachine as _, StorageEngine as _, WatchSink as _, WriteBatch as _, WriteOp as _, checksum as _, command as _, command::EncodedPut as _, command::KeySpan as _, command::KvAnswer as _, command::KvChange as _, command::KvCommand as _, command::KvCompare as _, command::KvDelete as _, command::KvLease as _, command::KvOp as _, command::KvOpResult as _, command::KvOutcome as _, command::KvPut as _, command::KvQuery as _, command::KvRange as _, command::KvRecord as _, command::KvReject as _, command::KvRequest as _, command::KvTest as _, command::KvTxn as _, command::KvWatch as _, command::LeaseChoice as _, command::LeaseMark as _, command::LeaseTime as _, command::MAX_KEY_LEN as _, command::MAX_LEASES as _, command::MAX_PREV_BYTES as _, command::MAX_TTL_MS as _, command::MAX_TXN_OPS as _, command::Relation as _, command::SessionHeader as _, command::WatchEnd as _, command::WatchMessage as _, command::check_key as _, command::check_ttl as _, compact_bytes as _, compact_pair as _, slot as _, slot::SLOT_COUNT as _, slot::SLOT_FILE_LEN as _, slot::SLOT_LEN as _, slot::SLOT_PAYLOAD_MAX as _, slot::SLOT_VERSION as _, slot::Slot as _, slot::check_len as _, slot::encode as _, slot::load as _, slot::new_file as _, slot::offsets as _, snapshot as _, snapshot::BLOCK_LEN_MAX as _, snapshot::ChecksumWriter as _, snapshot::SnapshotBlock as _, snapshot::SnapshotCompression as _, snapshot::SnapshotFooter as _, snapshot::SnapshotHeader as _, snapshot::SnapshotReader as _, snapshot::SnapshotWriter as _, snapshot::Steady as _, snapshot::SyncData as _};
fn f124(of: d_engine_core::command::KvLease) -> (u64, u64, u64, u64, Vec<bytes::Bytes>, u64, ) { (of.id, of.ttl_ms, of.remaining_ms, of.renewals, of.keys, of.key_count, ) }
fn f125(a0: u64, a1: u64, a2: u64, a3: u64) -> d_engine_core::command::KvLease { <d_engine_core::command::KvLease>::new(a0, a1, a2, a3) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvLease>() };
fn f127(id: u64, began: u64) -> d_engine_core::command::LeaseMark { d_engine_core::command::LeaseMark { id, began } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_core::command::LeaseMark>() };
fn f129(mark: d_engine_core::command::LeaseMark, remaining_ms: u64) -> d_engine_core::command::LeaseTime { d_engine_core::command::LeaseTime { mark, remaining_ms } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_core::command::LeaseTime>() };
fn f131(of: d_engine_core::command::KvDelete) -> (d_engine_core::command::KeySpan, bool, ) { (of.span, of.prev, ) }
fn f132(a0: d_engine_core::command::KeySpan, a1: bool) -> d_engine_core::command::KvDelete { <d_engine_core::command::KvDelete>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvDelete>() };
fn f134(of: d_engine_core::command::KvOp) { match of { d_engine_core::command::KvOp::Put(_) | d_engine_core::command::KvOp::Delete(_) | d_engine_core::command::KvOp::Range(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvOp>() };
fn f136(of: d_engine_core::command::KvPut) -> (bytes::Bytes, Option<bytes::Bytes>, d_engine_core::command::LeaseChoice, bool, ) { (of.key, of.value, of.lease, of.prev, ) }
fn f137(a0: impl Into<bytes::Bytes>, a1: impl Into<bytes::Bytes>) -> d_engine_core::command::KvPut { <d_engine_core::command::KvPut>::new(a0, a1) }
fn f138(a0: impl Into<bytes::Bytes>) -> d_engine_core::command::KvPut { <d_engine_core::command::KvPut>::keep_value(a0) }
fn f139(a0: d_engine_core::command::KvPut, a1: d_engine_core::command::LeaseChoice) -> d_engine_core::command::KvPut { <d_engine_core::command::KvPut>::lease(a0, a1) }
fn f140(a0: d_engine_core::command::KvPut) -> d_engine_core::command::KvPut { <d_engine_core::command::KvPut>::prev(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvPut>() };
fn f142(of: d_engine_core::command::KvRange) -> (d_engine_core::command::KeySpan, Option<bytes::Bytes>, u32, bool, bool, bool, ) { (of.span, of.after, of.limit, of.reverse, of.keys_only, of.count_only, ) }
fn f143(a0: d_engine_core::command::KeySpan) -> d_engine_core::command::KvRange { <d_engine_core::command::KvRange>::new(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvRange>() };
fn f145(of: d_engine_core::command::LeaseChoice) { match of { d_engine_core::command::LeaseChoice::None | d_engine_core::command::LeaseChoice::Keep | d_engine_core::command::LeaseChoice::Attach(_) | d_engine_core::command::LeaseChoice::Ttl(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::LeaseChoice>() };
fn f147(of: d_engine_core::command::KvOpResult) { match of { d_engine_core::command::KvOpResult::Put { lease: _, prev: _, .. } | d_engine_core::command::KvOpResult::Deleted { deleted: _, prev: _, .. } | d_engine_core::command::KvOpResult::Range { records: _, more: _, .. } | d_engine_core::command::KvOpResult::Count { count: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvOpResult>() };
fn f149(of: d_engine_core::KvOutcome) { match of { d_engine_core::KvOutcome::Put { revision: _, .. } | d_engine_core::KvOutcome::Deleted { revision: _, existed: _, .. } | d_engine_core::KvOutcome::Cas { revision: _, succeeded: _, current: _, .. } | d_engine_core::KvOutcome::Rejected(_) | d_engine_core::KvOutcome::Done { revision: _, result: _, .. } | d_engine_core::KvOutcome::Txn { revision: _, succeeded: _, results: _, .. } | d_engine_core::KvOutcome::LeaseGranted { revision: _, id: _, ttl_ms: _, .. } | d_engine_core::KvOutcome::LeasesEnded { revision: _, leases: _, keys: _, .. } | d_engine_core::KvOutcome::LeasesKept { revision: _, ttls_ms: _, .. } | d_engine_core::KvOutcome::LeasesNoted { revision: _, leases: _, .. } | d_engine_core::KvOutcome::SessionOpened { revision: _, session: _, window: _, .. } | d_engine_core::KvOutcome::SessionClosed { revision: _, existed: _, .. } | d_engine_core::KvOutcome::SessionLimitSet { revision: _, limit: _, evicted: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
fn f150(a0: & d_engine_core::KvOutcome) -> bytes::Bytes { <d_engine_core::KvOutcome>::encode(a0) }
fn f151(a0: & [u8]) -> d_engine_core::Result<d_engine_core::KvOutcome> { <d_engine_core::KvOutcome>::decode(a0) }
fn f152(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::KvOutcome> { <d_engine_core::KvOutcome>::decode_bytes(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::KvOutcome>() };
fn f154(of: d_engine_core::KvAnswer) { match of { d_engine_core::KvAnswer::Get { record: _, revision: _, .. } | d_engine_core::KvAnswer::Range { records: _, more: _, revision: _, .. } | d_engine_core::KvAnswer::Digest { digest: _, keys: _, revision: _, .. } | d_engine_core::KvAnswer::Count { count: _, revision: _, .. } | d_engine_core::KvAnswer::Lease { lease: _, revision: _, .. } | d_engine_core::KvAnswer::Leases { ids: _, more: _, revision: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
fn f155(a0: & d_engine_core::KvAnswer) -> bytes::Bytes { <d_engine_core::KvAnswer>::encode(a0) }
fn f156(a0: & [u8]) -> d_engine_core::Result<d_engine_core::KvAnswer> { <d_engine_core::KvAnswer>::decode(a0) }
fn f157(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::KvAnswer> { <d_engine_core::KvAnswer>::decode_bytes(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::KvAnswer>() };
fn f159(of: d_engine_core::KvQuery) { match of { d_engine_core::KvQuery::Get { key: _, .. } | d_engine_core::KvQuery::Range(_) | d_engine_core::KvQuery::Digest | d_engine_core::KvQuery::Lease { id: _, keys: _, .. } | d_engine_core::KvQuery::Leases { after: _, limit: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
fn f160(a0: & d_engine_core::KvQuery) -> bytes::Bytes { <d_engine_core::KvQuery>::encode(a0) }
fn f161(a0: & d_engine_core::KvQuery) -> usize { <d_engine_core::KvQuery>::encoded_len(a0) }
fn f162(a0: & [u8]) -> d_engine_core::Result<d_engine_core::KvQuery> { <d_engine_core::KvQuery>::decode(a0) }
fn f163(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::KvQuery> { <d_engine_core::KvQuery>::decode_bytes(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::KvQuery>() };
fn f165(of: d_engine_core::KvRecord) -> (bytes::Bytes, bytes::Bytes, u64, u64, u64, u64, ) { (of.key, of.value, of.create_revision, of.mod_revision, of.version, of.lease, ) }
fn f166(a0: impl Into<bytes::Bytes>, a1: impl Into<bytes::Bytes>, a2: u64, a3: u64, a4: u64) -> d_engine_core::KvRecord { <d_engine_core::KvRecord>::new(a0, a1, a2, a3, a4) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::KvRecord>() };
fn f168(of: d_engine_core::KvReject) { match of { d_engine_core::KvReject::Malformed { why: _, .. } | d_engine_core::KvReject::EmptyKey | d_engine_core::KvReject::KeyTooLarge { len: _, limit: _, .. } | d_engine_core::KvReject::ValueTooLarge { len: _, limit: _, .. } | d_engine_core::KvReject::TxnTooLarge { len: _, limit: _, .. } | d_engine_core::KvReject::DuplicateKey { key: _, .. } | d_engine_core::KvReject::KeyNotFound { key: _, .. } | d_engine_core::KvReject::LeaseNotFound { id: _, .. } | d_engine_core::KvReject::LeaseExists { id: _, .. } | d_engine_core::KvReject::InvalidTtl { ttl_ms: _, limit_ms: _, .. } | d_engine_core::KvReject::TooManyLeases { len: _, limit: _, .. } | d_engine_core::KvReject::SessionExpired { session: _, .. } | d_engine_core::KvReject::OutOfWindow { sequence: _, lowest: _, highest: _, .. } | d_engine_core::KvReject::ResultTooLarge { limit: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_core::KvReject>() };
fn f170<'a>(of: d_engine_core::command::EncodedPut<'a>) -> (Option<d_engine_core::command::SessionHeader>, &'a [u8], &'a [u8], ) { (of.session, of.key, of.value, ) }
fn f171<'a>(a0: &'a [u8]) -> Option<d_engine_core::command::EncodedPut<'a>> { <d_engine_core::command::EncodedPut<'a>>::of(a0) }
fn f172(of: d_engine_core::KvRequest) -> (Option<d_engine_core::command::SessionHeader>, d_engine_core::KvCommand, ) { (of.session, of.command, ) }
fn f173(a0: d_engine_core::KvCommand, a1: Option<d_engine_core::command::SessionHeader>) -> d_engine_core::KvRequest { <d_engine_core::KvRequest>::new(a0, a1) }
fn f174(a0: & d_engine_core::KvRequest) -> bytes::Bytes { <d_engine_core::KvRequest>::encode(a0) }
fn f175(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::KvRequest> { <d_engine_core::KvRequest>::decode_bytes(a0) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_core::KvCommand> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::KvRequest>() };
fn f177(session: u64, sequence: u64, lowest: u64) -> d_engine_core::command::SessionHeader { d_engine_core::command::SessionHeader { session, sequence, lowest } }
fn f178(a0: d_engine_core::command::SessionHeader, a1: & [u8]) -> d_engine_core::Result<bytes::Bytes> { <d_engine_core::command::SessionHeader>::attach(a0, a1) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_core::command::SessionHeader>() };
fn f180(start: bytes::Bytes, end: Option<bytes::Bytes>) -> d_engine_core::command::KeySpan { d_engine_core::command::KeySpan { start, end } }
const _: d_engine_core::command::KeySpan = <d_engine_core::command::KeySpan>::ALL;
fn f182(a0: impl Into<bytes::Bytes>, a1: Option<bytes::Bytes>) -> d_engine_core::command::KeySpan { <d_engine_core::command::KeySpan>::new(a0, a1) }
fn f183(a0: impl Into<bytes::Bytes>) -> d_engine_core::command::KeySpan { <d_engine_core::command::KeySpan>::key(a0) }
fn f184(a0: impl Into<bytes::Bytes>) -> d_engine_core::command::KeySpan { <d_engine_core::command::KeySpan>::prefix(a0) }
fn f185<'s>(a0: &'s d_engine_core::command::KeySpan) -> Option<&'s bytes::Bytes> { <d_engine_core::command::KeySpan>::single_key(a0) }
fn f186<'s>(a0: &'s d_engine_core::command::KeySpan) -> Option<&'s bytes::Bytes> { <d_engine_core::command::KeySpan>::as_prefix(a0) }
fn f187(a0: & d_engine_core::command::KeySpan, a1: & [u8]) -> bool { <d_engine_core::command::KeySpan>::contains(a0, a1) }
fn f188(a0: & d_engine_core::command::KeySpan) -> bool { <d_engine_core::command::KeySpan>::is_empty(a0) }
fn f189(a0: & d_engine_core::command::KeySpan, a1: & d_engine_core::command::KeySpan) -> bool { <d_engine_core::command::KeySpan>::overlaps(a0, a1) }
fn f190<'s>(a0: &'s d_engine_core::command::KeySpan) -> d_engine_core::KeyRange<'s> { <d_engine_core::command::KeySpan>::as_range(a0) }
fn f191(a0: & d_engine_core::command::KeySpan) -> d_engine_core::Result<(), d_engine_core::KvReject> { <d_engine_core::command::KeySpan>::check(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_core::command::KeySpan>() };
fn f193(of: d_engine_core::command::KvCompare) -> (bytes::Bytes, d_engine_core::command::KvTest, ) { (of.key, of.test, ) }
fn f194(a0: impl Into<bytes::Bytes>, a1: d_engine_core::command::KvTest) -> d_engine_core::command::KvCompare { <d_engine_core::command::KvCompare>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvCompare>() };
fn f196(of: d_engine_core::command::KvTest) { match of { d_engine_core::command::KvTest::Value(_, _) | d_engine_core::command::KvTest::Version(_, _) | d_engine_core::command::KvTest::CreateRevision(_, _) | d_engine_core::command::KvTest::ModRevision(_, _) | d_engine_core::command::KvTest::Lease(_, _) | d_engine_core::command::KvTest::Exists(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvTest>() };
fn f198(of: d_engine_core::command::KvTxn) -> (Vec<d_engine_core::command::KvCompare>, Vec<d_engine_core::command::KvOp>, Vec<d_engine_core::command::KvOp>, ) { (of.compares, of.then, of.otherwise, ) }
fn f199(a0: Vec<d_engine_core::command::KvCompare>, a1: Vec<d_engine_core::command::KvOp>, a2: Vec<d_engine_core::command::KvOp>) -> d_engine_core::command::KvTxn { <d_engine_core::command::KvTxn>::new(a0, a1, a2) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvTxn>() };
fn f201(of: d_engine_core::command::Relation) { match of { d_engine_core::command::Relation::Equal | d_engine_core::command::Relation::NotEqual | d_engine_core::command::Relation::Less | d_engine_core::command::Relation::Greater => {} #[allow(unreachable_patterns)] _ => {} } }
fn f202<T: Ord + ?Sized>(a0: d_engine_core::command::Relation, a1: & T, a2: & T) -> bool { <d_engine_core::command::Relation>::holds(a0, a1, a2) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::Relation>() };
fn f204(of: d_engine_core::command::KvChange) { match of { d_engine_core::command::KvChange::Put { record: _, prev: _, .. } | d_engine_core::command::KvChange::Delete { key: _, prev: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
fn f205<'s>(a0: &'s d_engine_core::command::KvChange) -> &'s bytes::Bytes { <d_engine_core::command::KvChange>::key(a0) }
fn f206(a0: & d_engine_core::command::KvChange) -> usize { <d_engine_core::command::KvChange>::encoded_len(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvChange>() };
fn f208(of: d_engine_core::command::KvWatch) -> (d_engine_core::command::KeySpan, u64, bool, bool, ) { (of.span, of.from_revision, of.prev, of.progress, ) }
fn f209(a0: d_engine_core::command::KeySpan) -> d_engine_core::command::KvWatch { <d_engine_core::command::KvWatch>::new(a0) }
fn f210(a0: & d_engine_core::command::KvWatch) -> d_engine_core::Result<(), d_engine_core::KvReject> { <d_engine_core::command::KvWatch>::check(a0) }
fn f211(a0: & d_engine_core::command::KvWatch) -> bytes::Bytes { <d_engine_core::command::KvWatch>::encode(a0) }
fn f212(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::command::KvWatch> { <d_engine_core::command::KvWatch>::decode_bytes(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::KvWatch>() };
fn f214(of: d_engine_core::command::WatchEnd) { match of { d_engine_core::command::WatchEnd::Compacted { first_revision: _, .. } | d_engine_core::command::WatchEnd::Slow { next_revision: _, .. } | d_engine_core::command::WatchEnd::Stopped => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_core::command::WatchEnd>() };
fn f216(of: d_engine_core::command::WatchMessage) { match of { d_engine_core::command::WatchMessage::Created { revision: _, .. } | d_engine_core::command::WatchMessage::Changes { revision: _, changes: _, more: _, .. } | d_engine_core::command::WatchMessage::Progress { revision: _, .. } | d_engine_core::command::WatchMessage::Ended(_) => {} #[allow(unreachable_patterns)] _ => {} } }
fn f217(a0: & d_engine_core::command::WatchMessage) -> bytes::Bytes { <d_engine_core::command::WatchMessage>::encode(a0) }
fn f218(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::command::WatchMessage> { <d_engine_core::command::WatchMessage>::decode_bytes(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::command::WatchMessage>() };
const _: usize = d_engine_core::command::MAX_KEY_LEN;
const _: usize = d_engine_core::command::MAX_TXN_OPS;
const _: u64 = d_engine_core::command::MAX_TTL_MS;
const _: usize = d_engine_core::command::MAX_LEASES;
const _: usize = d_engine_core::command::MAX_PREV_BYTES;
fn f225(of: d_engine_core::KvCommand) { match of { d_engine_core::KvCommand::Put { key: _, value: _, .. } | d_engine_core::KvCommand::Delete { key: _, .. } | d_engine_core::KvCommand::Cas { key: _, expected: _, value: _, .. } | d_engine_core::KvCommand::PutWith(_) | d_engine_core::KvCommand::DeleteRange(_) | d_engine_core::KvCommand::Txn(_) | d_engine_core::KvCommand::LeaseGrant { id: _, ttl_ms: _, .. } | d_engine_core::KvCommand::LeaseRevoke { id: _, .. } | d_engine_core::KvCommand::LeaseKeepAlive { ids: _, .. } | d_engine_core::KvCommand::LeaseExpire { leases: _, .. } | d_engine_core::KvCommand::LeaseCheckpoint { leases: _, .. } | d_engine_core::KvCommand::SessionOpen | d_engine_core::KvCommand::SessionClose { session: _, .. } | d_engine_core::KvCommand::SessionLimit { limit: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
fn f226(a0: & d_engine_core::KvCommand) -> bytes::Bytes { <d_engine_core::KvCommand>::encode(a0) }
fn f227(a0: & [u8]) -> d_engine_core::Result<d_engine_core::KvCommand> { <d_engine_core::KvCommand>::decode(a0) }
fn f228(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::KvCommand> { <d_engine_core::KvCommand>::decode_bytes(a0) }
fn f229(a0: & d_engine_core::KvCommand, a1: usize) -> d_engine_core::Result<(), d_engine_core::KvReject> { <d_engine_core::KvCommand>::check(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_core::KvCommand> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::KvCommand>() };
fn f231(a0: & [u8]) -> d_engine_core::Result<(), d_engine_core::KvReject> { d_engine_core::command::check_key(a0) }
fn f232(a0: u64) -> d_engine_core::Result<(), d_engine_core::KvReject> { d_engine_core::command::check_ttl(a0) }
const _: usize = d_engine_core::slot::SLOT_LEN;
const _: usize = d_engine_core::slot::SLOT_COUNT;
const _: usize = d_engine_core::slot::SLOT_FILE_LEN;
const _: usize = d_engine_core::slot::SLOT_PAYLOAD_MAX;
const _: u16 = d_engine_core::slot::SLOT_VERSION;
fn f238(of: d_engine_core::slot::Slot) -> (u64, bytes::Bytes, ) { (of.generation, of.payload, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::slot::Slot>() };
fn f240(a0: u64) -> [u64; 2] { d_engine_core::slot::offsets(a0) }
fn f241(a0: [u8; 4], a1: u64, a2: & [u8]) -> d_engine_core::Result<Vec<u8>> { d_engine_core::slot::encode(a0, a1, a2) }
fn f242(a0: [u8; 4], a1: & [u8]) -> d_engine_core::Result<Vec<u8>> { d_engine_core::slot::new_file(a0, a1) }
fn f243(a0: [u8; 4], a1: u64) -> d_engine_core::Result<()> { d_engine_core::slot::check_len(a0, a1) }
fn f244(a0: [u8; 4], a1: & [u8]) -> d_engine_core::Result<d_engine_core::slot::Slot> { d_engine_core::slot::load(a0, a1) }
fn f245<R: std::io::Read>(a0: R) -> d_engine_core::Result<d_engine_core::snapshot::SnapshotReader<R>> { <d_engine_core::snapshot::SnapshotReader<R>>::new(a0) }
fn f246<R: std::io::Read>(a0: & d_engine_core::snapshot::SnapshotReader<R>) -> d_engine_core::snapshot::SnapshotHeader { <d_engine_core::snapshot::SnapshotReader<R>>::header(a0) }
fn f247<'s, R: std::io::Read>(a0: &'s d_engine_core::snapshot::SnapshotReader<R>) -> Option<&'s d_engine_core::snapshot::SnapshotFooter> { <d_engine_core::snapshot::SnapshotReader<R>>::footer(a0) }
fn f248<R: std::io::Read>(a0: & mut d_engine_core::snapshot::SnapshotReader<R>) -> d_engine_core::Result<Option<(bytes::Bytes, bytes::Bytes, )>> { <d_engine_core::snapshot::SnapshotReader<R>>::next_record(a0) }
fn f249<W>(a0: W) -> d_engine_core::snapshot::Steady<W> { <d_engine_core::snapshot::Steady<W>>::new(a0) }
fn f250<W>(a0: d_engine_core::snapshot::Steady<W>) -> W { <d_engine_core::snapshot::Steady<W>>::into_inner(a0) }
const _: () = { #[derive(Debug)] struct Mine;  impl d_engine_core::snapshot::SyncData for Mine { fn sync_data(self: & Self) -> std::io::Result<()> { loop {} } } };
fn f252<W>(a0: W) -> d_engine_core::snapshot::ChecksumWriter<W> { <d_engine_core::snapshot::ChecksumWriter<W>>::new(a0) }
fn f253<W>(a0: d_engine_core::snapshot::ChecksumWriter<W>) -> (W, d_engine_core::SnapshotChecksum, ) { <d_engine_core::snapshot::ChecksumWriter<W>>::finish(a0) }
fn f254<W: std::io::Write>(a0: W, a1: d_engine_core::snapshot::SnapshotHeader) -> d_engine_core::Result<d_engine_core::snapshot::SnapshotWriter<W>> { <d_engine_core::snapshot::SnapshotWriter<W>>::new(a0, a1) }
fn f255<W: std::io::Write>(a0: d_engine_core::snapshot::SnapshotWriter<W>, a1: d_engine_core::snapshot::SnapshotCompression) -> d_engine_core::snapshot::SnapshotWriter<W> { <d_engine_core::snapshot::SnapshotWriter<W>>::with_compression(a0, a1) }
fn f256<W: std::io::Write>(a0: & mut d_engine_core::snapshot::SnapshotWriter<W>, a1: & [u8], a2: & [u8]) -> d_engine_core::Result<()> { <d_engine_core::snapshot::SnapshotWriter<W>>::push(a0, a1, a2) }
fn f257<W: std::io::Write>(a0: d_engine_core::snapshot::SnapshotWriter<W>) -> d_engine_core::Result<(W, d_engine_core::snapshot::SnapshotFooter, )> { <d_engine_core::snapshot::SnapshotWriter<W>>::finish(a0) }
const _: usize = d_engine_core::snapshot::BLOCK_LEN_MAX;
fn f259(of: d_engine_core::snapshot::SnapshotCompression) { match of { d_engine_core::snapshot::SnapshotCompression::None | d_engine_core::snapshot::SnapshotCompression::Lz4 => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::snapshot::SnapshotCompression>() };
fn f261(of: d_engine_core::snapshot::SnapshotHeader) -> (d_engine_core::LogId, u64, ) { (of.last_included, of.revision, ) }
fn f262(a0: d_engine_core::LogId, a1: u64) -> d_engine_core::snapshot::SnapshotHeader { <d_engine_core::snapshot::SnapshotHeader>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::snapshot::SnapshotHeader>() };
fn f264(of: d_engine_core::snapshot::SnapshotBlock) -> (u64, u32, u32, u32, ) { (of.offset, of.len, of.records, of.checksum, ) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::snapshot::SnapshotBlock>() };
fn f266(of: d_engine_core::snapshot::SnapshotFooter) -> (u64, u64, d_engine_core::SnapshotChecksum, Vec<d_engine_core::snapshot::SnapshotBlock>, ) { (of.records, of.bytes, of.digest, of.blocks, ) }
fn f267(a0: & mut (impl std::io::Read + std::io::Seek)) -> d_engine_core::Result<d_engine_core::snapshot::SnapshotFooter> { <d_engine_core::snapshot::SnapshotFooter>::read(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::snapshot::SnapshotFooter>() };
fn f269<'a>(a0: &'a [u8], a1: &'static str) -> d_engine_core::Reader<'a> { <d_engine_core::Reader<'a>>::new(a0, a1) }
fn f270<'a>(a0: & mut d_engine_core::Reader<'a>, a1: usize) -> d_engine_core::Result<&'a [u8]> { <d_engine_core::Reader<'a>>::take(a0, a1) }
fn f271<'a>(a0: & mut d_engine_core::Reader<'a>) -> d_engine_core::Result<u8> { <d_engine_core::Reader<'a>>::u8(a0) }
fn f272<'a>(a0: & mut d_engine_core::Reader<'a>) -> d_engine_core::Result<u16> { <d_engine_core::Reader<'a>>::u16(a0) }
fn f273<'a>(a0: & mut d_engine_core::Reader<'a>) -> d_engine_core::Result<u32> { <d_engine_core::Reader<'a>>::u32(a0) }
fn f274<'a>(a0: & mut d_engine_core::Reader<'a>) -> d_engine_core::Result<u64> { <d_engine_core::Reader<'a>>::u64(a0) }
fn f275<'a>(a0: & mut d_engine_core::Reader<'a>) -> d_engine_core::Result<u128> { <d_engine_core::Reader<'a>>::u128(a0) }
fn f276<'a>(a0: & mut d_engine_core::Reader<'a>) -> d_engine_core::Result<&'a [u8]> { <d_engine_core::Reader<'a>>::bytes(a0) }
fn f277<'a>(a0: & d_engine_core::Reader<'a>) -> &'a [u8] { <d_engine_core::Reader<'a>>::rest(a0) }
fn f278<'a>(a0: d_engine_core::Reader<'a>) -> d_engine_core::Result<()> { <d_engine_core::Reader<'a>>::finish(a0) }
fn f279(a0: & [& [u8]]) -> u32 { d_engine_core::checksum(a0) }
fn f280(a0: & [& [u8]]) -> bytes::Bytes { d_engine_core::compact_bytes(a0) }
fn f281(a0: & [u8], a1: & [u8]) -> (bytes::Bytes, bytes::Bytes, ) { d_engine_core::compact_pair(a0, a1) }
fn f282(a0: & mut d_engine_core::EntryMaker, a1: u64, a2: u64, a3: d_engine_core::EntryKind, a4: & [u8]) -> d_engine_core::Entry { <d_engine_core::EntryMaker>::make(a0, a1, a2, a3, a4) }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::EntryMaker>() };
fn f284(of: d_engine_core::Error) { match of { d_engine_core::Error::Io { doing: _, source: _, .. } | d_engine_core::Error::NoSpace { doing: _, .. } | d_engine_core::Error::Corrupt { place: _, indexes: _, .. } | d_engine_core::Error::Poisoned { why: _, .. } | d_engine_core::Error::Compacted { first: _, .. } | d_engine_core::Error::NotContiguous { expected: _, found: _, .. } | d_engine_core::Error::Locked { path: _, .. } | d_engine_core::Error::Unsupported { what: _, .. } | d_engine_core::Error::Invalid { why: _, .. } | d_engine_core::Error::Backend(_) => {} #[allow(unreachable_patterns)] _ => {} } }
fn f285(a0: impl Into<String>, a1: std::io::Error) -> d_engine_core::Error { <d_engine_core::Error>::io(a0, a1) }
fn f286(a0: impl Into<String>) -> d_engine_core::Error { <d_engine_core::Error>::corrupt(a0) }
fn f287(a0: impl Into<String>) -> d_engine_core::Error { <d_engine_core::Error>::unsupported(a0) }
fn f288(a0: impl Into<String>) -> d_engine_core::Error { <d_engine_core::Error>::invalid(a0) }
fn f289(a0: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> d_engine_core::Error { <d_engine_core::Error>::backend(a0) }
fn f290(a0: & d_engine_core::Error) -> d_engine_core::Severity { <d_engine_core::Error>::severity(a0) }
const _: fn() = || { fn is<T: From<std::io::Error> + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_core::Error>() };
fn f292(of: d_engine_core::Severity) { match of { d_engine_core::Severity::Retryable | d_engine_core::Severity::Call | d_engine_core::Severity::Fatal => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::Severity>() };
fn f294(of: d_engine_core::Direction) { match of { d_engine_core::Direction::Forward | d_engine_core::Direction::Backward => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::Direction>() };
fn f296<'a>(start: std::ops::Bound<&'a [u8]>, end: std::ops::Bound<&'a [u8]>) -> d_engine_core::KeyRange<'a> { d_engine_core::KeyRange { start, end } }
fn f297<'a>(a0: &'a [u8], a1: &'a [u8]) -> d_engine_core::KeyRange<'a> { <d_engine_core::KeyRange<'a>>::new(a0, a1) }
fn f298<'a>(a0: &'a [u8]) -> d_engine_core::KeyRange<'a> { <d_engine_core::KeyRange<'a>>::from(a0) }
fn f299<'a>(a0: & d_engine_core::KeyRange<'a>, a1: & [u8]) -> bool { <d_engine_core::KeyRange<'a>>::contains(a0, a1) }
fn f300<'a>(a0: & d_engine_core::KeyRange<'a>) -> bool { <d_engine_core::KeyRange<'a>>::is_empty(a0) }
fn f301(a0: & [u8]) -> Option<Vec<u8>> { <d_engine_core::KeyRange<'_>>::prefix_end(a0) }
fn f302<S: d_engine_core::KvStore>(a0: & S) -> bool { <S as d_engine_core::KvStore>::never_waits(a0) }
fn f303<S: d_engine_core::KvStore>(a0: & S, a1: & mut dyn FnMut(& dyn d_engine_core::KvView) -> d_engine_core::Result<(), d_engine_core::Error>) -> d_engine_core::Result<bool, d_engine_core::Error> { <S as d_engine_core::KvStore>::with_view(a0, a1) }
fn f304<S: d_engine_core::KvStore>(a0: & S, a1: & [bytes::Bytes]) -> d_engine_core::Result<Vec<Option<bytes::Bytes>>, d_engine_core::Error> { <S as d_engine_core::KvStore>::get_many(a0, a1) }
fn f305<S: d_engine_core::KvStore>(a0: & S) -> bool { <S as d_engine_core::KvStore>::is_volatile(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_core::KvStore for Mine { fn get(self: & Self, _a1: & [u8]) -> d_engine_core::Result<Option<bytes::Bytes>, d_engine_core::Error> { loop {} } fn scan(self: & Self, _a1: d_engine_core::KeyRange<'_>, _a2: usize, _a3: d_engine_core::Direction) -> d_engine_core::Result<Vec<(bytes::Bytes, bytes::Bytes, )>, d_engine_core::Error> { loop {} } fn write(self: & Self, _a1: d_engine_core::WriteBatch) -> d_engine_core::Result<(), d_engine_core::Error> { loop {} } fn replace_all(self: & Self, _a1: & mut dyn Iterator<Item = d_engine_core::Result<(bytes::Bytes, bytes::Bytes, ), d_engine_core::Error>>) -> d_engine_core::Result<(), d_engine_core::Error> { loop {} } fn flush(self: & Self) -> d_engine_core::Result<(), d_engine_core::Error> { loop {} } } };
const _: () = { #[derive(Debug)] struct Mine;  impl d_engine_core::KvView for Mine { fn get(self: & Self, _a1: & [u8]) -> d_engine_core::Result<Option<bytes::Bytes>, d_engine_core::Error> { loop {} } fn scan(self: & Self, _a1: d_engine_core::KeyRange<'_>, _a2: usize, _a3: d_engine_core::Direction) -> d_engine_core::Result<Vec<(bytes::Bytes, bytes::Bytes, )>, d_engine_core::Error> { loop {} } } };
fn f308(ops: Vec<d_engine_core::WriteOp>) -> d_engine_core::WriteBatch { d_engine_core::WriteBatch { ops } }
fn f309() -> d_engine_core::WriteBatch { <d_engine_core::WriteBatch>::new() }
fn f310(a0: & mut d_engine_core::WriteBatch, a1: impl Into<bytes::Bytes>, a2: impl Into<bytes::Bytes>) { <d_engine_core::WriteBatch>::put(a0, a1, a2) }
fn f311(a0: & mut d_engine_core::WriteBatch, a1: impl Into<bytes::Bytes>) { <d_engine_core::WriteBatch>::delete(a0, a1) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::WriteBatch>() };
fn f313(of: d_engine_core::WriteOp) { match of { d_engine_core::WriteOp::Put(_, _) | d_engine_core::WriteOp::Delete(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::WriteOp>() };
fn f315(of: d_engine_core::SnapshotMetadata) -> (d_engine_core::LogId, d_engine_core::Membership, d_engine_core::SnapshotChecksum, u64, u128, u64, ) { (of.last_included, of.membership, of.checksum, of.size, of.cluster, of.group, ) }
fn f316(a0: d_engine_core::LogId, a1: d_engine_core::Membership, a2: d_engine_core::SnapshotChecksum, a3: u64) -> d_engine_core::SnapshotMetadata { <d_engine_core::SnapshotMetadata>::new(a0, a1, a2, a3) }
fn f317(a0: & d_engine_core::SnapshotMetadata) -> bytes::Bytes { <d_engine_core::SnapshotMetadata>::encode(a0) }
fn f318(a0: & [u8]) -> d_engine_core::Result<d_engine_core::SnapshotMetadata> { <d_engine_core::SnapshotMetadata>::decode(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::SnapshotMetadata>() };
const _: () = { #[derive(Debug)] struct Mine;  impl d_engine_core::SnapshotView for Mine { fn last_applied(self: & Self) -> d_engine_core::LogId { loop {} } fn write(self: Box<Self>, _a1: & std::path::Path) -> d_engine_core::Result<d_engine_core::SnapshotChecksum, d_engine_core::Error> { loop {} } } };
fn f321<S: d_engine_core::StateMachine>(a0: & S) -> bool { <S as d_engine_core::StateMachine>::is_empty(a0) }
fn f322<S: d_engine_core::StateMachine>(a0: & S, a1: u64) -> Option<u64> { <S as d_engine_core::StateMachine>::entry_term(a0, a1) }
fn f323<S: d_engine_core::StateMachine>(a0: & S, a1: d_engine_core::LogId) { <S as d_engine_core::StateMachine>::update_last_applied(a0, a1) }
fn f324<S: d_engine_core::StateMachine>(a0: & S, a1: d_engine_core::LogId) -> d_engine_core::Result<(), d_engine_core::Error> { <S as d_engine_core::StateMachine>::persist_last_applied(a0, a1) }
fn f325<S: d_engine_core::StateMachine>(a0: & S, a1: & d_engine_core::SnapshotMetadata) -> d_engine_core::Result<(), d_engine_core::Error> { <S as d_engine_core::StateMachine>::update_last_snapshot_metadata(a0, a1) }
fn f326<S: d_engine_core::StateMachine>(a0: & S, a1: & d_engine_core::SnapshotMetadata) -> d_engine_core::Result<(), d_engine_core::Error> { <S as d_engine_core::StateMachine>::persist_last_snapshot_metadata(a0, a1) }
fn f327<S: d_engine_core::StateMachine>(a0: & S, a1: & d_engine_core::HardState) -> d_engine_core::Result<(), d_engine_core::Error> { <S as d_engine_core::StateMachine>::save_hard_state(a0, a1) }
fn f328<'life0, 'async_trait, S: d_engine_core::StateMachine>(a0: &'life0 S) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_core::Result<(), d_engine_core::Error>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_core::StateMachine>::flush_async(a0) }
fn f329<'life0, 'async_trait, S: d_engine_core::StateMachine>(a0: &'life0 S, a1: Vec<d_engine_core::Entry>) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_core::Result<Vec<d_engine_core::ApplyResult>, d_engine_core::Error>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_core::StateMachine>::apply(a0, a1) }
fn f330<S: d_engine_core::StateMachine>(a0: & S) -> bool { <S as d_engine_core::StateMachine>::never_waits(a0) }
fn f331<S: d_engine_core::StateMachine>(a0: & S, a1: & [u8]) -> d_engine_core::Result<Option<bytes::Bytes>, d_engine_core::Error> { <S as d_engine_core::StateMachine>::get_bytes(a0, a1) }
fn f332<S: d_engine_core::StateMachine>(a0: & S, a1: & [u8]) -> d_engine_core::Result<(), d_engine_core::Error> { <S as d_engine_core::StateMachine>::check_command(a0, a1) }
fn f333<S: d_engine_core::StateMachine>(a0: & S, a1: bytes::Bytes) -> d_engine_core::Result<(bytes::Bytes, d_engine_core::LogId, ), d_engine_core::Error> { <S as d_engine_core::StateMachine>::read_at(a0, a1) }
fn f334<S: d_engine_core::StateMachine>(a0: & S, a1: & d_engine_core::KvQuery) -> d_engine_core::Result<Option<(d_engine_core::KvAnswer, d_engine_core::LogId, )>, d_engine_core::Error> { <S as d_engine_core::StateMachine>::answer(a0, a1) }
fn f335<S: d_engine_core::StateMachine>(a0: & S) -> d_engine_core::Result<Option<Box<dyn d_engine_core::SnapshotView>>, d_engine_core::Error> { <S as d_engine_core::StateMachine>::begin_snapshot(a0) }
fn f336<S: d_engine_core::StateMachine>(a0: & S, a1: bool, a2: std::time::Duration) { <S as d_engine_core::StateMachine>::leadership(a0, a1, a2) }
fn f337<S: d_engine_core::StateMachine>(a0: & S, a1: std::time::Duration) -> Vec<bytes::Bytes> { <S as d_engine_core::StateMachine>::due(a0, a1) }
fn f338<S: d_engine_core::StateMachine>(a0: & S, a1: bytes::Bytes, a2: Box<dyn d_engine_core::WatchSink>) -> d_engine_core::Result<(), d_engine_core::Error> { <S as d_engine_core::StateMachine>::watch(a0, a1, a2) }
fn f339<S: d_engine_core::StateMachine>(a0: & S) { <S as d_engine_core::StateMachine>::end_watches(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_core::StateMachine for Mine { fn start(self: & Self) -> d_engine_core::Result<(), d_engine_core::Error> { loop {} } fn stop(self: & Self) -> d_engine_core::Result<(), d_engine_core::Error> { loop {} } fn is_running(self: & Self) -> bool { loop {} } fn get(self: & Self, _a1: & [u8]) -> d_engine_core::Result<Option<Vec<u8>>, d_engine_core::Error> { loop {} } fn apply_chunk<'life0, 'async_trait>(self: &'life0 Self, _a1: Vec<d_engine_core::Entry>) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_core::Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn len(self: & Self) -> usize { loop {} } fn last_applied(self: & Self) -> d_engine_core::LogId { loop {} } fn snapshot_metadata(self: & Self) -> Option<d_engine_core::SnapshotMetadata> { loop {} } fn generate_snapshot_data<'life0, 'async_trait>(self: &'life0 Self, _a1: std::path::PathBuf, _a2: d_engine_core::LogId) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_core::Result<d_engine_core::SnapshotChecksum, d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn apply_snapshot_from_file<'life0, 'life1, 'async_trait>(self: &'life0 Self, _a1: &'life1 d_engine_core::SnapshotMetadata, _a2: std::path::PathBuf) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_core::Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait, 'life1: 'async_trait { loop {} } fn flush(self: & Self) -> d_engine_core::Result<(), d_engine_core::Error> { loop {} } fn reset<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_core::Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } } };
fn f341<S: d_engine_core::WatchSink>(a0: & S) -> bool { <S as d_engine_core::WatchSink>::is_ready(a0) }
fn f342<S: d_engine_core::WatchSink>(a0: & mut S, a1: std::task::Waker) { <S as d_engine_core::WatchSink>::set_waker(a0, a1) }
fn f343<S: d_engine_core::WatchSink>(a0: Box<S>, a1: bytes::Bytes) { <S as d_engine_core::WatchSink>::end(a0, a1) }
const _: () = { #[derive(Debug)] struct Mine;  impl d_engine_core::WatchSink for Mine { fn offer(self: & mut Self, _a1: bytes::Bytes) -> bool { loop {} } } };
fn f345<S: d_engine_core::LogStore>(a0: & S) -> bool { <S as d_engine_core::LogStore>::is_write_durable(a0) }
fn f346<'life0, 'async_trait, S: d_engine_core::LogStore>(a0: &'life0 S, a1: u64, a2: Vec<d_engine_core::Entry>) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_core::LogStore>::replace_from(a0, a1, a2) }
fn f347<'life0, 'async_trait, S: d_engine_core::LogStore>(a0: &'life0 S, a1: std::ops::RangeInclusive<u64>, a2: usize) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<Vec<d_engine_core::Entry>, d_engine_core::Error>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_core::LogStore>::read_limited(a0, a1, a2) }
fn f348<'life0, 'async_trait, S: d_engine_core::LogStore>(a0: &'life0 S) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<d_engine_core::LogSummary, d_engine_core::Error>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_core::LogStore>::summary(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_core::LogStore for Mine { fn persist_entries<'life0, 'async_trait>(self: &'life0 Self, _a1: Vec<d_engine_core::Entry>) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn entry<'life0, 'async_trait>(self: &'life0 Self, _a1: u64) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<Option<d_engine_core::Entry>, d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn get_entries<'life0, 'async_trait>(self: &'life0 Self, _a1: std::ops::RangeInclusive<u64>) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<Vec<d_engine_core::Entry>, d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn purge<'life0, 'async_trait>(self: &'life0 Self, _a1: d_engine_core::LogId) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn truncate<'life0, 'async_trait>(self: &'life0 Self, _a1: u64) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn flush<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn reset<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn last_index(self: & Self) -> u64 { loop {} } fn purged(self: & Self) -> d_engine_core::LogId { loop {} } } };
fn f350(of: d_engine_core::LogSummary) -> (d_engine_core::LogId, d_engine_core::LogId, Vec<d_engine_core::LogId>, Vec<(u64, d_engine_core::Membership, )>, ) { (of.purged, of.last, of.runs, of.memberships, ) }
fn f351(a0: d_engine_core::LogId) -> d_engine_core::LogSummary { <d_engine_core::LogSummary>::new(a0) }
fn f352(a0: & mut d_engine_core::LogSummary, a1: & d_engine_core::Entry) -> Result<(), d_engine_core::Error> { <d_engine_core::LogSummary>::push(a0, a1) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::LogSummary>() };
fn f354<S: d_engine_core::MetaStore>(a0: & S) -> Result<(), d_engine_core::Error> { <S as d_engine_core::MetaStore>::flush(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_core::MetaStore for Mine { fn save_hard_state(self: & Self, _a1: & d_engine_core::HardState) -> Result<(), d_engine_core::Error> { loop {} } fn load_hard_state(self: & Self) -> Result<Option<d_engine_core::HardState>, d_engine_core::Error> { loop {} } } };
fn f356<S: d_engine_core::StorageEngine>(a0: & S) -> bool { <S as d_engine_core::StorageEngine>::is_volatile(a0) }
fn f357<S: d_engine_core::StorageEngine>(a0: & S) -> bool { <S as d_engine_core::StorageEngine>::survives_power_loss(a0) }
fn f358<S: d_engine_core::StorageEngine>(a0: & S) -> bool { <S as d_engine_core::StorageEngine>::never_waits(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_core::StorageEngine for Mine { type LogStore = d_engine_mem::MemLogStore; type MetaStore = d_engine_mem::MemMetaStore; fn log_store(self: & Self) -> std::sync::Arc<<Self as d_engine_core::StorageEngine>::LogStore> { loop {} } fn meta_store(self: & Self) -> std::sync::Arc<<Self as d_engine_core::StorageEngine>::MetaStore> { loop {} } } };
fn f360(of: d_engine_core::ApplyResult) -> (u64, bytes::Bytes, ) { (of.index, of.response, ) }
fn f361(a0: u64, a1: impl Into<bytes::Bytes>) -> d_engine_core::ApplyResult { <d_engine_core::ApplyResult>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::ApplyResult>() };
fn f363(of: d_engine_core::ClusterSettings) -> (u64, u32, u32, ) { (of.election_timeout_min_ms, of.clock_drift_ppm, of.feature_level, ) }
fn f364(a0: u64, a1: u32, a2: u32) -> d_engine_core::ClusterSettings { <d_engine_core::ClusterSettings>::new(a0, a1, a2) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::ClusterSettings>() };
const _: usize = d_engine_core::ENTRY_HEADER_LEN;
fn f367(of: d_engine_core::Entry) -> (u64, u64, d_engine_core::EntryKind, bytes::Bytes, ) { (of.index, of.term, of.kind, of.data, ) }
fn f368(a0: u64, a1: u64, a2: d_engine_core::EntryKind, a3: impl AsRef<[u8]>) -> d_engine_core::Entry { <d_engine_core::Entry>::new(a0, a1, a2, a3) }
fn f369(a0: & d_engine_core::Entry) -> d_engine_core::LogId { <d_engine_core::Entry>::id(a0) }
fn f370(a0: & d_engine_core::Entry) -> bytes::Bytes { <d_engine_core::Entry>::encode(a0) }
fn f371<'s>(a0: &'s d_engine_core::Entry) -> &'s [u8] { <d_engine_core::Entry>::encoded(a0) }
fn f372(a0: & d_engine_core::Entry) -> usize { <d_engine_core::Entry>::encoded_len(a0) }
fn f373(a0: bytes::Bytes) -> d_engine_core::Result<d_engine_core::Entry> { <d_engine_core::Entry>::decode(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::Entry>() };
fn f375(of: d_engine_core::EntryKind) { match of { d_engine_core::EntryKind::Command | d_engine_core::EntryKind::Noop | d_engine_core::EntryKind::Membership => {} #[allow(unreachable_patterns)] _ => {} } }
fn f376(a0: d_engine_core::EntryKind) -> u8 { <d_engine_core::EntryKind>::to_byte(a0) }
fn f377(a0: u8) -> d_engine_core::Result<d_engine_core::EntryKind> { <d_engine_core::EntryKind>::from_byte(a0) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_core::EntryKind>() };
fn f379(of: d_engine_core::HardState) -> (u64, Option<u64>, Option<d_engine_core::Identity>, ) { (of.term, of.voted_for, of.identity, ) }
fn f380(a0: u64, a1: Option<u64>, a2: Option<d_engine_core::Identity>) -> d_engine_core::HardState { <d_engine_core::HardState>::new(a0, a1, a2) }
fn f381(a0: & d_engine_core::HardState) -> bytes::Bytes { <d_engine_core::HardState>::encode(a0) }
fn f382(a0: & [u8]) -> d_engine_core::Result<d_engine_core::HardState> { <d_engine_core::HardState>::decode(a0) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::HardState>() };
fn f384(of: d_engine_core::Identity) -> (u128, u64, u128, bool, ) { (of.cluster, of.node, of.incarnation, of.formed, ) }
fn f385(a0: u64, a1: u128) -> d_engine_core::Identity { <d_engine_core::Identity>::unformed(a0, a1) }
fn f386(a0: d_engine_core::Identity, a1: u128) -> d_engine_core::Identity { <d_engine_core::Identity>::form(a0, a1) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::Identity>() };
fn f388(term: u64, index: u64) -> d_engine_core::LogId { d_engine_core::LogId { term, index } }
fn f389(a0: u64, a1: u64) -> d_engine_core::LogId { <d_engine_core::LogId>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug + std::fmt::Display + std::hash::Hash>() {} is::<d_engine_core::LogId>() };
fn f391(of: d_engine_core::Member) -> (u64, u128, String, d_engine_core::MemberKind, ) { (of.node, of.incarnation, of.address, of.kind, ) }
fn f392(a0: u64, a1: u128, a2: impl Into<String>, a3: d_engine_core::MemberKind) -> d_engine_core::Member { <d_engine_core::Member>::new(a0, a1, a2, a3) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::Member>() };
fn f394(of: d_engine_core::MemberKind) { match of { d_engine_core::MemberKind::Voter | d_engine_core::MemberKind::Learner | d_engine_core::MemberKind::Joining | d_engine_core::MemberKind::Leaving | d_engine_core::MemberKind::Demoting => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::MemberKind>() };
fn f396(of: d_engine_core::Membership) -> (u128, Vec<d_engine_core::Member>, d_engine_core::ClusterSettings, ) { (of.cluster, of.members, of.settings, ) }
fn f397(a0: u128, a1: Vec<d_engine_core::Member>, a2: d_engine_core::ClusterSettings) -> d_engine_core::Membership { <d_engine_core::Membership>::new(a0, a1, a2) }
fn f398<'s>(a0: &'s d_engine_core::Membership, a1: u64) -> Option<&'s d_engine_core::Member> { <d_engine_core::Membership>::member(a0, a1) }
fn f399(a0: & d_engine_core::Membership) -> bool { <d_engine_core::Membership>::is_joint(a0) }
fn f400<'s>(a0: &'s d_engine_core::Membership) -> impl Iterator<Item = u64> + 's { <d_engine_core::Membership>::voters(a0) }
fn f401<'s>(a0: &'s d_engine_core::Membership) -> impl Iterator<Item = u64> + 's { <d_engine_core::Membership>::old_voters(a0) }
fn f402(a0: & d_engine_core::Membership, a1: u64) -> bool { <d_engine_core::Membership>::is_voter(a0, a1) }
fn f403(a0: & d_engine_core::Membership) -> bytes::Bytes { <d_engine_core::Membership>::encode(a0) }
fn f404(a0: & [u8]) -> d_engine_core::Result<d_engine_core::Membership> { <d_engine_core::Membership>::decode(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_core::Membership>() };
fn f406(a0: [u8; 32]) -> d_engine_core::SnapshotChecksum { <d_engine_core::SnapshotChecksum>::new(a0) }
fn f407(a0: & d_engine_core::SnapshotChecksum) -> bool { <d_engine_core::SnapshotChecksum>::is_zero(a0) }
const _: fn() = || { fn is<T: AsRef<[u8]> + Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display + std::hash::Hash>() {} is::<d_engine_core::SnapshotChecksum>() };
use d_engine_file::{Compression as _, FileKvStore as _, FileLogStore as _, FileMetaStore as _, FileStorageEngine as _, FileStorageOptions as _, Inspection as _, LogCheck as _, SegmentPart as _, SegmentView as _, StateView as _, inspect as _, vfs as _, vfs::OsDisk as _, vfs::ReadOnlyDisk as _, vfs::Vfs as _, vfs::VfsFile as _, vfs::VfsLock as _};
fn f409<S: d_engine_file::vfs::VfsFile>(a0: & S, a1: u64, a2: u64) { <S as d_engine_file::vfs::VfsFile>::will_read(a0, a1, a2) }
fn f410<S: d_engine_file::vfs::VfsFile>(a0: & S, a1: u64) -> std::io::Result<()> { <S as d_engine_file::vfs::VfsFile>::allocate(a0, a1) }
fn f411<S: d_engine_file::vfs::VfsFile>(a0: & S) -> std::io::Result<bool> { <S as d_engine_file::vfs::VfsFile>::is_empty(a0) }
const _: () = { #[derive(Debug)] struct Mine;    impl d_engine_file::vfs::VfsFile for Mine { fn read_exact_at(self: & Self, _a1: & mut [u8], _a2: u64) -> std::io::Result<()> { loop {} } fn write_all_at(self: & Self, _a1: & [u8], _a2: u64) -> std::io::Result<()> { loop {} } fn sync_data(self: & Self) -> std::io::Result<()> { loop {} } fn len(self: & Self) -> std::io::Result<u64> { loop {} } } };
const _: () = { #[derive(Debug)] struct Mine;    impl d_engine_file::vfs::VfsLock for Mine {  } };
const _: () = { #[derive(Debug)] struct Mine;    impl d_engine_file::vfs::Vfs for Mine { fn create_dir_all(self: & Self, _a1: & std::path::Path) -> std::io::Result<()> { loop {} } fn open(self: & Self, _a1: & std::path::Path) -> std::io::Result<std::sync::Arc<dyn d_engine_file::vfs::VfsFile>> { loop {} } fn create(self: & Self, _a1: & std::path::Path) -> std::io::Result<std::sync::Arc<dyn d_engine_file::vfs::VfsFile>> { loop {} } fn rename(self: & Self, _a1: & std::path::Path, _a2: & std::path::Path) -> std::io::Result<()> { loop {} } fn remove(self: & Self, _a1: & std::path::Path) -> std::io::Result<()> { loop {} } fn list(self: & Self, _a1: & std::path::Path) -> std::io::Result<Vec<String>> { loop {} } fn sync_dir(self: & Self, _a1: & std::path::Path) -> std::io::Result<()> { loop {} } fn try_lock(self: & Self, _a1: & std::path::Path) -> std::io::Result<Option<Box<dyn d_engine_file::vfs::VfsLock>>> { loop {} } } };
const _: fn() = || { fn is<T: Clone + Copy + Default + Send + Sync + d_engine_file::vfs::Vfs + std::fmt::Debug>() {} is::<d_engine_file::vfs::OsDisk>() };
const _: fn() = || { fn is<T: Clone + Copy + Default + Send + Sync + d_engine_file::vfs::Vfs + std::fmt::Debug>() {} is::<d_engine_file::vfs::ReadOnlyDisk>() };
fn f417(of: d_engine_file::Inspection) -> (Option<d_engine_core::HardState>, Option<d_engine_file::StateView>, Vec<d_engine_file::SegmentView>, Option<d_engine_core::LogSummary>, Vec<d_engine_core::Error>, ) { (of.hard_state, of.state, of.segments, of.log, of.damage, ) }
const _: fn() = || { fn is<T: Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::Inspection>() };
fn f419(of: d_engine_file::SegmentPart) { match of { d_engine_file::SegmentPart::Purged | d_engine_file::SegmentPart::Sealed | d_engine_file::SegmentPart::Active => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::SegmentPart>() };
fn f421(of: d_engine_file::SegmentView) -> (u64, std::path::PathBuf, u64, d_engine_file::SegmentPart, Option<u64>, Option<std::ops::RangeInclusive<u64>>, Vec<d_engine_core::LogId>, Option<u64>, Option<u64>, bool, ) { (of.sequence, of.path, of.bytes, of.part, of.base, of.entries, of.runs, of.end, of.synced, of.torn, ) }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::SegmentView>() };
fn f423(of: d_engine_file::StateView) -> (u128, u64, d_engine_core::LogId, (u64, u64, ), ) { (of.uuid, of.first_segment, of.purged, of.synced, ) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::StateView>() };
fn f425(a0: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine_file::Inspection> { d_engine_file::inspect(a0) }
fn f426(a0: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine_file::FileKvStore> { <d_engine_file::FileKvStore>::open(a0) }
fn f427(a0: std::sync::Arc<dyn d_engine_file::vfs::Vfs>, a1: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine_file::FileKvStore> { <d_engine_file::FileKvStore>::open_on(a0, a1) }
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::KvStore + std::fmt::Debug>() {} is::<d_engine_file::FileKvStore>() };
fn f429(a0: & d_engine_file::FileLogStore) -> d_engine_core::Result<d_engine_file::LogCheck> { <d_engine_file::FileLogStore>::verify(a0) }
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::LogStore + std::fmt::Debug>() {} is::<d_engine_file::FileLogStore>() };
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::MetaStore + std::fmt::Debug>() {} is::<d_engine_file::FileMetaStore>() };
fn f432(of: d_engine_file::LogCheck) -> (u64, u64, u64, u64, ) { (of.segments, of.batches, of.entries, of.bytes, ) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::LogCheck>() };
fn f434(of: d_engine_file::FileStorageOptions) -> (u64, u64, usize, d_engine_file::Compression, usize, ) { (of.segment_bytes_min, of.segment_bytes_max, of.tail_cache_bytes, of.compression, of.spare_segments_max, ) }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::FileStorageOptions>() };
fn f436(of: d_engine_file::Compression) { match of { d_engine_file::Compression::None | d_engine_file::Compression::Lz4 => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_file::Compression>() };
fn f438(a0: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine_file::FileStorageEngine> { <d_engine_file::FileStorageEngine>::open(a0) }
fn f439(a0: impl AsRef<std::path::Path>, a1: & d_engine_file::FileStorageOptions) -> d_engine_core::Result<d_engine_file::FileStorageEngine> { <d_engine_file::FileStorageEngine>::open_with(a0, a1) }
fn f440(a0: std::sync::Arc<dyn d_engine_file::vfs::Vfs>, a1: impl AsRef<std::path::Path>, a2: & d_engine_file::FileStorageOptions) -> d_engine_core::Result<d_engine_file::FileStorageEngine> { <d_engine_file::FileStorageEngine>::open_on(a0, a1, a2) }
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::StorageEngine + std::fmt::Debug>() {} is::<d_engine_file::FileStorageEngine>() };
use d_engine_kv::{KvStateMachine as _, SNAPSHOT_FILE as _, SnapshotContent as _};
fn f442(of: d_engine_kv::SnapshotContent) -> (d_engine_core::LogId, u64, u64, u64, u64, u64, d_engine_core::SnapshotChecksum, ) { (of.last_applied, of.revision, of.keys, of.leases, of.sessions, of.bytes, of.digest, ) }
fn f443(a0: impl std::io::Read) -> d_engine_core::Result<d_engine_kv::SnapshotContent> { <d_engine_kv::SnapshotContent>::read(a0) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_kv::SnapshotContent>() };
fn f445(a0: impl d_engine_core::KvStore) -> d_engine_core::Result<d_engine_kv::KvStateMachine> { <d_engine_kv::KvStateMachine>::new(a0) }
fn f446(a0: std::sync::Arc<dyn d_engine_core::KvStore>) -> d_engine_core::Result<d_engine_kv::KvStateMachine> { <d_engine_kv::KvStateMachine>::from_arc(a0) }
fn f447(a0: d_engine_kv::KvStateMachine, a1: usize) -> d_engine_kv::KvStateMachine { <d_engine_kv::KvStateMachine>::with_watch_history(a0, a1) }
fn f448(a0: d_engine_kv::KvStateMachine, a1: d_engine_core::snapshot::SnapshotCompression) -> d_engine_kv::KvStateMachine { <d_engine_kv::KvStateMachine>::with_snapshot_compression(a0, a1) }
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::StateMachine + std::fmt::Debug>() {} is::<d_engine_kv::KvStateMachine>() };
const _: & str = d_engine_kv::SNAPSHOT_FILE;
use d_engine_mem::{MemKvStore as _, MemLogStore as _, MemMetaStore as _, MemStorageEngine as _, OrderedMap as _, Range as _, SharedMap as _};
const _: fn() = || { fn is<T: Default + Send + Sync + d_engine_core::MetaStore + std::fmt::Debug>() {} is::<d_engine_mem::MemMetaStore>() };
fn f452() -> d_engine_mem::MemStorageEngine { <d_engine_mem::MemStorageEngine>::new() }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + d_engine_core::StorageEngine + std::fmt::Debug>() {} is::<d_engine_mem::MemStorageEngine>() };
fn f454() -> d_engine_mem::MemKvStore { <d_engine_mem::MemKvStore>::new() }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + d_engine_core::KvStore + std::fmt::Debug>() {} is::<d_engine_mem::MemKvStore>() };
const _: fn() = || { fn is<T: Default + Send + Sync + d_engine_core::LogStore + std::fmt::Debug>() {} is::<d_engine_mem::MemLogStore>() };
fn f457() -> d_engine_mem::OrderedMap { <d_engine_mem::OrderedMap>::new() }
fn f458(a0: impl IntoIterator<Item = d_engine_core::Result<(bytes::Bytes, bytes::Bytes, )>>) -> d_engine_core::Result<d_engine_mem::OrderedMap> { <d_engine_mem::OrderedMap>::from_sorted(a0) }
fn f459(a0: & d_engine_mem::OrderedMap) -> usize { <d_engine_mem::OrderedMap>::len(a0) }
fn f460(a0: & d_engine_mem::OrderedMap) -> bool { <d_engine_mem::OrderedMap>::is_empty(a0) }
fn f461<'s>(a0: &'s d_engine_mem::OrderedMap, a1: & [u8]) -> Option<&'s bytes::Bytes> { <d_engine_mem::OrderedMap>::get(a0, a1) }
fn f462(a0: & d_engine_mem::OrderedMap, a1: & [bytes::Bytes]) -> Vec<Option<bytes::Bytes>> { <d_engine_mem::OrderedMap>::get_many(a0, a1) }
fn f463(a0: & mut d_engine_mem::OrderedMap, a1: bytes::Bytes, a2: bytes::Bytes) -> Option<bytes::Bytes> { <d_engine_mem::OrderedMap>::insert(a0, a1, a2) }
fn f464(a0: & mut d_engine_mem::OrderedMap, a1: & [u8]) -> Option<bytes::Bytes> { <d_engine_mem::OrderedMap>::remove(a0, a1) }
fn f465(a0: & mut d_engine_mem::OrderedMap, a1: & mut d_engine_core::WriteBatch) { <d_engine_mem::OrderedMap>::apply(a0, a1) }
fn f466<'s>(a0: &'s d_engine_mem::OrderedMap, a1: d_engine_core::KeyRange<'_>) -> d_engine_mem::Range<'s> { <d_engine_mem::OrderedMap>::range(a0, a1) }
fn f467(a0: & d_engine_mem::OrderedMap, a1: d_engine_core::KeyRange<'_>, a2: usize, a3: d_engine_core::Direction) -> Vec<(bytes::Bytes, bytes::Bytes, )> { <d_engine_mem::OrderedMap>::scan(a0, a1, a2, a3) }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + d_engine_core::KvView + std::fmt::Debug>() {} is::<d_engine_mem::OrderedMap>() };
fn f469(a0: d_engine_mem::OrderedMap) -> d_engine_mem::SharedMap { <d_engine_mem::SharedMap>::new(a0) }
fn f470<T>(a0: & d_engine_mem::SharedMap, a1: impl FnOnce(& d_engine_mem::OrderedMap) -> T) -> d_engine_core::Result<T> { <d_engine_mem::SharedMap>::read(a0, a1) }
fn f471(a0: & d_engine_mem::SharedMap, a1: & [u8]) -> d_engine_core::Result<Option<bytes::Bytes>> { <d_engine_mem::SharedMap>::get(a0, a1) }
fn f472(a0: & d_engine_mem::SharedMap) -> d_engine_core::Result<d_engine_mem::OrderedMap> { <d_engine_mem::SharedMap>::view(a0) }
fn f473<T>(a0: & d_engine_mem::SharedMap, a1: impl FnOnce(& mut d_engine_mem::OrderedMap) -> T) -> d_engine_core::Result<T> { <d_engine_mem::SharedMap>::write(a0, a1) }
fn f474(a0: & d_engine_mem::SharedMap, a1: d_engine_mem::OrderedMap, a2: impl FnOnce()) -> Option<d_engine_mem::OrderedMap> { <d_engine_mem::SharedMap>::replace(a0, a1, a2) }
const _: fn() = || { fn is<T: Default + Send + Sync + std::fmt::Debug>() {} is::<d_engine_mem::SharedMap>() };
use d_engine_net::{COMMAND_LEN_MAX as _, Client as _, ClientError as _, ClientOptions as _, Connection as _, Counted as _, Decided as _, Delete as _, Deleted as _, Digest as _, Download as _, ENTRIES_LEN_MAX as _, Got as _, Granted as _, Hello as _, KeptAlive as _, KeyValue as _, KvCalls as _, KvChange as _, KvLease as _, KvOp as _, KvOpResult as _, LeaderHint as _, Leased as _, LeasesListed as _, Listed as _, MemberStatus as _, MembershipError as _, NodeService as _, NodeStatus as _, Operated as _, Operation as _, PROTOCOL_VERSIONS as _, PeerEvent as _, PeerSink as _, Peers as _, Put as _, Range as _, ReadMode as _, Reason as _, Relation as _, Removed as _, Replaced as _, Reply as _, Result as _, Revoked as _, SNAPSHOT_CHUNK_LEN_MAX as _, ServeError as _, Session as _, SnapshotAnswer as _, SnapshotHead as _, SnapshotOffer as _, SnapshotSink as _, SnapshotSource as _, Swapped as _, TransferProgress as _, Txn as _, Watch as _, WatchStream as _, Watched as _, Watcher as _, Written as _, answer_of as _, offer_snapshot as _, outcome_of as _, serve as _, watch_queue as _};
fn f476(a0: impl IntoIterator<Item = impl Into<String>>) -> d_engine_net::Result<d_engine_net::Client> { <d_engine_net::Client>::new(a0) }
fn f477(a0: impl IntoIterator<Item = impl Into<String>>, a1: d_engine_net::ClientOptions) -> d_engine_net::Result<d_engine_net::Client> { <d_engine_net::Client>::with_options(a0, a1) }
async fn f478(a0: & d_engine_net::Client) -> d_engine_net::Result<()> { <d_engine_net::Client>::close_session(a0).await }
async fn f479(a0: & d_engine_net::Client, a1: bytes::Bytes) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine_net::Client>::propose(a0, a1).await }
async fn f480(a0: & d_engine_net::Client, a1: bytes::Bytes, a2: d_engine_net::ReadMode) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine_net::Client>::read(a0, a1, a2).await }
async fn f481(a0: & d_engine_net::Client) -> d_engine_net::Result<d_engine_net::NodeStatus> { <d_engine_net::Client>::status(a0).await }
async fn f482(a0: & d_engine_net::Client, a1: & str) -> d_engine_net::Result<d_engine_net::NodeStatus> { <d_engine_net::Client>::status_of(a0, a1).await }
async fn f483(a0: & d_engine_net::Client, a1: & str) -> d_engine_net::Result<d_engine_net::Digest> { <d_engine_net::Client>::digest_of(a0, a1).await }
async fn f484(a0: & d_engine_net::Client, a1: d_engine_net::Operation) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine_net::Client>::operate(a0, a1).await }
async fn f485(a0: & d_engine_net::Client, a1: & str) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine_net::Client>::make_snapshot_of(a0, a1).await }
async fn f486(a0: & d_engine_net::Client, a1: bool) -> d_engine_net::Result<d_engine_net::Download> { <d_engine_net::Client>::download_snapshot(a0, a1).await }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug + std::ops::Deref>() {} is::<d_engine_net::Client>() };
fn f488(timeout: std::time::Duration, sessions: bool) -> d_engine_net::ClientOptions { d_engine_net::ClientOptions { timeout, sessions } }
fn f489(a0: d_engine_net::ClientOptions, a1: std::time::Duration) -> d_engine_net::ClientOptions { <d_engine_net::ClientOptions>::timeout(a0, a1) }
fn f490(a0: d_engine_net::ClientOptions) -> d_engine_net::ClientOptions { <d_engine_net::ClientOptions>::without_session(a0) }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::ClientOptions>() };
fn f492(a0: impl Into<String>) -> d_engine_net::Connection { <d_engine_net::Connection>::new(a0) }
fn f493<'s>(a0: &'s d_engine_net::Connection) -> &'s str { <d_engine_net::Connection>::address(a0) }
async fn f494(a0: & d_engine_net::Connection, a1: bytes::Bytes, a2: bool, a3: tokio::time::Instant) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine_net::Connection>::propose(a0, a1, a2, a3).await }
async fn f495(a0: & d_engine_net::Connection, a1: bytes::Bytes, a2: d_engine_net::ReadMode, a3: tokio::time::Instant) -> d_engine_net::Result<d_engine_net::Reply> { <d_engine_net::Connection>::read(a0, a1, a2, a3).await }
async fn f496(a0: & d_engine_net::Connection, a1: tokio::time::Instant) -> d_engine_net::Result<d_engine_net::NodeStatus> { <d_engine_net::Connection>::status(a0, a1).await }
async fn f497(a0: & d_engine_net::Connection, a1: d_engine_net::Operation, a2: bool, a3: tokio::time::Instant) -> d_engine_net::Result<d_engine_net::Operated> { <d_engine_net::Connection>::operate(a0, a1, a2, a3).await }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Connection>() };
async fn f499(a0: & str, a1: bool) -> d_engine_net::Result<d_engine_net::Download> { <d_engine_net::Download>::open(a0, a1).await }
fn f500<'s>(a0: &'s d_engine_net::Download) -> &'s d_engine_net::SnapshotHead { <d_engine_net::Download>::head(a0) }
async fn f501(a0: & mut d_engine_net::Download) -> d_engine_net::Result<Option<bytes::Bytes>> { <d_engine_net::Download>::next(a0).await }
const _: fn() = || { fn is<T: Send + Sync + d_engine_net::SnapshotSource + std::fmt::Debug>() {} is::<d_engine_net::Download>() };
fn f503(node: u64, metadata: d_engine_core::SnapshotMetadata, digest: d_engine_core::SnapshotChecksum) -> d_engine_net::SnapshotHead { d_engine_net::SnapshotHead { node, metadata, digest } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::SnapshotHead>() };
const _: () = { #[derive(Debug)] struct Mine;  impl d_engine_net::SnapshotSource for Mine { fn head(self: & Self) -> d_engine_net::SnapshotHead { loop {} } fn next<'life0, 'async_trait>(self: &'life0 mut Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<Option<bytes::Bytes>, String>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } } };
fn f506(of: d_engine_net::ClientError) { match of { d_engine_net::ClientError::NotLeader { leader: _, .. } | d_engine_net::ClientError::Busy | d_engine_net::ClientError::Unknown | d_engine_net::ClientError::Rejected { why: _, .. } | d_engine_net::ClientError::Unavailable { why: _, .. } | d_engine_net::ClientError::ShuttingDown => {} #[allow(unreachable_patterns)] _ => {} } }
fn f507(a0: impl Into<String>) -> d_engine_net::ClientError { <d_engine_net::ClientError>::malformed(a0) }
fn f508(a0: impl Into<String>) -> d_engine_net::ClientError { <d_engine_net::ClientError>::unavailable(a0) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_core::KvReject> + From<d_engine_net::MembershipError> + From<d_engine_net::Reason> + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_net::ClientError>() };
fn f510(node: u64, address: String) -> d_engine_net::LeaderHint { d_engine_net::LeaderHint { node, address } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_net::LeaderHint>() };
fn f512(of: d_engine_net::Reason) { match of { d_engine_net::Reason::EmptyKey | d_engine_net::Reason::KeyTooLarge { len: _, limit: _, .. } | d_engine_net::Reason::ValueTooLarge { len: _, limit: _, .. } | d_engine_net::Reason::TooLarge { len: _, limit: _, .. } | d_engine_net::Reason::TxnTooLarge { len: _, limit: _, .. } | d_engine_net::Reason::DuplicateKey { key: _, .. } | d_engine_net::Reason::KeyNotFound { key: _, .. } | d_engine_net::Reason::LeaseNotFound { id: _, .. } | d_engine_net::Reason::LeaseExists { id: _, .. } | d_engine_net::Reason::InvalidTtl { ttl_ms: _, limit_ms: _, .. } | d_engine_net::Reason::TooManyLeases { len: _, limit: _, .. } | d_engine_net::Reason::SessionExpired { session: _, .. } | d_engine_net::Reason::OutOfWindow { sequence: _, lowest: _, highest: _, .. } | d_engine_net::Reason::ResultTooLarge { limit: _, .. } | d_engine_net::Reason::Compacted { first_revision: _, .. } | d_engine_net::Reason::Malformed { why: _, .. } | d_engine_net::Reason::Unsupported { why: _, .. } | d_engine_net::Reason::Membership(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_core::KvReject> + From<d_engine_net::MembershipError> + From<d_engine_net::Reason> + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_net::Reason>() };
fn f514(protocol_min: u32, protocol_max: u32, feature_level: u32, cluster: u128, group: u64, node: u64, incarnation: u128, election_timeout_min_ms: u64, clock_drift_ppm: u32, address: String, is_advertised: bool) -> d_engine_net::Hello { d_engine_net::Hello { protocol_min, protocol_max, feature_level, cluster, group, node, incarnation, election_timeout_min_ms, clock_drift_ppm, address, is_advertised } }
fn f515(a0: u64, a1: u128) -> d_engine_net::Hello { <d_engine_net::Hello>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Hello>() };
fn f517(count: u64, index: u64, revision: u64) -> d_engine_net::Counted { d_engine_net::Counted { count, index, revision } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Counted>() };
fn f519(succeeded: bool, results: Vec<d_engine_core::command::KvOpResult>, index: u64, revision: u64) -> d_engine_net::Decided { d_engine_net::Decided { succeeded, results, index, revision } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Decided>() };
fn f521(a0: impl Into<bytes::Bytes>) -> d_engine_net::Delete { <d_engine_net::Delete>::key(a0) }
fn f522(a0: impl Into<bytes::Bytes>, a1: impl Into<bytes::Bytes>) -> d_engine_net::Delete { <d_engine_net::Delete>::between(a0, a1) }
fn f523(a0: impl Into<bytes::Bytes>) -> d_engine_net::Delete { <d_engine_net::Delete>::prefix(a0) }
fn f524(a0: d_engine_core::command::KeySpan) -> d_engine_net::Delete { <d_engine_net::Delete>::span(a0) }
fn f525(a0: d_engine_net::Delete) -> d_engine_net::Delete { <d_engine_net::Delete>::prev(a0) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_net::Delete> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Delete>() };
fn f527(existed: bool, index: u64, revision: u64) -> d_engine_net::Deleted { d_engine_net::Deleted { existed, index, revision } }
fn f528(a0: bool, a1: u64, a2: u64) -> d_engine_net::Deleted { <d_engine_net::Deleted>::new(a0, a1, a2) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Deleted>() };
fn f530(digest: [u8; 32], keys: u64, revision: u64, applied: d_engine_core::LogId) -> d_engine_net::Digest { d_engine_net::Digest { digest, keys, revision, applied } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Digest>() };
fn f532(value: Option<bytes::Bytes>, record: Option<d_engine_core::KvRecord>, index: u64, revision: u64) -> d_engine_net::Got { d_engine_net::Got { value, record, index, revision } }
fn f533(a0: Option<d_engine_core::KvRecord>, a1: u64, a2: u64) -> d_engine_net::Got { <d_engine_net::Got>::new(a0, a1, a2) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Got>() };
fn f535(id: u64, ttl: std::time::Duration, index: u64, revision: u64) -> d_engine_net::Granted { d_engine_net::Granted { id, ttl, index, revision } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Granted>() };
fn f537(ttl: std::time::Duration, index: u64, revision: u64) -> d_engine_net::KeptAlive { d_engine_net::KeptAlive { ttl, index, revision } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::KeptAlive>() };
fn f539(a0: std::sync::Arc<dyn d_engine_net::KvCalls>) -> d_engine_net::KeyValue { <d_engine_net::KeyValue>::new(a0) }
async fn f540(a0: & d_engine_net::KeyValue, a1: impl Into<bytes::Bytes>, a2: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Written> { <d_engine_net::KeyValue>::put(a0, a1, a2).await }
async fn f541(a0: & d_engine_net::KeyValue, a1: d_engine_net::Put) -> d_engine_net::Result<d_engine_net::Replaced> { <d_engine_net::KeyValue>::put_with(a0, a1).await }
async fn f542(a0: & d_engine_net::KeyValue, a1: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Deleted> { <d_engine_net::KeyValue>::delete(a0, a1).await }
async fn f543(a0: & d_engine_net::KeyValue, a1: d_engine_net::Delete) -> d_engine_net::Result<d_engine_net::Removed> { <d_engine_net::KeyValue>::delete_range(a0, a1).await }
async fn f544(a0: & d_engine_net::KeyValue, a1: impl Into<bytes::Bytes>, a2: Option<bytes::Bytes>, a3: Option<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Swapped> { <d_engine_net::KeyValue>::cas(a0, a1, a2, a3).await }
async fn f545(a0: & d_engine_net::KeyValue, a1: d_engine_net::Txn) -> d_engine_net::Result<d_engine_net::Decided> { <d_engine_net::KeyValue>::txn(a0, a1).await }
async fn f546(a0: & d_engine_net::KeyValue, a1: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Got> { <d_engine_net::KeyValue>::get(a0, a1).await }
async fn f547(a0: & d_engine_net::KeyValue, a1: impl Into<bytes::Bytes>) -> d_engine_net::Result<d_engine_net::Got> { <d_engine_net::KeyValue>::get_local(a0, a1).await }
async fn f548(a0: & d_engine_net::KeyValue, a1: impl Into<bytes::Bytes>, a2: d_engine_net::ReadMode) -> d_engine_net::Result<d_engine_net::Got> { <d_engine_net::KeyValue>::get_in_mode(a0, a1, a2).await }
async fn f549(a0: & d_engine_net::KeyValue, a1: d_engine_net::Range) -> d_engine_net::Result<d_engine_net::Listed> { <d_engine_net::KeyValue>::range(a0, a1).await }
async fn f550(a0: & d_engine_net::KeyValue, a1: d_engine_net::Range) -> d_engine_net::Result<d_engine_net::Counted> { <d_engine_net::KeyValue>::count(a0, a1).await }
async fn f551(a0: & d_engine_net::KeyValue) -> d_engine_net::Result<d_engine_net::Digest> { <d_engine_net::KeyValue>::digest(a0).await }
async fn f552(a0: & d_engine_net::KeyValue, a1: std::time::Duration) -> d_engine_net::Result<d_engine_net::Granted> { <d_engine_net::KeyValue>::lease_grant(a0, a1).await }
async fn f553(a0: & d_engine_net::KeyValue, a1: u64, a2: std::time::Duration) -> d_engine_net::Result<d_engine_net::Granted> { <d_engine_net::KeyValue>::lease_grant_as(a0, a1, a2).await }
async fn f554(a0: & d_engine_net::KeyValue, a1: u64) -> d_engine_net::Result<d_engine_net::Revoked> { <d_engine_net::KeyValue>::lease_revoke(a0, a1).await }
async fn f555(a0: & d_engine_net::KeyValue, a1: u64) -> d_engine_net::Result<d_engine_net::KeptAlive> { <d_engine_net::KeyValue>::lease_keep_alive(a0, a1).await }
async fn f556(a0: & d_engine_net::KeyValue, a1: & [u64]) -> d_engine_net::Result<(d_engine_core::LogId, Vec<std::time::Duration>, )> { <d_engine_net::KeyValue>::lease_keep_alive_all(a0, a1).await }
async fn f557(a0: & d_engine_net::KeyValue, a1: u64, a2: bool) -> d_engine_net::Result<d_engine_net::Leased> { <d_engine_net::KeyValue>::lease_time_to_live(a0, a1, a2).await }
async fn f558(a0: & d_engine_net::KeyValue, a1: u64, a2: u32) -> d_engine_net::Result<d_engine_net::LeasesListed> { <d_engine_net::KeyValue>::lease_list(a0, a1, a2).await }
async fn f559(a0: & d_engine_net::KeyValue, a1: d_engine_net::Watch) -> d_engine_net::Result<d_engine_net::Watcher> { <d_engine_net::KeyValue>::watch(a0, a1).await }
async fn f560(a0: & d_engine_net::KeyValue) -> d_engine_net::Result<d_engine_net::Session> { <d_engine_net::KeyValue>::session(a0).await }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::KeyValue>() };
fn f562<S: d_engine_net::KvCalls>(a0: & S, a1: & d_engine_core::KvQuery, a2: d_engine_net::ReadMode) -> Option<d_engine_net::Result<(d_engine_core::LogId, d_engine_core::KvAnswer, )>> { <S as d_engine_net::KvCalls>::ask_at_once(a0, a1, a2) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_net::KvCalls for Mine { fn propose<'life0, 'async_trait>(self: &'life0 Self, _a1: d_engine_core::KvRequest, _a2: tokio::time::Instant) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<(d_engine_core::LogId, d_engine_core::KvOutcome, )>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn ask<'life0, 'async_trait>(self: &'life0 Self, _a1: d_engine_core::KvQuery, _a2: d_engine_net::ReadMode) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<(d_engine_core::LogId, d_engine_core::KvAnswer, )>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn watch<'life0, 'async_trait>(self: &'life0 Self, _a1: d_engine_core::command::KvWatch) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<d_engine_net::WatchStream>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn timeout(self: & Self) -> std::time::Duration { loop {} } } };
fn f564(lease: Option<d_engine_core::command::KvLease>, index: u64, revision: u64) -> d_engine_net::Leased { d_engine_net::Leased { lease, index, revision } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Leased>() };
fn f566(ids: Vec<u64>, more: bool, index: u64, revision: u64) -> d_engine_net::LeasesListed { d_engine_net::LeasesListed { ids, more, index, revision } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::LeasesListed>() };
fn f568(records: Vec<d_engine_core::KvRecord>, more: bool, index: u64, revision: u64) -> d_engine_net::Listed { d_engine_net::Listed { records, more, index, revision } }
fn f569(a0: Vec<d_engine_core::KvRecord>, a1: bool, a2: u64, a3: u64) -> d_engine_net::Listed { <d_engine_net::Listed>::new(a0, a1, a2, a3) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Listed>() };
fn f571(a0: impl Into<bytes::Bytes>, a1: impl Into<bytes::Bytes>) -> d_engine_net::Put { <d_engine_net::Put>::new(a0, a1) }
fn f572(a0: impl Into<bytes::Bytes>) -> d_engine_net::Put { <d_engine_net::Put>::keep_value(a0) }
fn f573(a0: d_engine_net::Put, a1: u64) -> d_engine_net::Put { <d_engine_net::Put>::lease(a0, a1) }
fn f574(a0: d_engine_net::Put) -> d_engine_net::Put { <d_engine_net::Put>::keep_lease(a0) }
fn f575(a0: d_engine_net::Put, a1: std::time::Duration) -> d_engine_net::Put { <d_engine_net::Put>::ttl(a0, a1) }
fn f576(a0: d_engine_net::Put) -> d_engine_net::Put { <d_engine_net::Put>::prev(a0) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_net::Put> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Put>() };
fn f578(start: bytes::Bytes, end: Option<bytes::Bytes>, after: Option<bytes::Bytes>, limit: u32, reverse: bool, keys_only: bool, mode: d_engine_net::ReadMode) -> d_engine_net::Range { d_engine_net::Range { start, end, after, limit, reverse, keys_only, mode } }
fn f579() -> d_engine_net::Range { <d_engine_net::Range>::all() }
fn f580(a0: impl Into<bytes::Bytes>) -> d_engine_net::Range { <d_engine_net::Range>::key(a0) }
fn f581(a0: impl Into<bytes::Bytes>, a1: impl Into<bytes::Bytes>) -> d_engine_net::Range { <d_engine_net::Range>::between(a0, a1) }
fn f582(a0: impl Into<bytes::Bytes>) -> d_engine_net::Range { <d_engine_net::Range>::prefix(a0) }
fn f583(a0: d_engine_core::command::KeySpan) -> d_engine_net::Range { <d_engine_net::Range>::span(a0) }
fn f584(a0: d_engine_net::Range, a1: impl Into<bytes::Bytes>) -> d_engine_net::Range { <d_engine_net::Range>::after(a0, a1) }
fn f585(a0: d_engine_net::Range, a1: u32) -> d_engine_net::Range { <d_engine_net::Range>::limit(a0, a1) }
fn f586(a0: d_engine_net::Range) -> d_engine_net::Range { <d_engine_net::Range>::reverse(a0) }
fn f587(a0: d_engine_net::Range) -> d_engine_net::Range { <d_engine_net::Range>::keys_only(a0) }
fn f588(a0: d_engine_net::Range) -> d_engine_net::Range { <d_engine_net::Range>::local(a0) }
fn f589(a0: d_engine_net::Range, a1: d_engine_net::ReadMode) -> d_engine_net::Range { <d_engine_net::Range>::mode(a0, a1) }
const _: fn() = || { fn is<T: Clone + Default + Eq + From<d_engine_net::Range> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Range>() };
fn f591(deleted: u64, prev: Vec<d_engine_core::KvRecord>, index: u64, revision: u64) -> d_engine_net::Removed { d_engine_net::Removed { deleted, prev, index, revision } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Removed>() };
fn f593(prev: Option<d_engine_core::KvRecord>, lease: u64, index: u64, revision: u64) -> d_engine_net::Replaced { d_engine_net::Replaced { prev, lease, index, revision } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Replaced>() };
fn f595(keys: u64, index: u64, revision: u64) -> d_engine_net::Revoked { d_engine_net::Revoked { keys, index, revision } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Revoked>() };
fn f597(a0: & d_engine_net::Session) -> u64 { <d_engine_net::Session>::id(a0) }
async fn f598(a0: d_engine_net::Session) -> d_engine_net::Result<()> { <d_engine_net::Session>::close(a0).await }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug + std::ops::Deref>() {} is::<d_engine_net::Session>() };
fn f600(succeeded: bool, current: Option<bytes::Bytes>, index: u64, revision: u64) -> d_engine_net::Swapped { d_engine_net::Swapped { succeeded, current, index, revision } }
fn f601(a0: bool, a1: Option<bytes::Bytes>, a2: u64, a3: u64) -> d_engine_net::Swapped { <d_engine_net::Swapped>::new(a0, a1, a2, a3) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Swapped>() };
fn f603() -> d_engine_net::Txn { <d_engine_net::Txn>::new() }
fn f604(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>, a2: d_engine_core::command::Relation, a3: impl Into<bytes::Bytes>) -> d_engine_net::Txn { <d_engine_net::Txn>::if_value(a0, a1, a2, a3) }
fn f605(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>) -> d_engine_net::Txn { <d_engine_net::Txn>::if_exists(a0, a1) }
fn f606(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>) -> d_engine_net::Txn { <d_engine_net::Txn>::if_absent(a0, a1) }
fn f607(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>, a2: d_engine_core::command::Relation, a3: u64) -> d_engine_net::Txn { <d_engine_net::Txn>::if_version(a0, a1, a2, a3) }
fn f608(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>, a2: d_engine_core::command::Relation, a3: u64) -> d_engine_net::Txn { <d_engine_net::Txn>::if_create_revision(a0, a1, a2, a3) }
fn f609(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>, a2: d_engine_core::command::Relation, a3: u64) -> d_engine_net::Txn { <d_engine_net::Txn>::if_mod_revision(a0, a1, a2, a3) }
fn f610(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>, a2: d_engine_core::command::Relation, a3: u64) -> d_engine_net::Txn { <d_engine_net::Txn>::if_lease(a0, a1, a2, a3) }
fn f611(a0: d_engine_net::Txn, a1: d_engine_core::command::KvCompare) -> d_engine_net::Txn { <d_engine_net::Txn>::compare(a0, a1) }
fn f612(a0: d_engine_net::Txn, a1: impl Into<d_engine_core::command::KvOp>) -> d_engine_net::Txn { <d_engine_net::Txn>::then(a0, a1) }
fn f613(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>, a2: impl Into<bytes::Bytes>) -> d_engine_net::Txn { <d_engine_net::Txn>::then_put(a0, a1, a2) }
fn f614(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>) -> d_engine_net::Txn { <d_engine_net::Txn>::then_delete(a0, a1) }
fn f615(a0: d_engine_net::Txn, a1: impl Into<d_engine_core::command::KvOp>) -> d_engine_net::Txn { <d_engine_net::Txn>::otherwise(a0, a1) }
fn f616(a0: d_engine_net::Txn, a1: impl Into<bytes::Bytes>) -> d_engine_net::Txn { <d_engine_net::Txn>::otherwise_get(a0, a1) }
const _: fn() = || { fn is<T: Clone + Default + Eq + From<d_engine_core::command::KvTxn> + From<d_engine_net::Txn> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Txn>() };
fn f618() -> d_engine_net::Watch { <d_engine_net::Watch>::all() }
fn f619(a0: impl Into<bytes::Bytes>) -> d_engine_net::Watch { <d_engine_net::Watch>::key(a0) }
fn f620(a0: impl Into<bytes::Bytes>) -> d_engine_net::Watch { <d_engine_net::Watch>::prefix(a0) }
fn f621(a0: impl Into<bytes::Bytes>, a1: impl Into<bytes::Bytes>) -> d_engine_net::Watch { <d_engine_net::Watch>::between(a0, a1) }
fn f622(a0: d_engine_core::command::KeySpan) -> d_engine_net::Watch { <d_engine_net::Watch>::span(a0) }
fn f623(a0: d_engine_net::Watch, a1: u64) -> d_engine_net::Watch { <d_engine_net::Watch>::since(a0, a1) }
fn f624(a0: d_engine_net::Watch) -> d_engine_net::Watch { <d_engine_net::Watch>::prev(a0) }
fn f625(a0: d_engine_net::Watch) -> d_engine_net::Watch { <d_engine_net::Watch>::progress(a0) }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_net::Watch> + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Watch>() };
fn f627(of: d_engine_net::Watched) { match of { d_engine_net::Watched::Changes { revision: _, changes: _, more: _, .. } | d_engine_net::Watched::Progress { revision: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Watched>() };
fn f629(a0: & d_engine_net::Watcher) -> u64 { <d_engine_net::Watcher>::revision(a0) }
async fn f630(a0: & mut d_engine_net::Watcher) -> d_engine_net::Result<d_engine_net::Watched> { <d_engine_net::Watcher>::next(a0).await }
const _: fn() = || { fn is<T: Send + std::fmt::Debug>() {} is::<d_engine_net::Watcher>() };
fn f632(index: u64, revision: u64) -> d_engine_net::Written { d_engine_net::Written { index, revision } }
fn f633(a0: u64, a1: u64) -> d_engine_net::Written { <d_engine_net::Written>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Written>() };
fn f635(a0: d_engine_net::Reply) -> d_engine_net::Result<(d_engine_core::LogId, d_engine_core::KvAnswer, )> { d_engine_net::answer_of(a0) }
fn f636(a0: d_engine_net::Reply) -> d_engine_net::Result<(d_engine_core::LogId, d_engine_core::KvOutcome, )> { d_engine_net::outcome_of(a0) }
fn f637() -> (Box<dyn d_engine_core::WatchSink>, d_engine_net::WatchStream, ) { d_engine_net::watch_queue() }
fn f638(of: d_engine_net::MembershipError) { match of { d_engine_net::MembershipError::UnknownMember { node: _, .. } | d_engine_net::MembershipError::AlreadyMember { node: _, .. } | d_engine_net::MembershipError::OtherDirectory { node: _, .. } | d_engine_net::MembershipError::LastVoter { node: _, .. } | d_engine_net::MembershipError::QuorumLost { node: _, voters: _, answering: _, needed: _, .. } | d_engine_net::MembershipError::NotCaughtUp { node: _, matched: _, last: _, .. } | d_engine_net::MembershipError::InProgress { index: _, .. } | d_engine_net::MembershipError::NoChange | d_engine_net::MembershipError::TooOld { node: _, offers: _, needs: _, .. } | d_engine_net::MembershipError::Unreachable { node: _, address: _, why: _, .. } | d_engine_net::MembershipError::OtherCluster { node: _, address: _, theirs: _, ours: _, .. } | d_engine_net::MembershipError::OtherNode { node: _, address: _, found: _, .. } | d_engine_net::MembershipError::NotTransferred { node: _, why: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + From<d_engine_net::MembershipError> + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_net::MembershipError>() };
fn f640(of: d_engine_net::Operated) -> (u64, ) { (of.index, ) }
fn f641(a0: u64) -> d_engine_net::Operated { <d_engine_net::Operated>::new(a0) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Operated>() };
fn f643(of: d_engine_net::Operation) { match of { d_engine_net::Operation::AddLearner { node: _, address: _, promote: _, .. } | d_engine_net::Operation::Promote { node: _, .. } | d_engine_net::Operation::Remove { node: _, .. } | d_engine_net::Operation::Replace { old: _, node: _, address: _, promote: _, .. } | d_engine_net::Operation::Move { node: _, address: _, .. } | d_engine_net::Operation::Transfer { to: _, .. } | d_engine_net::Operation::MakeSnapshot => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Operation>() };
fn f645(of: d_engine_net::PeerEvent) { match of { d_engine_net::PeerEvent::Messages { from: _, messages: _, .. } | d_engine_net::PeerEvent::Unreachable { to: _, why: _, .. } | d_engine_net::PeerEvent::Hello { hello: _, .. } | d_engine_net::PeerEvent::Connected { to: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::PeerEvent>() };
fn f647(a0: tokio::sync::watch::Receiver<d_engine_net::Hello>, a1: d_engine_net::PeerSink) -> d_engine_net::Peers { <d_engine_net::Peers>::start(a0, a1) }
fn f648(a0: & d_engine_net::Peers, a1: Vec<(u64, String, )>) { <d_engine_net::Peers>::set_addresses(a0, a1) }
fn f649(a0: & d_engine_net::Peers, a1: impl IntoIterator<Item = (u64, d_engine_raft::Message, )>) { <d_engine_net::Peers>::send(a0, a1) }
async fn f650(a0: & d_engine_net::Peers, a1: u64, a2: d_engine_net::SnapshotOffer) -> Result<d_engine_net::SnapshotAnswer, String> { <d_engine_net::Peers>::offer_snapshot(a0, a1, a2).await }
async fn f651(a0: & d_engine_net::Peers) { <d_engine_net::Peers>::shutdown(a0).await }
const _: fn() = || { fn is<T: Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Peers>() };
const _: fn() = || { fn is<T: Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_net::ServeError>() };
async fn f654(a0: tokio::net::TcpListener, a1: std::sync::Arc<dyn d_engine_net::NodeService>, a2: std::sync::Arc<d_engine_net::Peers>, a3: impl std::future::Future<Output = ()> + Send + 'static) -> Result<(), d_engine_net::ServeError> { d_engine_net::serve(a0, a1, a2, a3).await }
fn f655(node: u64, address: String, kind: String, matched: Option<u64>, silent_for_ms: Option<u64>, incarnation: u128, snapshot: Option<d_engine_net::TransferProgress>) -> d_engine_net::MemberStatus { d_engine_net::MemberStatus { node, address, kind, matched, silent_for_ms, incarnation, snapshot } }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::MemberStatus>() };
fn f657<'life0, 'async_trait, S: d_engine_net::NodeService>(a0: &'life0 S, a1: d_engine_core::KvQuery, a2: d_engine_net::ReadMode) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<(d_engine_core::LogId, d_engine_core::KvAnswer, )>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_net::NodeService>::ask(a0, a1, a2) }
fn f658<S: d_engine_net::NodeService>(a0: & S) -> d_engine_net::Result<()> { <S as d_engine_net::NodeService>::check_leads(a0) }
fn f659<S: d_engine_net::NodeService>(a0: & S, a1: bytes::Bytes, a2: Box<dyn d_engine_core::WatchSink>) -> d_engine_net::Result<()> { <S as d_engine_net::NodeService>::watch(a0, a1, a2) }
fn f660<'life0, 'async_trait, S: d_engine_net::NodeService>(a0: &'life0 S, a1: d_engine_net::Operation, a2: bool) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<d_engine_net::Operated>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_net::NodeService>::operate(a0, a1, a2) }
fn f661<'life0, 'async_trait, S: d_engine_net::NodeService>(a0: &'life0 S, a1: d_engine_net::SnapshotOffer) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<d_engine_net::SnapshotAnswer, String>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_net::NodeService>::take_snapshot(a0, a1) }
fn f662<'life0, 'async_trait, S: d_engine_net::NodeService>(a0: &'life0 S, a1: bool) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<Box<dyn d_engine_net::SnapshotSource>>> + Send + 'async_trait>> where S: 'async_trait, 'life0: 'async_trait { <S as d_engine_net::NodeService>::fetch_snapshot(a0, a1) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_net::NodeService for Mine { fn propose<'life0, 'async_trait>(self: &'life0 Self, _a1: bytes::Bytes, _a2: bool) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<d_engine_net::Reply>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn read<'life0, 'async_trait>(self: &'life0 Self, _a1: bytes::Bytes, _a2: d_engine_net::ReadMode) -> std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_net::Result<d_engine_net::Reply>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn check_key_value(self: & Self) -> d_engine_net::Result<()> { loop {} } fn status(self: & Self) -> d_engine_net::NodeStatus { loop {} } fn max_value_len(self: & Self) -> usize { loop {} } } };
fn f664(node: u64, cluster: u128, incarnation: u128, role: String, term: u64, leader: Option<u64>, commit: u64, applied: u64, persisted: u64, last: u64, members: Vec<d_engine_net::MemberStatus>, failure: Option<String>, waiting_for: Vec<u64>, version: String, pid: u32, sync_micros_p50: Option<u64>, sync_micros_p99: Option<u64>, purged: u64, snapshot: Option<u64>, receiving: Option<d_engine_net::TransferProgress>) -> d_engine_net::NodeStatus { d_engine_net::NodeStatus { node, cluster, incarnation, role, term, leader, commit, applied, persisted, last, members, failure, waiting_for, version, pid, sync_micros_p50, sync_micros_p99, purged, snapshot, receiving } }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::NodeStatus>() };
fn f666(of: d_engine_net::ReadMode) { match of { d_engine_net::ReadMode::Linearizable | d_engine_net::ReadMode::Local | d_engine_net::ReadMode::Lease => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_net::ReadMode>() };
fn f668(at: d_engine_core::LogId, response: bytes::Bytes) -> d_engine_net::Reply { d_engine_net::Reply { at, response } }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::Reply>() };
fn f670(done: u64, total: u64) -> d_engine_net::TransferProgress { d_engine_net::TransferProgress { done, total } }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::TransferProgress>() };
fn f672(of: d_engine_net::SnapshotAnswer) { match of { d_engine_net::SnapshotAnswer::Held(_) | d_engine_net::SnapshotAnswer::Accepted(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Send>() {} is::<d_engine_net::SnapshotAnswer>() };
fn f674(from: u64, term: u64, metadata: d_engine_core::SnapshotMetadata, digest: d_engine_core::SnapshotChecksum) -> d_engine_net::SnapshotOffer { d_engine_net::SnapshotOffer { from, term, metadata, digest } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_net::SnapshotOffer>() };
const _: () = { #[derive(Debug)] struct Mine;  impl d_engine_net::SnapshotSink for Mine { fn offset(self: & Self) -> u64 { loop {} } fn write<'life0, 'async_trait>(self: &'life0 mut Self, _a1: u64, _a2: bytes::Bytes) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), String>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn finish<'async_trait>(self: Box<Self>) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<Option<d_engine_core::LogId>, String>> + Send + 'async_trait>> where Self: 'async_trait { loop {} } } };
async fn f677(a0: & str, a1: & d_engine_net::Hello, a2: u64, a3: d_engine_net::SnapshotOffer) -> Result<d_engine_net::SnapshotAnswer, String> { d_engine_net::offer_snapshot(a0, a1, a2, a3).await }
const _: std::ops::RangeInclusive<u32> = d_engine_net::PROTOCOL_VERSIONS;
const _: usize = d_engine_net::COMMAND_LEN_MAX;
const _: usize = d_engine_net::ENTRIES_LEN_MAX;
const _: usize = d_engine_net::SNAPSHOT_CHUNK_LEN_MAX;
use d_engine_raft::{Action as _, Answer as _, Append as _, AppendOutcome as _, AppendReply as _, BadMessages as _, Body as _, Boot as _, Change as _, ChangeError as _, Command as _, Config as _, ConfigError as _, Driver as _, Event as _, FEATURE_LEVEL as _, Input as _, Message as _, Mutant as _, NodeId as _, PeerStatus as _, Raft as _, Rejection as _, Restored as _, Resume as _, Role as _, SnapshotTask as _, StartError as _, Status as _, VoteRequest as _, Write as _, has_quorum as _, quorum_value as _};
fn f682(of: d_engine_raft::Action) { match of { d_engine_raft::Action::Write(_) | d_engine_raft::Action::Send { to: _, message: _, .. } | d_engine_raft::Action::SendEntries { to: _, term: _, append: _, entries_term: _, last: _, .. } | d_engine_raft::Action::Snapshot(_) | d_engine_raft::Action::Apply { up_to: _, .. } | d_engine_raft::Action::Answer(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Action>() };
fn f684(of: d_engine_raft::Answer) { match of { d_engine_raft::Answer::Accepted { id: _, at: _, .. } | d_engine_raft::Answer::ReadReady { id: _, index: _, .. } | d_engine_raft::Answer::Changed { id: _, index: _, .. } | d_engine_raft::Answer::Lost { id: _, .. } | d_engine_raft::Answer::Transferred { id: _, .. } | d_engine_raft::Answer::Rejected { id: _, why: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Answer>() };
fn f686(of: d_engine_raft::SnapshotTask) { match of { d_engine_raft::SnapshotTask::Send { to: _, session: _, term: _, .. } | d_engine_raft::SnapshotTask::Install { last_included: _, .. } | d_engine_raft::SnapshotTask::Discard { last_included: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::SnapshotTask>() };
fn f688(seq: u64, hard_state: Option<d_engine_core::HardState>, purge: Option<d_engine_core::LogId>, replace_from: Option<u64>, entries: Vec<d_engine_core::Entry>) -> d_engine_raft::Write { d_engine_raft::Write { seq, hard_state, purge, replace_from, entries } }
const _: fn() = || { fn is<T: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Write>() };
fn f690(of: d_engine_raft::Change) { match of { d_engine_raft::Change::AddLearner { node: _, incarnation: _, address: _, .. } | d_engine_raft::Change::Promote { node: _, .. } | d_engine_raft::Change::Remove { node: _, .. } | d_engine_raft::Change::Replace { old: _, node: _, incarnation: _, address: _, .. } | d_engine_raft::Change::SetAddress { node: _, address: _, .. } | d_engine_raft::Change::SetVoters { voters: _, .. } | d_engine_raft::Change::RaiseFeatureLevel { level: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
fn f691(a0: & d_engine_raft::Change, a1: & d_engine_core::Membership) -> bool { <d_engine_raft::Change>::is_done_in(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Change>() };
fn f693(of: d_engine_raft::ChangeError) { match of { d_engine_raft::ChangeError::InProgress { index: _, .. } | d_engine_raft::ChangeError::BaseMoved { expected: _, found: _, .. } | d_engine_raft::ChangeError::LeaderIsNew | d_engine_raft::ChangeError::UnknownMember { node: _, .. } | d_engine_raft::ChangeError::AlreadyMember { node: _, .. } | d_engine_raft::ChangeError::NoChange { index: _, .. } | d_engine_raft::ChangeError::NoVoters | d_engine_raft::ChangeError::NotCaughtUp { node: _, matched: _, last: _, .. } | d_engine_raft::ChangeError::TooOld { node: _, offers: _, needs: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_raft::ChangeError>() };
fn f695(node: d_engine_raft::NodeId, address: String, founders: Vec<(d_engine_raft::NodeId, String, )>, join: bool, election_timeout_min: std::time::Duration, election_timeout_max: std::time::Duration, heartbeat_interval: std::time::Duration, lease: bool, feature_level: u32, clock_drift_ppm: u32, max_inflight_messages: usize, max_inflight_bytes: usize, max_message_bytes: usize, max_unapplied_bytes: usize, max_command_bytes: usize, max_pending_reads: usize, max_entries_behind_snapshot: u64, cold_read_bytes: usize, tail_bytes: usize) -> d_engine_raft::Config { d_engine_raft::Config { node, address, founders, join, election_timeout_min, election_timeout_max, heartbeat_interval, lease, feature_level, clock_drift_ppm, max_inflight_messages, max_inflight_bytes, max_message_bytes, max_unapplied_bytes, max_command_bytes, max_pending_reads, max_entries_behind_snapshot, cold_read_bytes, tail_bytes, ..d_engine_raft::Config::new(1, String::new()) } }
fn f696(a0: d_engine_raft::NodeId, a1: impl Into<String>) -> d_engine_raft::Config { <d_engine_raft::Config>::new(a0, a1) }
fn f697(a0: & d_engine_raft::Config) -> Vec<d_engine_raft::ConfigError> { <d_engine_raft::Config>::errors(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Config>() };
fn f699(key: String, why: String) -> d_engine_raft::ConfigError { d_engine_raft::ConfigError { key, why } }
fn f700(a0: impl Into<String>, a1: impl Into<String>) -> d_engine_raft::ConfigError { <d_engine_raft::ConfigError>::new(a0, a1) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_raft::ConfigError>() };
const _: u32 = d_engine_raft::FEATURE_LEVEL;
fn f703(of: d_engine_raft::Command) { match of { d_engine_raft::Command::Write(_) | d_engine_raft::Command::Send { to: _, message: _, .. } | d_engine_raft::Command::ReadLog { ticket: _, first: _, last: _, max_bytes: _, .. } | d_engine_raft::Command::Apply { first: _, last: _, entries: _, .. } | d_engine_raft::Command::Snapshot(_) | d_engine_raft::Command::Answer(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Command>() };
fn f705(a0: d_engine_raft::Config, a1: d_engine_raft::Restored, a2: d_engine_raft::Boot, a3: std::time::Duration) -> Result<d_engine_raft::Driver, d_engine_raft::StartError> { <d_engine_raft::Driver>::new(a0, a1, a2, a3) }
fn f706(a0: & mut d_engine_raft::Driver, a1: std::time::Duration, a2: impl Into<d_engine_raft::Event>) { <d_engine_raft::Driver>::handle(a0, a1, a2) }
fn f707(a0: & mut d_engine_raft::Driver) -> Option<d_engine_raft::Command> { <d_engine_raft::Driver>::poll(a0) }
fn f708(a0: & d_engine_raft::Driver) -> Option<std::time::Duration> { <d_engine_raft::Driver>::poll_timeout(a0) }
fn f709(a0: & d_engine_raft::Driver, a1: std::time::Duration) -> d_engine_raft::Status { <d_engine_raft::Driver>::status(a0, a1) }
fn f710(a0: & d_engine_raft::Driver) -> (u64, d_engine_raft::Role, Option<d_engine_raft::NodeId>, ) { <d_engine_raft::Driver>::leadership(a0) }
fn f711(a0: & d_engine_raft::Driver) -> Option<(u64, u64, )> { <d_engine_raft::Driver>::uncommitted(a0) }
fn f712(a0: & d_engine_raft::Driver) -> bool { <d_engine_raft::Driver>::is_asking(a0) }
fn f713(a0: & d_engine_raft::Driver) -> bool { <d_engine_raft::Driver>::is_applying(a0) }
fn f714(a0: & d_engine_raft::Driver) -> bool { <d_engine_raft::Driver>::is_apply_full(a0) }
fn f715(a0: & d_engine_raft::Driver) -> bool { <d_engine_raft::Driver>::has_failed(a0) }
fn f716(a0: & d_engine_raft::Driver) -> (u64, Option<std::time::Duration>, ) { <d_engine_raft::Driver>::read_point(a0) }
const _: fn() = || { fn is<T: Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Driver>() };
fn f718(of: d_engine_raft::Event) { match of { d_engine_raft::Event::Input(_) | d_engine_raft::Event::LogRead { ticket: _, entries: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + From<d_engine_raft::Input> + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Event>() };
fn f720(of: d_engine_raft::Input) { match of { d_engine_raft::Input::Message { from: _, message: _, .. } | d_engine_raft::Input::Propose { id: _, command: _, .. } | d_engine_raft::Input::Read { id: _, by_lease: _, .. } | d_engine_raft::Input::ChangeMembership { id: _, base: _, change: _, .. } | d_engine_raft::Input::Transfer { id: _, to: _, .. } | d_engine_raft::Input::Persisted { seq: _, .. } | d_engine_raft::Input::StorageFailed { why: _, .. } | d_engine_raft::Input::StorageFull { why: _, .. } | d_engine_raft::Input::StorageFreed | d_engine_raft::Input::Applied { index: _, .. } | d_engine_raft::Input::SnapshotMade { last_included: _, .. } | d_engine_raft::Input::SnapshotSent { to: _, session: _, installed: _, .. } | d_engine_raft::Input::SnapshotReceived { from: _, term: _, last_included: _, membership: _, .. } | d_engine_raft::Input::SnapshotInstalled { last_included: _, ok: _, .. } | d_engine_raft::Input::NotSent { to: _, session: _, fitting: _, .. } | d_engine_raft::Input::PeerHello { from: _, incarnation: _, feature_level: _, .. } | d_engine_raft::Input::Unreachable { to: _, .. } | d_engine_raft::Input::Timeout => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + From<d_engine_raft::Input> + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Input>() };
fn f722(a0: & d_engine_core::Membership, a1: impl Fn(d_engine_raft::NodeId) -> bool) -> bool { d_engine_raft::has_quorum(a0, a1) }
fn f723(a0: & d_engine_core::Membership, a1: impl Fn(d_engine_raft::NodeId) -> u64) -> u64 { d_engine_raft::quorum_value(a0, a1) }
fn f724(session: u64, prev: d_engine_core::LogId, commit: u64, matched: u64, receiver: u128, round: u64, entries: Vec<d_engine_core::Entry>) -> d_engine_raft::Append { d_engine_raft::Append { session, prev, commit, matched, receiver, round, entries } }
fn f725(a0: & d_engine_raft::Append) -> u64 { <d_engine_raft::Append>::end(a0) }
fn f726(a0: & d_engine_raft::Append) -> bool { <d_engine_raft::Append>::is_well_formed(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Append>() };
fn f728(of: d_engine_raft::AppendOutcome) { match of { d_engine_raft::AppendOutcome::Pending | d_engine_raft::AppendOutcome::Accepted { matched: _, .. } | d_engine_raft::AppendOutcome::Rejected { prev: _, hint: _, .. } | d_engine_raft::AppendOutcome::Stale => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::AppendOutcome>() };
fn f730(session: u64, round: u64, outcome: d_engine_raft::AppendOutcome) -> d_engine_raft::AppendReply { d_engine_raft::AppendReply { session, round, outcome } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::AppendReply>() };
fn f732(of: d_engine_raft::Body) { match of { d_engine_raft::Body::FormationProbe | d_engine_raft::Body::FormationEmpty | d_engine_raft::Body::Formation(_) | d_engine_raft::Body::FormationRefused | d_engine_raft::Body::PreVote { next_term: _, round: _, last: _, .. } | d_engine_raft::Body::PreVoteReply { round: _, granted: _, .. } | d_engine_raft::Body::RequestVote(_) | d_engine_raft::Body::VoteReply { granted: _, .. } | d_engine_raft::Body::Append(_) | d_engine_raft::Body::AppendReply(_) | d_engine_raft::Body::TimeoutNow { session: _, .. } | d_engine_raft::Body::Welcome { cluster: _, receiver: _, .. } | d_engine_raft::Body::ReadIndex { nonce: _, counter: _, .. } | d_engine_raft::Body::ReadIndexReply { nonce: _, counter: _, index: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Body>() };
fn f734(term: u64, incarnation: u128, group: u64, body: d_engine_raft::Body) -> d_engine_raft::Message { d_engine_raft::Message { term, incarnation, group, body } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Message>() };
fn f736(last: d_engine_core::LogId, transfer: bool) -> d_engine_raft::VoteRequest { d_engine_raft::VoteRequest { last, transfer } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::VoteRequest>() };
fn f738(of: d_engine_raft::Mutant) { match of { d_engine_raft::Mutant::None | d_engine_raft::Mutant::VoteReplyBeforePersist | d_engine_raft::Mutant::AcknowledgeBeforePersist | d_engine_raft::Mutant::LeaderCountsUnpersisted | d_engine_raft::Mutant::CommitOldTermByCounting | d_engine_raft::Mutant::VoteWithoutLogCheck | d_engine_raft::Mutant::AppendWithoutConsistencyCheck | d_engine_raft::Mutant::AcknowledgeOwnLastIndex | d_engine_raft::Mutant::ReadWithoutRound | d_engine_raft::Mutant::ReadBeforeNoop | d_engine_raft::Mutant::ReleaseHeldAcrossTerms | d_engine_raft::Mutant::PersistedByIndexOnly | d_engine_raft::Mutant::JointUsesOneMajority | d_engine_raft::Mutant::LeaveJointBeforeCommitted | d_engine_raft::Mutant::ChangeBeforeOwnTermCommit | d_engine_raft::Mutant::ChangeFromUncommittedConfig | d_engine_raft::Mutant::MembershipNotRolledBack | d_engine_raft::Mutant::SnapshotKeepsOldMembership | d_engine_raft::Mutant::PurgeBeyondSnapshot | d_engine_raft::Mutant::InstallPurgesBeforeMachine | d_engine_raft::Mutant::InstallBeforeHardState | d_engine_raft::Mutant::ProgressSurvivesReplacement | d_engine_raft::Mutant::CountStrangerIncarnation | d_engine_raft::Mutant::RemovedNeverCampaigns | d_engine_raft::Mutant::LeaseFromConfirmation | d_engine_raft::Mutant::LeaseSurvivesTransfer | d_engine_raft::Mutant::NoStickiness | d_engine_raft::Mutant::VoteAtStartInsideLease | d_engine_raft::Mutant::CommitBeyondMessageEnd | d_engine_raft::Mutant::ApplyBeforePersisted | d_engine_raft::Mutant::TermAndVoteSavedApart | d_engine_raft::Mutant::RejectionMovesMatch | d_engine_raft::Mutant::ReadJoinsRoundUnderWay | d_engine_raft::Mutant::AcceptStaleTerm | d_engine_raft::Mutant::StrangerAcceptsWelcome | d_engine_raft::Mutant::PromisesOvertakeFullDisk | d_engine_raft::Mutant::NoCheckQuorum | d_engine_raft::Mutant::TransferTakesProposals | d_engine_raft::Mutant::HintMovesNextBelowMatch | d_engine_raft::Mutant::OldSessionsCount | d_engine_raft::Mutant::ForeignNonceCounts | d_engine_raft::Mutant::LearnersCount | d_engine_raft::Mutant::TruncateWithoutConflict | d_engine_raft::Mutant::VoteForgottenAtStart | d_engine_raft::Mutant::RefusedVoteCounts => {} #[allow(unreachable_patterns)] _ => {} } }
const _: &'static [d_engine_raft::Mutant] = <d_engine_raft::Mutant>::ALL;
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Mutant>() };
fn f741(a0: d_engine_raft::Config, a1: d_engine_raft::Restored, a2: d_engine_raft::Boot, a3: std::time::Duration) -> Result<d_engine_raft::Raft, d_engine_raft::StartError> { <d_engine_raft::Raft>::new(a0, a1, a2, a3) }
fn f742(a0: & mut d_engine_raft::Raft, a1: std::time::Duration, a2: d_engine_raft::Input) { <d_engine_raft::Raft>::handle(a0, a1, a2) }
fn f743(a0: & mut d_engine_raft::Raft) -> Option<d_engine_raft::Action> { <d_engine_raft::Raft>::poll_action(a0) }
fn f744(a0: & d_engine_raft::Raft) -> Option<std::time::Duration> { <d_engine_raft::Raft>::poll_timeout(a0) }
fn f745(a0: & d_engine_raft::Raft, a1: std::time::Duration) -> d_engine_raft::Status { <d_engine_raft::Raft>::status(a0, a1) }
fn f746(a0: & d_engine_raft::Raft) -> u128 { <d_engine_raft::Raft>::incarnation(a0) }
const _: fn() = || { fn is<T: Clone + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Raft>() };
fn f748(of: d_engine_raft::Rejection) { match of { d_engine_raft::Rejection::NotLeader { leader: _, .. } | d_engine_raft::Rejection::Busy | d_engine_raft::Rejection::HandingOver | d_engine_raft::Rejection::TooLarge { bytes: _, limit: _, .. } | d_engine_raft::Rejection::Change(_) | d_engine_raft::Rejection::NoTransfer { to: _, why: _, .. } | d_engine_raft::Rejection::StorageFull { why: _, .. } | d_engine_raft::Rejection::Unavailable { why: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_raft::Rejection>() };
fn f750(seed: u64, incarnation: u128, cluster: u128) -> d_engine_raft::Boot { d_engine_raft::Boot { seed, incarnation, cluster } }
const _: fn() = || { fn is<T: Clone + Copy + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Boot>() };
fn f752(hard_state: Option<d_engine_core::HardState>, log: d_engine_core::LogSummary, snapshot: Option<(d_engine_core::LogId, d_engine_core::Membership, )>, last_applied: d_engine_core::LogId) -> d_engine_raft::Restored { d_engine_raft::Restored { hard_state, log, snapshot, last_applied } }
fn f753(a0: & d_engine_raft::Restored, a1: d_engine_core::LogId) -> d_engine_raft::Resume { <d_engine_raft::Restored>::resume(a0, a1) }
const _: fn() = || { fn is<T: Clone + Default + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Restored>() };
fn f755(of: d_engine_raft::Resume) { match of { d_engine_raft::Resume::Discard | d_engine_raft::Resume::Install | d_engine_raft::Resume::Purge => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Resume>() };
fn f757(of: d_engine_raft::StartError) { match of { d_engine_raft::StartError::OtherNode { found: _, expected: _, .. } | d_engine_raft::StartError::HardStateLost { last: _, .. } | d_engine_raft::StartError::HardStateUnformed { last: _, .. } | d_engine_raft::StartError::OtherCluster { log: _, hard_state: _, .. } | d_engine_raft::StartError::LogLost { cluster: _, .. } | d_engine_raft::StartError::LogBehindState { applied: _, log: _, .. } | d_engine_raft::StartError::StateBehindLog { purged: _, applied: _, .. } | d_engine_raft::StartError::SnapshotLost { purged: _, snapshot: _, .. } | d_engine_raft::StartError::HardStateOld { term: _, last: _, .. } | d_engine_raft::StartError::NoMembership | d_engine_raft::StartError::Config(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_raft::StartError>() };
fn f759(of: d_engine_raft::BadMessages) -> (u64, u64, u64, u64, u64, u64, u64, ) { (of.other_group, of.impossible, of.malformed, of.stranger, of.rival_leader, of.stale, of.unformed, ) }
const _: fn() = || { fn is<T: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::BadMessages>() };
fn f761(of: d_engine_raft::PeerStatus) -> (d_engine_raft::NodeId, u64, bool, Option<std::time::Duration>, ) { (of.node, of.matched, of.replicating, of.silent_for, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::PeerStatus>() };
fn f763(of: d_engine_raft::Role) { match of { d_engine_raft::Role::Unformed | d_engine_raft::Role::Follower | d_engine_raft::Role::PreCandidate | d_engine_raft::Role::Candidate | d_engine_raft::Role::Leader | d_engine_raft::Role::Failed => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Role>() };
fn f765(of: d_engine_raft::Status) -> (d_engine_raft::NodeId, d_engine_core::Identity, d_engine_raft::Role, u64, Option<d_engine_raft::NodeId>, u64, u64, u64, d_engine_core::LogId, d_engine_core::LogId, d_engine_core::Membership, Vec<d_engine_raft::PeerStatus>, Option<std::time::Duration>, Option<String>, Option<String>, d_engine_raft::BadMessages, Vec<d_engine_raft::NodeId>, ) { (of.node, of.identity, of.role, of.term, of.leader, of.commit, of.applied, of.persisted, of.last, of.purged, of.membership, of.peers, of.lease_until, of.failure, of.full, of.bad_messages, of.waiting_for, ) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_raft::Status>() };
use d_engine_sled::{SledKvStore as _, SledLogStore as _, SledMetaStore as _, SledStorageEngine as _};
fn f767(a0: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine_sled::SledKvStore> { <d_engine_sled::SledKvStore>::open(a0) }
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::KvStore + std::fmt::Debug>() {} is::<d_engine_sled::SledKvStore>() };
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::LogStore + std::fmt::Debug>() {} is::<d_engine_sled::SledLogStore>() };
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::MetaStore + std::fmt::Debug>() {} is::<d_engine_sled::SledMetaStore>() };
fn f771(a0: impl AsRef<std::path::Path>) -> d_engine_core::Result<d_engine_sled::SledStorageEngine> { <d_engine_sled::SledStorageEngine>::open(a0) }
const _: fn() = || { fn is<T: Send + Sync + d_engine_core::StorageEngine + std::fmt::Debug>() {} is::<d_engine_sled::SledStorageEngine>() };
use d_engine_test_suite::{Ext4 as _, LawResult as _, Outcome as _, SimulatedDisk as _, Violation as _, content_digest as _, create_test_entry as _, directory as _, directory::Backend as _, directory::InDirectory as _, directory::OpenEngine as _, directory::OpenKvStore as _, directory::OpenMachine as _, history as _, history::Action as _, history::Answer as _, history::Change as _, history::Key as _, history::Operation as _, history::Seen as _, history::Value as _, history::Verdict as _, history::black_box as _, history::judge as _, history::keys as _, history::witness as _, kv_store_test as _, kv_store_test::KvStoreBuilder as _, kv_store_test::KvStoreTestSuite as _, kv_store_test::laws as _, kv_store_test::laws::a_batch_applies_in_order as _, kv_store_test::laws::a_failed_replace_all_changes_nothing as _, kv_store_test::laws::a_failed_write_or_sync_is_an_error as _, kv_store_test::laws::a_full_disk_is_clean_and_retryable as _, kv_store_test::laws::a_new_store_is_empty as _, kv_store_test::laws::a_reopen_shows_a_prefix_of_the_writes as _, kv_store_test::laws::a_second_open_is_locked as _, kv_store_test::laws::a_torn_tail_is_cut as _, kv_store_test::laws::copies_of_a_stopped_process_hold_a_prefix as _, kv_store_test::laws::crash_images_hold_a_prefix as _, kv_store_test::laws::damage_is_corrupt_and_never_an_empty_store as _, kv_store_test::laws::flushed_writes_survive_a_reopen as _, kv_store_test::laws::get_many_answers_in_order as _, kv_store_test::laws::kill_nine_loses_nothing_flushed as _, kv_store_test::laws::power_cut_loses_nothing_flushed as _, kv_store_test::laws::random_histories_match_the_model as _, kv_store_test::laws::reads_never_see_half_a_batch as _, kv_store_test::laws::replace_all_is_durable_on_return as _, kv_store_test::laws::replace_all_replaces_everything as _, kv_store_test::laws::scans_follow_byte_order as _, kv_store_test::laws::views_stand_still as _, kv_store_test::laws::what_is_written_is_read as _, run_as_test as _, snapshot_matrix as _, state_machine_test as _, state_machine_test::StateMachineBuilder as _, state_machine_test::StateMachineTestSuite as _, state_machine_test::create_test_entry as _, state_machine_test::laws as _, state_machine_test::laws::a_damaged_snapshot_leaves_the_old_state as _, state_machine_test::laws::a_failed_write_or_sync_is_an_error as _, state_machine_test::laws::a_failing_command_costs_nothing_else as _, state_machine_test::laws::a_full_disk_is_clean_and_retryable as _, state_machine_test::laws::a_new_machine_is_empty as _, state_machine_test::laws::a_reopen_shows_the_state_after_some_entry as _, state_machine_test::laws::a_snapshot_is_refused_under_another_label as _, state_machine_test::laws::a_snapshot_restores_the_state as _, state_machine_test::laws::a_view_holds_its_moment as _, state_machine_test::laws::an_installed_snapshot_is_durable_on_return as _, state_machine_test::laws::applied_entries_are_skipped as _, state_machine_test::laws::chunks_do_not_matter as _, state_machine_test::laws::copies_of_a_stopped_process_hold_one_moment as _, state_machine_test::laws::crash_images_hold_one_moment as _, state_machine_test::laws::damage_is_corrupt_and_never_another_state as _, state_machine_test::laws::effects_and_marker_become_visible_together as _, state_machine_test::laws::every_entry_gets_its_answer as _, state_machine_test::laws::flushed_state_survives_a_reopen as _, state_machine_test::laws::indexes_may_skip as _, state_machine_test::laws::indexes_that_do_not_increase_are_refused as _, state_machine_test::laws::it_runs_between_start_and_stop as _, state_machine_test::laws::kill_nine_leaves_one_moment as _, state_machine_test::laws::power_cut_leaves_one_moment as _, state_machine_test::laws::reads_never_see_half_a_chunk as _, state_machine_test::laws::reset_is_durable_on_return as _, state_machine_test::laws::reset_returns_to_the_start as _, storage_engine_test as _, storage_engine_test::StorageEngineBuilder as _, storage_engine_test::StorageEngineTestSuite as _, storage_engine_test::create_test_entry as _, storage_engine_test::laws as _, storage_engine_test::laws::a_closed_store_reopens_with_everything as _, storage_engine_test::laws::a_failed_save_of_the_vote_poisons as _, storage_engine_test::laws::a_failed_write_or_sync_poisons as _, storage_engine_test::laws::a_full_disk_is_clean_and_retryable as _, storage_engine_test::laws::a_new_store_is_empty as _, storage_engine_test::laws::a_second_open_is_locked as _, storage_engine_test::laws::a_torn_tail_is_cut as _, storage_engine_test::laws::copies_of_a_stopped_process_hold_a_prefix as _, storage_engine_test::laws::crash_images_hold_a_prefix as _, storage_engine_test::laws::damage_is_corrupt_and_never_a_hole as _, storage_engine_test::laws::entries_come_back_as_they_were as _, storage_engine_test::laws::entry_answers_for_every_index as _, storage_engine_test::laws::flushed_entries_survive_a_reopen as _, storage_engine_test::laws::get_entries_is_a_slice as _, storage_engine_test::laws::handles_outlive_the_engine as _, storage_engine_test::laws::hard_state_comes_back_as_it_was as _, storage_engine_test::laws::hard_state_is_durable_on_return as _, storage_engine_test::laws::kill_nine_keeps_the_vote as _, storage_engine_test::laws::kill_nine_loses_nothing_flushed as _, storage_engine_test::laws::persist_is_contiguous as _, storage_engine_test::laws::power_cut_keeps_the_vote as _, storage_engine_test::laws::power_cut_loses_nothing_flushed as _, storage_engine_test::laws::purge_below_the_boundary_does_nothing as _, storage_engine_test::laws::purge_is_durable_on_return as _, storage_engine_test::laws::purge_keeps_what_follows_a_matching_entry as _, storage_engine_test::laws::purge_of_another_term_drops_the_whole_log as _, storage_engine_test::laws::purge_shrinks_disk_use as _, storage_engine_test::laws::random_histories_match_the_model as _, storage_engine_test::laws::read_limited_ends_at_the_byte_limit as _, storage_engine_test::laws::reads_never_see_half_a_batch as _, storage_engine_test::laws::replace_from_replaces_the_suffix as _, storage_engine_test::laws::reset_empties_the_log_and_keeps_the_vote as _, storage_engine_test::laws::reset_is_durable_on_return as _, storage_engine_test::laws::summary_describes_the_log as _, storage_engine_test::laws::truncate_at_the_boundary_is_refused as _, storage_engine_test::laws::truncate_removes_the_suffix as _, storage_engine_test::laws::truncated_entries_stay_away as _, storage_engine_test::laws::unreadable_hard_state_is_an_error as _, storage_engine_test::laws::what_open_shows_is_durable as _, storage_engine_test::laws::who_never_waits_is_ready_at_once as _, time_appends as _};
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::directory::Backend for Mine {  } };
fn f774<S: d_engine_test_suite::directory::OpenEngine>() -> Option<Box<dyn d_engine_test_suite::SimulatedDisk<<S as d_engine_test_suite::directory::OpenEngine>::Engine>>> { <S as d_engine_test_suite::directory::OpenEngine>::simulated_disk() }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::directory::Backend for Mine {  } impl d_engine_test_suite::directory::OpenEngine for Mine { type Engine = d_engine_mem::MemStorageEngine; fn open(_a0: & std::path::Path) -> Result<<Self as d_engine_test_suite::directory::OpenEngine>::Engine, d_engine_core::Error> { loop {} } } };
fn f776<S: d_engine_test_suite::directory::OpenKvStore>() -> Option<Box<dyn d_engine_test_suite::SimulatedDisk<<S as d_engine_test_suite::directory::OpenKvStore>::Store>>> { <S as d_engine_test_suite::directory::OpenKvStore>::simulated_disk() }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::directory::Backend for Mine {  } impl d_engine_test_suite::directory::OpenKvStore for Mine { type Store = d_engine_mem::MemKvStore; fn open(_a0: & std::path::Path) -> Result<<Self as d_engine_test_suite::directory::OpenKvStore>::Store, d_engine_core::Error> { loop {} } } };
fn f778<S: d_engine_test_suite::directory::OpenMachine>() -> Option<Box<dyn d_engine_test_suite::SimulatedDisk<dyn d_engine_core::StateMachine>>> { <S as d_engine_test_suite::directory::OpenMachine>::simulated_disk() }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::directory::Backend for Mine {  } impl d_engine_test_suite::directory::OpenMachine for Mine { type Machine = d_engine_kv::KvStateMachine; fn open(_a0: & std::path::Path) -> Result<<Self as d_engine_test_suite::directory::OpenMachine>::Machine, d_engine_core::Error> { loop {} } } };
fn f780<B: d_engine_test_suite::directory::Backend>() -> d_engine_test_suite::directory::InDirectory<B> { <d_engine_test_suite::directory::InDirectory<B>>::new() }
fn f781<'s, B: d_engine_test_suite::directory::Backend>(a0: &'s d_engine_test_suite::directory::InDirectory<B>) -> &'s std::path::Path { <d_engine_test_suite::directory::InDirectory<B>>::place(a0) }
fn f782(of: d_engine_test_suite::history::Verdict) { match of { d_engine_test_suite::history::Verdict::Linearizable | d_engine_test_suite::history::Verdict::Violated | d_engine_test_suite::history::Verdict::Unknown => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::history::Verdict>() };
fn f784(a0: & [d_engine_test_suite::history::Operation], a1: d_engine_test_suite::history::Key, a2: u64) -> d_engine_test_suite::history::Verdict { d_engine_test_suite::history::black_box(a0, a1, a2) }
fn f785(a0: & [d_engine_test_suite::history::Operation], a1: & [d_engine_test_suite::history::Change]) -> Vec<String> { d_engine_test_suite::history::witness(a0, a1) }
fn f786(a0: & [d_engine_test_suite::history::Operation], a1: & [d_engine_test_suite::history::Change], a2: u64) -> Vec<String> { d_engine_test_suite::history::judge(a0, a1, a2) }
fn f787<'a>(a0: impl IntoIterator<Item = &'a d_engine_test_suite::history::Operation>) -> std::collections::BTreeSet<d_engine_test_suite::history::Key> { d_engine_test_suite::history::keys(a0) }
fn f788(client: u32, called: u64, when: Vec<(d_engine_test_suite::history::Key, Option<d_engine_test_suite::history::Value>, )>, then: Vec<(d_engine_test_suite::history::Key, d_engine_test_suite::history::Action, )>, otherwise: Vec<d_engine_test_suite::history::Key>, answer: Option<d_engine_test_suite::history::Answer>) -> d_engine_test_suite::history::Operation { d_engine_test_suite::history::Operation { client, called, when, then, otherwise, answer } }
fn f789(a0: u32, a1: u64, a2: d_engine_test_suite::history::Key) -> d_engine_test_suite::history::Operation { <d_engine_test_suite::history::Operation>::read(a0, a1, a2) }
fn f790(a0: u32, a1: u64, a2: d_engine_test_suite::history::Key, a3: d_engine_test_suite::history::Value) -> d_engine_test_suite::history::Operation { <d_engine_test_suite::history::Operation>::put(a0, a1, a2, a3) }
fn f791(a0: u32, a1: u64, a2: d_engine_test_suite::history::Key) -> d_engine_test_suite::history::Operation { <d_engine_test_suite::history::Operation>::delete(a0, a1, a2) }
fn f792(a0: u32, a1: u64, a2: d_engine_test_suite::history::Key, a3: Option<d_engine_test_suite::history::Value>, a4: Option<d_engine_test_suite::history::Value>) -> d_engine_test_suite::history::Operation { <d_engine_test_suite::history::Operation>::cas(a0, a1, a2, a3, a4) }
fn f793(a0: d_engine_test_suite::history::Operation, a1: d_engine_test_suite::history::Answer) -> d_engine_test_suite::history::Operation { <d_engine_test_suite::history::Operation>::answered(a0, a1) }
fn f794(a0: & d_engine_test_suite::history::Operation) -> Vec<d_engine_test_suite::history::Key> { <d_engine_test_suite::history::Operation>::keys(a0) }
fn f795(a0: & d_engine_test_suite::history::Operation) -> bool { <d_engine_test_suite::history::Operation>::is_write(a0) }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::history::Operation>() };
fn f797(of: d_engine_test_suite::history::Action) { match of { d_engine_test_suite::history::Action::Read | d_engine_test_suite::history::Action::Put(_) | d_engine_test_suite::history::Action::Delete => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_test_suite::history::Action>() };
fn f799(answered: u64, index: u64, revision: u64, succeeded: bool, seen: Vec<d_engine_test_suite::history::Seen>) -> d_engine_test_suite::history::Answer { d_engine_test_suite::history::Answer { answered, index, revision, succeeded, seen } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::history::Answer>() };
fn f801(of: d_engine_test_suite::history::Seen) { match of { d_engine_test_suite::history::Seen::Nothing | d_engine_test_suite::history::Seen::Record(_) | d_engine_test_suite::history::Seen::Value(_) | d_engine_test_suite::history::Seen::Existed(_) => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::history::Seen>() };
fn f803(revision: u64, key: d_engine_test_suite::history::Key, value: Option<d_engine_test_suite::history::Value>) -> d_engine_test_suite::history::Change { d_engine_test_suite::history::Change { revision, key, value } }
const _: fn() = || { fn is<T: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug + std::hash::Hash>() {} is::<d_engine_test_suite::history::Change>() };
async fn f805<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_new_store_is_empty(a0).await }
async fn f806<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::what_is_written_is_read(a0).await }
async fn f807<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_batch_applies_in_order(a0).await }
async fn f808<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::scans_follow_byte_order(a0).await }
async fn f809<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::replace_all_replaces_everything(a0).await }
async fn f810<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_failed_replace_all_changes_nothing(a0).await }
async fn f811<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::views_stand_still(a0).await }
async fn f812<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::get_many_answers_in_order(a0).await }
async fn f813<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::reads_never_see_half_a_batch(a0).await }
async fn f814<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::kill_nine_loses_nothing_flushed(a0, a1).await }
async fn f815<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::copies_of_a_stopped_process_hold_a_prefix(a0, a1).await }
async fn f816<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::crash_images_hold_a_prefix(a0, a1).await }
async fn f817<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::power_cut_loses_nothing_flushed(a0, a1).await }
async fn f818<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_torn_tail_is_cut(a0, a1).await }
async fn f819<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::damage_is_corrupt_and_never_an_empty_store(a0, a1).await }
async fn f820<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_failed_write_or_sync_is_an_error(a0, a1).await }
async fn f821<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_full_disk_is_clean_and_retryable(a0, a1).await }
async fn f822<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::random_histories_match_the_model(a0).await }
async fn f823<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::flushed_writes_survive_a_reopen(a0).await }
async fn f824<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_reopen_shows_a_prefix_of_the_writes(a0).await }
async fn f825<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::replace_all_is_durable_on_return(a0).await }
async fn f826<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::kv_store_test::laws::a_second_open_is_locked(a0).await }
fn f827<S: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & std::path::Path) -> Option<S> where S: Sized { <S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::at(a0) }
fn f828<S: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & S) -> &'static [(&'static str, &'static str, )] { <S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::known_failures(a0) }
fn f829<S: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::tells_torn_tail_from_damage(a0) }
fn f830<S: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::refuses_cleanly_when_full(a0) }
fn f831<S: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & S) -> Option<Box<dyn d_engine_test_suite::SimulatedDisk<<S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::Store>>> { <S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::simulated_disk(a0) }
fn f832<S: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::kv_store_test::KvStoreBuilder>::survives_power_loss(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::kv_store_test::KvStoreBuilder for Mine { type Store = d_engine_mem::MemKvStore; fn build<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<std::sync::Arc<<Self as d_engine_test_suite::kv_store_test::KvStoreBuilder>::Store>, d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn cleanup<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } } };
async fn f834<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: B) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::kv_store_test::KvStoreTestSuite>::run_all_tests(a0).await }
async fn f835<B: d_engine_test_suite::kv_store_test::KvStoreBuilder>(a0: B) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::kv_store_test::KvStoreTestSuite>::run_performance_tests(a0).await }
const _: fn() = || { fn is<T: Clone + Copy + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::kv_store_test::KvStoreTestSuite>() };
async fn f837<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_new_machine_is_empty(a0).await }
async fn f838<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::it_runs_between_start_and_stop(a0).await }
async fn f839<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::effects_and_marker_become_visible_together(a0).await }
async fn f840<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::every_entry_gets_its_answer(a0).await }
async fn f841<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::applied_entries_are_skipped(a0).await }
async fn f842<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::indexes_that_do_not_increase_are_refused(a0).await }
async fn f843<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::indexes_may_skip(a0).await }
async fn f844<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::chunks_do_not_matter(a0).await }
async fn f845<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_failing_command_costs_nothing_else(a0).await }
async fn f846<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::reads_never_see_half_a_chunk(a0).await }
async fn f847<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::reset_returns_to_the_start(a0).await }
async fn f848<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::kill_nine_leaves_one_moment(a0, a1).await }
async fn f849<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::copies_of_a_stopped_process_hold_one_moment(a0, a1).await }
async fn f850<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::crash_images_hold_one_moment(a0, a1).await }
async fn f851<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::power_cut_leaves_one_moment(a0, a1).await }
async fn f852<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::damage_is_corrupt_and_never_another_state(a0, a1).await }
async fn f853<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_failed_write_or_sync_is_an_error(a0, a1).await }
async fn f854<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_full_disk_is_clean_and_retryable(a0, a1).await }
async fn f855<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::flushed_state_survives_a_reopen(a0).await }
async fn f856<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_reopen_shows_the_state_after_some_entry(a0).await }
async fn f857<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::an_installed_snapshot_is_durable_on_return(a0).await }
async fn f858<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::reset_is_durable_on_return(a0).await }
async fn f859<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_snapshot_restores_the_state(a0).await }
async fn f860<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_snapshot_is_refused_under_another_label(a0).await }
async fn f861<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_damaged_snapshot_leaves_the_old_state(a0).await }
async fn f862<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::state_machine_test::laws::a_view_holds_its_moment(a0).await }
fn f863(a0: u64, a1: u64) -> d_engine_core::Entry { d_engine_test_suite::create_test_entry(a0, a1) }
fn f864<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S, a1: u64) -> bytes::Bytes { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::command(a0, a1) }
fn f865<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S, a1: u64) -> Option<bytes::Bytes> { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::key(a0, a1) }
fn f866<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> Option<bytes::Bytes> { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::failing_command(a0) }
fn f867<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::is_volatile(a0) }
fn f868<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & std::path::Path) -> Option<S> where S: Sized { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::at(a0) }
fn f869<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> &'static [(&'static str, &'static str, )] { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::known_failures(a0) }
fn f870<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::tells_torn_tail_from_damage(a0) }
fn f871<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::refuses_cleanly_when_full(a0) }
fn f872<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> Option<Box<dyn d_engine_test_suite::SimulatedDisk<dyn d_engine_core::StateMachine>>> { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::simulated_disk(a0) }
fn f873<S: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::state_machine_test::StateMachineBuilder>::survives_power_loss(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::state_machine_test::StateMachineBuilder for Mine { fn build<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<std::sync::Arc<dyn d_engine_core::StateMachine>, d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn cleanup<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } } };
async fn f875<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: B) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::state_machine_test::StateMachineTestSuite>::run_all_tests(a0).await }
async fn f876<B: d_engine_test_suite::state_machine_test::StateMachineBuilder>(a0: B) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::state_machine_test::StateMachineTestSuite>::run_performance_tests(a0).await }
const _: fn() = || { fn is<T: Clone + Copy + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::state_machine_test::StateMachineTestSuite>() };
async fn f878<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::purge_keeps_what_follows_a_matching_entry(a0).await }
async fn f879<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::purge_of_another_term_drops_the_whole_log(a0).await }
async fn f880<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::purge_below_the_boundary_does_nothing(a0).await }
async fn f881<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::truncate_at_the_boundary_is_refused(a0).await }
async fn f882<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::reset_empties_the_log_and_keeps_the_vote(a0).await }
async fn f883<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::kill_nine_loses_nothing_flushed(a0, a1).await }
async fn f884<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::kill_nine_keeps_the_vote(a0, a1).await }
async fn f885<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::copies_of_a_stopped_process_hold_a_prefix(a0, a1).await }
async fn f886<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::crash_images_hold_a_prefix(a0, a1).await }
async fn f887<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::power_cut_loses_nothing_flushed(a0, a1).await }
async fn f888<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::power_cut_keeps_the_vote(a0, a1).await }
async fn f889<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::what_open_shows_is_durable(a0, a1).await }
async fn f890<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_torn_tail_is_cut(a0, a1).await }
async fn f891<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::damage_is_corrupt_and_never_a_hole(a0, a1).await }
async fn f892<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::unreadable_hard_state_is_an_error(a0, a1).await }
async fn f893<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_failed_write_or_sync_poisons(a0, a1).await }
async fn f894<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_failed_save_of_the_vote_poisons(a0, a1).await }
async fn f895<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_full_disk_is_clean_and_retryable(a0, a1).await }
async fn f896<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B, a1: & d_engine_test_suite::Child) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::purge_shrinks_disk_use(a0, a1).await }
async fn f897<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::hard_state_comes_back_as_it_was(a0).await }
async fn f898<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::hard_state_is_durable_on_return(a0).await }
async fn f899<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_new_store_is_empty(a0).await }
async fn f900<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::persist_is_contiguous(a0).await }
async fn f901<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::entries_come_back_as_they_were(a0).await }
async fn f902<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::entry_answers_for_every_index(a0).await }
async fn f903<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::get_entries_is_a_slice(a0).await }
async fn f904<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::read_limited_ends_at_the_byte_limit(a0).await }
async fn f905<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::summary_describes_the_log(a0).await }
async fn f906<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::truncate_removes_the_suffix(a0).await }
async fn f907<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::replace_from_replaces_the_suffix(a0).await }
async fn f908<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::who_never_waits_is_ready_at_once(a0).await }
async fn f909<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::reads_never_see_half_a_batch(a0).await }
async fn f910<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::random_histories_match_the_model(a0).await }
async fn f911<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::handles_outlive_the_engine(a0).await }
async fn f912<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::flushed_entries_survive_a_reopen(a0).await }
async fn f913<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_closed_store_reopens_with_everything(a0).await }
async fn f914<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::purge_is_durable_on_return(a0).await }
async fn f915<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::truncated_entries_stay_away(a0).await }
async fn f916<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::reset_is_durable_on_return(a0).await }
async fn f917<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & B) -> d_engine_test_suite::LawResult { d_engine_test_suite::storage_engine_test::laws::a_second_open_is_locked(a0).await }
fn f918<S: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & std::path::Path) -> Option<S> where S: Sized { <S as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::at(a0) }
fn f919<S: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & S) -> &'static [(&'static str, &'static str, )] { <S as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::known_failures(a0) }
fn f920<S: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::tells_torn_tail_from_damage(a0) }
fn f921<S: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & S) -> bool { <S as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::refuses_cleanly_when_full(a0) }
fn f922<S: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: & S) -> Option<Box<dyn d_engine_test_suite::SimulatedDisk<<S as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::Engine>>> { <S as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::simulated_disk(a0) }
const _: () = { #[derive(Debug)] struct Mine;   impl d_engine_test_suite::storage_engine_test::StorageEngineBuilder for Mine { type Engine = d_engine_mem::MemStorageEngine; fn build<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<std::sync::Arc<<Self as d_engine_test_suite::storage_engine_test::StorageEngineBuilder>::Engine>, d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } fn cleanup<'life0, 'async_trait>(self: &'life0 Self) -> std::pin::Pin<Box<dyn std::future::Future<Output = Result<(), d_engine_core::Error>> + Send + 'async_trait>> where Self: 'async_trait, 'life0: 'async_trait { loop {} } } };
async fn f924<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: B) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::storage_engine_test::StorageEngineTestSuite>::run_all_tests(a0).await }
async fn f925<B: d_engine_test_suite::storage_engine_test::StorageEngineBuilder>(a0: B) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::storage_engine_test::StorageEngineTestSuite>::run_performance_tests(a0).await }
const _: fn() = || { fn is<T: Clone + Copy + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::storage_engine_test::StorageEngineTestSuite>() };
fn f927(of: d_engine_test_suite::Outcome) { match of { d_engine_test_suite::Outcome::Held | d_engine_test_suite::Outcome::NotChecked { why: _, .. } | d_engine_test_suite::Outcome::KnownFailure { evidence: _, .. } => {} #[allow(unreachable_patterns)] _ => {} } }
const _: fn() = || { fn is<T: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::Outcome>() };
const _: fn() = || { fn is<T: Clone + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display>() {} is::<d_engine_test_suite::Violation>() };
fn f930(a0: & str, a1: std::pin::Pin<Box<dyn std::future::Future<Output = d_engine_test_suite::LawResult> + '_>>) { d_engine_test_suite::run_as_test(a0, a1) }
fn f931() -> Result<d_engine_test_suite::Ext4, String> { <d_engine_test_suite::Ext4>::make() }
fn f932<'s>(a0: &'s d_engine_test_suite::Ext4) -> &'s std::path::Path { <d_engine_test_suite::Ext4>::dir(a0) }
fn f933(a0: & d_engine_test_suite::Ext4) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::Ext4>::cut(a0) }
fn f934(a0: & mut d_engine_test_suite::Ext4) -> Result<(), d_engine_core::Error> { <d_engine_test_suite::Ext4>::remount(a0) }
const _: fn() = || { fn is<T: Send + Sync + std::fmt::Debug>() {} is::<d_engine_test_suite::Ext4>() };
async fn f936<L: d_engine_core::LogStore + ?Sized>(a0: & L, a1: u64, a2: u64) -> Result<std::time::Duration, d_engine_core::Error> { d_engine_test_suite::time_appends(a0, a1, a2).await }
fn f937(a0: & dyn d_engine_core::KvStore) -> Result<d_engine_core::SnapshotChecksum, d_engine_test_suite::Violation> { d_engine_test_suite::content_digest(a0) }
fn f938(a0: & [(& str, & dyn d_engine_core::KvStore, )]) -> Result<(), d_engine_test_suite::Violation> { d_engine_test_suite::snapshot_matrix(a0) }
