//! The leader's part in running an application: it checks and stamps commands, and installs the application when needed.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use d_engine_api::admission::Forward;
use d_engine_api::{AppReport, ClientError, Reason, Result, another_answer, outcome_of, unless_rejected};
use d_engine_core::command::{AppError, AppStatus, Stamp};
use d_engine_core::{KvAnswer, KvCommand, KvQuery, KvRequest, StateMachine};
use d_engine_raft::NodeId;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};

use crate::node_core::NodeCore;
use crate::node_core::tasks::clocks::Clocks;

/// The application that this node's state machine runs.
pub(crate) struct App {
    pub(crate) name: String,
    version: u32,
    /// Whether this node has seen the application installed.
    pub(crate) is_installed: AtomicBool,
    installing: Shared,
    pub(crate) clocks: Clocks,
    /// A seed is the keyed hash of a counter, which costs no system call.
    seeds: (RandomState, AtomicU64),
}

impl App {
    pub(crate) fn of(machine: &dyn StateMachine) -> Option<Self> {
        if !machine.is_key_value() {
            return None;
        }
        let (answer, _) = machine.read_at(KvQuery::AppRunning.encode()).ok()?;
        let Ok(KvAnswer::AppRunning { name, version: version @ 1.. }) = KvAnswer::decode_bytes(answer) else {
            return None;
        };
        let (is_installed, installing, clocks, seeds) = Default::default();
        Some(Self { name, version, is_installed, installing, clocks, seeds })
    }

    /// The version of this application that another node reports, or 0.
    fn version_in(&self, theirs: Option<AppReport>) -> u32 {
        theirs.filter(|theirs| theirs.name == self.name).map_or(0, |theirs| theirs.version)
    }

    /// Once it is installed, every member has proved that it can apply the application's commands.
    pub(crate) fn is_installed(&self) -> bool {
        self.is_installed.load(Ordering::Relaxed)
    }
}

impl NodeCore {
    pub(crate) fn app_report(&self) -> Option<AppReport> {
        let (app, mut report) = (self.app.as_ref()?, AppReport::default());
        (report.name, report.version, report.time_ms) = (app.name.clone(), app.version, self.wall_ms());
        Some(report)
    }

    /// Rejects a new member that lacks the active version. It could catch up from a snapshot, become a voter, and stop at the next call.
    pub(crate) fn check_newcomer_app(&self, node: NodeId, theirs: Option<AppReport>) -> Result<()> {
        let Some(app) = &self.app else { return Ok(()) };
        let active = self.local_status(app)?.active_version;
        if app.version_in(theirs) >= active {
            return Ok(());
        }
        let why = format!(
            "cannot add node {node}: the cluster runs version {active} of the application '{}'; start node {node} with \
             that version or a later one",
            app.name
        );
        Err(AppError::MemberBehind { why }.into())
    }

    /// Whether a command must pass through [`prepare_for_app`](NodeCore::prepare_for_app) before it enters the log.
    pub(crate) fn is_for_app(&self, command: &[u8]) -> bool {
        self.is_key_value && KvRequest::is_for_app(command)
    }

    /// Checks an application's command, and fills in what only the leader knows. No error is `Unknown`.
    ///
    /// Boxed, so that it does not enlarge the future of other writes.
    pub(crate) fn prepare_for_app<'a>(&'a self, command: &Bytes, deadline: Instant) -> BoxFuture<'a, Result<Bytes>> {
        let request = KvRequest::decode_bytes(command.clone());
        Box::pin(async move {
            let mut request = request.map_err(|error| ClientError::malformed(error.to_string()))?;
            if !self.leads() {
                return Err(self.not_leader());
            }
            match &mut request.command {
                KvCommand::AppCall { stamp, app: name, command } => {
                    let app = self.app_named(name)?;
                    let check = KvQuery::AppCheck { app: name.clone(), command: command.clone() };
                    match self.answer(&check).and_then(unless_rejected) {
                        Err(ClientError::Rejected { why: Reason::App(AppError::TooNew { .. }) }) => {
                            // A new leader may not have applied the installation or the upgrade yet.
                            before(deadline, || self.install(app)).await?;
                            unless_rejected(self.answer(&check)?)?
                        }
                        checked => checked?,
                    };
                    *stamp = self.stamp(app, deadline).await?;
                    stamp.is_full = self.exceeded_quota(0).is_some() || self.view.space.is_short();
                }
                KvCommand::AppFire { stamp, app } => *stamp = self.stamp(self.app_named(app)?, deadline).await?,
                KvCommand::AppInstall { app, version } => {
                    let (app, wanted) = (self.app_named(app)?, *version);
                    *version = before(deadline, || self.check_version(app, wanted)).await?;
                }
                _ => {}
            }
            Ok(request.encode())
        })
    }

    pub(crate) fn leads(&self) -> bool {
        self.view.leader() == Some(self.id())
    }

    fn app_named(&self, name: &str) -> Result<&App> {
        let app = self.app.as_ref().filter(|app| app.name == name);
        app.ok_or_else(|| AppError::NotRunning { name: name.to_owned() }.into())
    }

    async fn stamp(&self, app: &App, deadline: Instant) -> Result<Stamp> {
        let time_ms = match self.agreed_time_ms(app) {
            Some(time_ms) => time_ms,
            None => before(deadline, || self.agree_on_time(app)).await?,
        };
        let (key, counter) = &app.seeds;
        Ok(Stamp::new(time_ms, key.hash_one(counter.fetch_add(1, Ordering::Relaxed))))
    }

    /// Catches up with the log, and installs the oldest version among the members unless the application is installed.
    pub(crate) async fn install(&self, app: &App) -> Result<()> {
        let attempt = async {
            self.confirm_read(false).await?;
            if self.local_status(app)?.active_version > 0 {
                return Ok(());
            }
            let versions = self.member_versions(app).await.map_err(|node| {
                ClientError::unavailable(format!(
                    "the application '{}' is not installed yet, because node {node} does not respond; start or remove \
                     that member",
                    app.name
                ))
            })?;
            let version = versions.iter().map(|(_, version)| *version).min().unwrap_or(app.version).max(1);
            let command = KvCommand::AppInstall { app: app.name.clone(), version };
            match self.propose_until(command.encode(), Forward::Never, self.deadline()).await.and_then(outcome_of) {
                // The caller's own command has not been proposed.
                Err(ClientError::Unknown) => Err(ClientError::unavailable("the application is being installed")),
                outcome => outcome.map(drop),
            }
        };
        app.installing.run(attempt).await
    }

    /// Returns the version to activate, if every member runs it. A `wanted` of 0 selects the newest one among the members.
    async fn check_version(&self, app: &App, wanted: u32) -> Result<u32> {
        let name = &app.name;
        let why = match self.member_versions(app).await {
            Ok(versions) => {
                let newest = versions.iter().map(|(_, version)| *version).max().unwrap_or(app.version);
                let wanted = if wanted == 0 { newest } else { wanted };
                match versions.into_iter().find(|(_, version)| *version < wanted) {
                    None => return Ok(wanted),
                    Some((node, 0)) => format!("node {node} does not run it; start every member with the application"),
                    Some((node, version)) => {
                        format!("node {node} runs version {version}; deploy version {wanted} on every member first")
                    }
                }
            }
            Err(node) => format!("node {node} does not respond, so its version is unknown; start or remove it first"),
        };
        let why = format!("cannot install or upgrade the application '{name}': {why}");
        Err(AppError::MemberBehind { why }.into())
    }

    /// The version that each member runs, or 0 if it lacks the application. The error is a member that does not respond.
    async fn member_versions(&self, app: &App) -> Result<Vec<(NodeId, u32)>, NodeId> {
        let version_of = async |node: NodeId| {
            if node == self.id() {
                return Ok((node, app.version));
            }
            let report = self.poll(node).await.filter(|report| report.status.node == node).ok_or(node)?;
            Ok((node, app.version_in(report.app)))
        };
        let members = self.view.status().membership.members;
        join_all(members.iter().map(|member| version_of(member.node))).await.into_iter().collect()
    }

    pub(crate) fn local_status(&self, app: &App) -> Result<AppStatus> {
        self.check_loaded()?;
        match unless_rejected(self.answer(&KvQuery::AppStatus { app: app.name.clone() })?)? {
            (_, KvAnswer::AppStatus(status)) => Ok(status),
            _ => Err(another_answer()),
        }
    }
}

/// Runs a slow step in its own allocation, so that the future of a usual call stays small.
fn before<'a, T, F>(deadline: Instant, step: impl FnOnce() -> F + Send + 'a) -> BoxFuture<'a, Result<T>>
where
    F: Future<Output = Result<T>> + Send + 'a,
{
    let late = |_| ClientError::unavailable("the other members did not respond in time");
    Box::pin(async move { timeout_at(deadline, step()).await.map_err(late)? })
}

/// Lets concurrent callers share one attempt. Each gets the result of an attempt that started after it arrived.
#[derive(Default)]
pub(crate) struct Shared(tokio::sync::Mutex<Option<(Instant, Result<()>)>>);

impl Shared {
    pub(crate) async fn run(&self, attempt: impl Future<Output = Result<()>>) -> Result<()> {
        let arrived = Instant::now();
        let mut last = self.0.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(started, _)| *started > arrived) {
            return result.clone();
        }
        let started = Instant::now();
        let result = attempt.await;
        *last = Some((started, result.clone()));
        result
    }
}
