//! Starts a node on its data directory.
//!
//! | Step | Module |
//! |---|---|
//! | Continue the repair of an earlier run | `repair/` |
//! | Open the log and the state machine | `open.rs` |
//! | Decide whether an empty node founds a cluster or joins one | `standing.rs` |
//! | Bind the ports | `ports.rs` |
//! | Bring the state, the log and the snapshots in step | `recover.rs`, within `prepare.rs` |
//! | Start the threads | `launch.rs` |
//!
//! `admit.rs` has the rules that the directory must pass on the way. After a failure, the stores are closed, `repair/` judges the error,
//! and the start either ends or begins again at the top.

mod access_replay;
pub(crate) mod admit;
#[cfg(feature = "embedded")]
pub(crate) mod check;
mod copies;
pub(crate) mod guest;
#[cfg(feature = "embedded")]
mod inspect;
mod launch;
pub(crate) mod open;
mod ports;
mod prepare;
pub(crate) mod recover;
mod renew;
pub(crate) mod repair;
mod sealed;
pub(crate) mod sources;
mod standing;

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::Engine;
use crate::data_dir::identity_file::Expected;
use crate::data_dir::stale;
use crate::disk::delay::DiskDelay;
use crate::error::{StartupStep, blocking};
use crate::node_core::Running;
use crate::shutdown::Shutdown;
use crate::standing::Layout;
use crate::standing::survey::can_be_called;
use crate::transport::in_process::LocalRouter;
use crate::util::clock::Clock;
use crate::{NodeConfig, StartupError};
use open::{Opened, Opener, Purpose};
use repair::{Attempts, RepairNotice, Unstarted};
use sources::Sources;

/// What a node takes from the program that it runs in, other than its stores.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) shutdown: watch::Receiver<()>,
    pub(crate) router: Option<LocalRouter>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk_delay: DiskDelay,
    pub(crate) notice: RepairNotice,
}

/// One attempt to start, once its stores are open.
struct Setup {
    config: NodeConfig,
    /// As declared, before the start has resolved the seeds.
    layout: Layout,
    expected: Option<Expected>,
    stores: Opened,
    is_machine_given: bool,
    environment: Environment,
}

type Started = Result<(Arc<Running>, Arc<Shutdown>), StartupError>;

/// Starts the node, within a tokio runtime that outlives it.
pub(crate) async fn start(mut config: NodeConfig, sources: Sources, environment: Environment) -> Started {
    let expected = Expected::of(&config, sources.is_volatile(&config))?;
    config.clear_implicit_id();
    config.cluster.id = expected.as_ref().map(|expected| format!("{:032x}", expected.cluster));
    config.storage.engine = config.storage.engine.or(sources.backend.map(|backend| Engine::named(backend.name)));
    let node = Unstarted { config: &config, router: environment.router.as_ref(), notice: &environment.notice };
    let mut opener = Opener { config: config.clone(), sources, expected, dir: None };
    let mut attempts = Attempts::default();
    loop {
        attempts.begin();
        opener.hold_dir()?;
        // Opening commits a new directory to its backend, so an unsuitable backend is refused first.
        opener.sources.check_voter(&config)?;
        let unfinished = admit::markers(&opener.sources, &config)?;
        opener.dir.iter().for_each(crate::space::reserve::release_for_start);
        if let Some(marker) = unfinished {
            repair::resume(marker, &opener, node).await?;
        }
        // Boxed, because an unoptimised build would keep several copies of this future on the caller's stack.
        let error = match Box::pin(attempt(&mut opener, &environment, &mut attempts)).await {
            Err(error) => error,
            started => return started,
        };
        let damage = error.to_string();
        let repaired = repair::after(error, &opener, node, &mut attempts).await;
        repaired.map_err(|error| stale::mention(&config, error).advised_for(&config))?;
        if attempts.is_last() {
            let why = "a state machine can be started only once; start the node again with a new one".into();
            return Err(StartupError::RepairPending { damage, why });
        }
    }
}

/// Opens the stores and runs the node on them. After a failure, they are closed again.
async fn attempt(opener: &mut Opener, environment: &Environment, attempts: &mut Attempts) -> Started {
    let opening = opener.clone();
    let open = move || {
        let stores = opening.open(Purpose::Start)?;
        stores.dir.iter().try_for_each(|dir| copies::separate_if_empty(dir.path(), &stores.storage))?;
        Ok(stores)
    };
    let stores = blocking(StartupStep::OpeningDirectory.phrase(), open).await?;
    opener.dir.clone_from(&stores.dir);
    let is_machine_given = opener.sources.is_machine_given();
    attempts.note_opened(is_machine_given);
    let started = run(Setup {
        config: opener.config.clone(),
        layout: Layout::of(&opener.config),
        expected: opener.expected.clone(),
        stores,
        is_machine_given,
        environment: environment.clone(),
    })
    .await;
    #[cfg(feature = "server")]
    if started.is_err() {
        environment.notice.resume(&opener.config).await;
    }
    started
}

async fn run(mut setup: Setup) -> Started {
    setup.config = standing::resolve(&setup).await?;
    #[cfg(feature = "server")]
    setup.environment.notice.hide().await;
    for warning in setup.config.warnings() {
        tracing::warn!("{warning}");
    }
    setup.config.fit_to_memory(crate::host::memory::limit());
    let has_ports = setup.environment.router.is_none();
    let can_be_called = has_ports && can_be_called(&setup.config);
    let listener = ports::listen(&mut setup.config, has_ports).await?;
    let runtime = Handle::current();
    let prepare = move || prepare::prepare(&setup, &runtime).map(|prepared| (setup, prepared));
    let (setup, prepared) = blocking("preparing the node", prepare).await?;
    launch::launch(setup, prepared, listener, can_be_called)
}
