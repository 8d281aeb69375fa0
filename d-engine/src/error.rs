//! The errors that prevent a node from starting.

mod step;

use d_engine_core::Remedy;
use d_engine_raft::StartError;

use crate::ConfigErrors;
use crate::config::Engine;
use crate::util::threads::spawn_blocking;
pub(crate) use step::StartupStep;

/// An error from starting a node, waiting for it to become ready, or shutting it down.
///
/// If a start fails, nothing is left running. The stored data is unchanged, unless an automatic repair has begun. The message
/// includes the cause, so `source()` does not repeat it.
// The spelling `r#source` keeps thiserror from returning the field from `source()`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartupError {
    /// The builder's settings contradict each other or the configuration.
    #[error("{why}")]
    Conflict {
        /// The two settings, and how to resolve the conflict.
        why: String,
    },
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// The storage engine is not durable enough for a voter in a multi-node cluster.
    #[error(
        "the storage engine {what}, so this node cannot be a voter in a cluster of {members} nodes without risking the \
         loss of acknowledged writes. Choose a durable storage engine, or set cluster.allow_unsafe_voters = true if \
         data loss is acceptable"
    )]
    UnsafeVoter {
        /// How the engine can lose data.
        what: &'static str,
        /// The number of initial members, or 2 for a node that joins a cluster.
        members: usize,
    },
    /// The stored data does not fit in the memory that the process may use.
    #[error("{why}")]
    DataExceedsMemory {
        /// The size of the data, and the limit.
        why: String,
    },
    /// Another process, or another node in this process, has the data directory open.
    #[error(
        "the data directory {path} is in use by another process, or by another node in this one; stop it \
         (Node::shutdown), or choose another data directory"
    )]
    Locked {
        /// The data directory.
        path: String,
    },
    /// The storage cannot be opened or read.
    #[error("{doing}: {source}{}", remedy(.doing, .source))]
    Storage {
        /// The operation that failed.
        doing: &'static str,
        /// The underlying error.
        r#source: d_engine_core::Error,
    },
    /// The data directory was created with a different storage engine than the configured one.
    #[error(
        "{path} uses the \"{found}\" storage engine, but \"{wanted}\" is configured; omit storage.engine (--engine) \
         or choose another data directory. An existing directory cannot be converted. To switch to \"{wanted}\", \
         replace this node with one that has an empty data directory"
    )]
    OtherEngine {
        /// The data directory.
        path: String,
        /// The engine that the directory was created with.
        found: Engine,
        /// The configured engine.
        wanted: Engine,
    },
    /// The data directory belongs to a different [state machine](crate::StateMachine::machine_name).
    #[error(
        "{path} belongs to the state machine {found:?}, but this program runs {wanted:?}; run the program that created \
         the directory, or choose another data directory. {}",
        same_machine_advice(found, wanted)
    )]
    OtherMachine {
        /// The data directory.
        path: String,
        /// The state machine that the directory belongs to.
        found: String,
        /// The state machine of this program.
        wanted: String,
    },
    /// The data directory has no log that the storage engine recognises, but is not unused either.
    #[error(
        "{path} has unknown contents ({found}), which may belong to another storage engine or program; choose another \
         data directory, or run the program that created this one. To use it with the \"{backend}\" storage engine \
         anyway, write {backend} into the directory's ENGINE file{}",
        how_to_adopt(.found)
    )]
    UnknownContents {
        /// The data directory.
        path: String,
        /// One of the unknown files, relative to the directory.
        found: String,
        /// The storage engine that was about to use the directory.
        backend: String,
    },
    /// The storage engine was not compiled into this program.
    #[error("this program was built without the \"{engine}\" storage engine; {}", how_to_add(*.engine))]
    NoEngine {
        /// The engine. A built-in engine has a Cargo feature with the same name.
        engine: Engine,
    },
    /// The data directory is inconsistent or belongs to another node.
    #[error(transparent)]
    Directory(#[from] StartError),
    /// The data directory belongs to a cluster that this node must not serve.
    #[error("{why}")]
    OtherCluster {
        /// Both clusters, and how to choose between them.
        why: String,
    },
    /// The node has no data and knows no other member, and nobody has told it to found a cluster.
    #[error(
        "{path} has no data, and this node knows no other member. If it has run before, mount its volume or start the other \
         members. To found a new cluster, run `d-engine init --data {path}`, or start once with NodeConfig::new_cluster"
    )]
    NoCluster {
        /// The data directory.
        path: String,
    },
    /// The data directory is a copy that could change its original or that one's cluster, or another directory has claimed its store on
    /// a server. See [`NodeBuilder::take_over_stores`](crate::NodeBuilder::take_over_stores).
    #[error("{why}")]
    NotOwner {
        /// The data directory.
        path: String,
        /// The evidence, and what to do.
        why: String,
    },
    /// The path of the data directory has come to name another directory during the start.
    #[error("{source}. Check that the right volume is mounted, and start the node again")]
    DirectoryReplaced {
        /// The path, and what has happened to it.
        r#source: std::io::Error,
    },
    /// A restore or recovery into the data directory is still running or was interrupted.
    #[error(
        "{path} is incomplete: its RESTORING file shows that a restore or recovery is still running or was \
         interrupted. No node has used this directory. If the operation is no longer running, delete the directory \
         and retry the operation"
    )]
    HalfMade {
        /// The data directory.
        path: String,
    },
    /// A recovery has replaced this data directory with that of a new cluster.
    #[error(
        "{path} was replaced during a recovery; its REPLACED file identifies the new cluster. If the directory still \
         has its original name, the recovery was interrupted and must be run again. To return to the old cluster, \
         abandon the new cluster and then delete the REPLACED file"
    )]
    Replaced {
        /// The data directory.
        path: String,
    },
    /// The data directory is damaged or has diverged, and needs an operator.
    #[error("{why}")]
    Damaged {
        /// The damage and its remedy.
        why: String,
    },
    /// The data directory is damaged, and its automatic repair cannot continue yet. Start the node again after a pause.
    #[error("this node is damaged ({damage}), and cannot be repaired yet: {why}")]
    RepairPending {
        /// What was found.
        damage: String,
        /// What the repair is waiting for, and what to do if that never happens.
        why: String,
    },
    /// The node cannot bind its listen address.
    #[error(
        "cannot listen on {address}: {source}{}",
        if .source.kind() == std::io::ErrorKind::AddrInUse {
            "; stop the process that is using the address, or change the setting that names it, such as node.listen"
        } else {
            ""
        }
    )]
    Listen {
        /// The address.
        address: String,
        /// The operating system error.
        r#source: std::io::Error,
    },
    /// The configuration requires a network, but the program was built without the `server` feature.
    #[error(
        "{setting}, but this program was built without network support: enable the `server` feature of its d-engine \
         dependency, or connect nodes within one process with NodeBuilder::in_process(..)"
    )]
    NoNetwork {
        /// The setting that requires a network, such as `node.listen is set`.
        setting: &'static str,
    },
    /// The TLS certificate, key or CA files cannot be used.
    #[error("TLS: {why}")]
    Tls {
        /// The file, the problem and how to fix it.
        why: String,
    },
    /// Another operating system call failed.
    #[error("{doing}: {source}")]
    System {
        /// The operation that failed.
        doing: &'static str,
        /// The operating system error.
        r#source: std::io::Error,
    },
    /// The node has failed, and no longer participates in its cluster.
    #[error("the node has failed: {why}")]
    Failed {
        /// The cause.
        why: String,
    },
    /// The node has stopped, but some of its threads are still blocked on storage.
    #[error(
        "the node has stopped, but some of its threads ({threads}) are still blocked on storage I/O; the storage will \
         remain open until the process exits"
    )]
    StillRunning {
        /// The names of the threads.
        threads: String,
    },
    /// The node started but did not become ready in time.
    #[error("the node did not become ready in time: {why}")]
    NotReady {
        /// What the node is waiting for.
        why: String,
    },
}

const STORAGE_REMEDY: Remedy = Remedy(
    "start the node with repair.automatic = true, or replace it (`d-engine member replace` or Node::replace). If a majority is damaged, \
     salvage the state with `d-engine recover` (recovery::Survivor), or restore a backup",
);

pub(crate) const REBUILD_REMEDY: Remedy = Remedy(
    "move the subdirectory kv out of the data directory, or start the node with repair.automatic = true. The node then \
     rebuilds its state from its snapshot and log. With snapshot.checkpoints, it may need a peer or a backup",
);

/// The remedy if `repair.automatic` is already set.
const PEER_REMEDY: Remedy = Remedy(
    "start the node while the other members are running, or replace it (`d-engine member replace` or Node::replace). If no majority is \
     left, salvage the state with `d-engine recover` (recovery::Survivor), or restore a backup",
);

/// Returns the remedy for a damaged data directory, unless the store has given one.
fn remedy(doing: &str, source: &d_engine_core::Error) -> String {
    let is_own_data = StartupStep::named(doing).is_some_and(StartupStep::reads_own_store);
    match source {
        d_engine_core::Error::Corrupt { place, .. } if is_own_data && !Remedy::is_in(place) => {
            STORAGE_REMEDY.to_string()
        }
        _ => String::new(),
    }
}

/// The advice for unknown contents that were `found` where a custom state machine keeps its files.
fn how_to_adopt(found: &str) -> &'static str {
    if std::path::Path::new(found).starts_with(crate::file_names::STATE) {
        ". If this is an existing database, do neither: run the `adopt` command (recovery::adopt) on one node, and start \
         the others with empty directories"
    } else {
        ""
    }
}

fn how_to_add(engine: Engine) -> String {
    let feature = format!("enable the `{engine}` feature of its d-engine dependency");
    match engine {
        Engine::Other("redb") => feature,
        Engine::Other(_) => "pass the backend to NodeBuilder::backend or Engine::register".to_owned(),
        Engine::Rocksdb => format!("{feature}, which requires a C++ compiler and libclang"),
        _ => feature,
    }
}

impl StartupError {
    /// Returns the step at which the storage failed.
    pub(crate) fn step(&self) -> Option<StartupStep> {
        if let Self::Storage { doing, .. } = self { StartupStep::named(doing) } else { None }
    }

    /// Returns the message without the advice for a manual repair.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Directory(error) => error.cause(),
            error => Remedy::strip(&error.to_string()).to_owned(),
        }
    }

    /// Replaces the advice to set `repair.automatic`, if it is set.
    pub(crate) fn advised_for(mut self, config: &crate::config::NodeConfig) -> Self {
        if !config.repair.automatic {
            return self;
        }
        let advice = match &mut self {
            Self::Directory(StartError::LogIncomplete { .. }) => {
                "Mount the log's volume or connect its database, and start the node again. If the log is lost, only a \
                 majority of other members can repair the node. Without one, salvage the state with `d-engine recover` (recovery::Survivor), or \
                 restore a backup. If the node crashed during its first start and never had data, start it with a new \
                 directory"
            }
            Self::Directory(StartError::StateBehindLog { .. }) => {
                "Nothing was changed. Mount the state's volume or connect its database, and start the node again. If the \
                 state is lost, the node needs a peer or a backup: start another member, or restore a backup if none is left"
            }
            Self::Storage { doing, source } => {
                let has_default = !remedy(doing, source).is_empty();
                if let d_engine_core::Error::Corrupt { place, .. } = source
                    && (has_default || place.contains(REBUILD_REMEDY.0))
                {
                    *place = format!("{}{PEER_REMEDY}", place.replace(&REBUILD_REMEDY.to_string(), ""));
                }
                return self;
            }
            _ => return self,
        };
        Self::Damaged { why: format!("{}. {advice}", self.cause()) }
    }

    /// Wraps an error of the stores or the state machine.
    pub(crate) fn storage(doing: &'static str) -> impl FnOnce(d_engine_core::Error) -> Self {
        move |source| match source {
            d_engine_core::Error::Locked { path } => Self::Locked { path },
            source => Self::Storage { doing, source },
        }
    }

    /// Fails if the path of `dir` has come to name another directory.
    pub(crate) fn if_replaced(dir: &d_engine_core::directory::OpenDirectory) -> Result<(), Self> {
        dir.check().map_err(|source| Self::DirectoryReplaced { source })
    }

    pub(crate) fn system(doing: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::System { doing, source }
    }
}

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    doing: &'static str,
    work: impl FnOnce() -> Result<T, StartupError> + Send + 'static,
) -> Result<T, StartupError> {
    spawn_blocking(work).await.map_err(StartupError::system(doing))?
}

/// Allows `?` on a [`StartupError`] in functions that return the storage error type.
impl From<StartupError> for d_engine_core::Error {
    fn from(error: StartupError) -> Self {
        match error {
            StartupError::Storage { source, .. } => source,
            StartupError::Locked { path } => Self::Locked { path },
            other => Self::backend(other),
        }
    }
}

/// Renaming a directory of the key-value store would let a wrapper serve it without checking its users.
fn same_machine_advice(found: &str, wanted: &str) -> String {
    if found == d_engine_core::KEY_VALUE_MACHINE {
        return "A wrapper around KvStateMachine must return it from StateMachine::wrapped, and keep its name"
            .to_owned();
    }
    format!("If both are the same state machine, write {wanted} into the directory's MACHINE_NAME file")
}
