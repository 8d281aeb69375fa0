//! `serve`: runs one node until it is interrupted.
//!
//! It logs startup, leader changes, problems and shutdown (`log.rs`), and notifies the service manager (`supervisor.rs`).

mod check;
pub(crate) mod config;
pub(crate) mod descriptors;
mod disk_fault;
#[cfg_attr(not(feature = "etcd"), path = "no_etcd.rs")]
mod etcd;
mod etcd_variables;
mod events;
pub(crate) mod init;
mod ipv6;
mod log;
#[cfg(unix)]
mod notify;
#[cfg(feature = "otel")]
mod otel;
mod repair;
#[cfg_attr(windows, path = "unsupervised.rs")]
mod supervisor;
mod warnings;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use d_engine::cluster::StartError;
use d_engine::config::{ConfigErrors, Engine, Origin};
use d_engine::internal::RepairNotice;
use d_engine::{Error, NodeConfig, StartupError};

use crate::common::engine::{available, engine, is_volatile};
use crate::common::failure::{Failure, OrFail as _};
use crate::common::owner::{Owner, other_owner};
use crate::common::signals::{ignore_hangup, interrupted};
use crate::program;
use crate::task::{STOP_TIMEOUT, Tasks};
use config::{environment, ineffective_variables, path, setting};
use log::{info, warn};
use warnings::Warnings;

pub(crate) const DEFAULT_LISTEN: &str = "127.0.0.1:9081";
/// How long a node may take to end after its parent process has; everything that it has acknowledged is on disk already.
/// Windows has no SIGTERM, so there a parent also requests an orderly shutdown in this way.
const SHUTDOWN_WITHOUT_PARENT: Duration = Duration::from_millis(if cfg!(windows) { 30_000 } else { 400 });
/// What to try when the cause of a failure is outside of this program.
const RETRY: &str = "d-engine serve again after you have fixed the error above";
const NEW_CERTIFICATES: &str = "d-engine certs --help  # generates a secret, or a matching set of certificates";

/// Flags that set a key of the configuration, which also says what they mean.
pub(crate) const FLAGS: &[(&str, &str)] = &[
    ("data", "node.data_dir"),
    ("id", "node.id"),
    ("listen", "node.listen"),
    ("advertise", "node.advertise"),
    ("seeds", "cluster.seeds"),
    ("peers", "cluster.peers"),
    ("join", "cluster.join"),
    ("secret-file", "tls.secret_file"),
    ("insecure", "node.insecure"),
    ("tls-cert", "tls.cert"),
    ("tls-key", "tls.key"),
    ("tls-ca", "tls.ca"),
    ("tls-client-ca", "tls.client_ca"),
    ("tls-node-names", "tls.node_names"),
    ("tls-crl", "tls.crl"),
    ("tls-mode", "tls.mode"),
    ("etcd-listen", "etcd.listen"),
    ("etcd-advertise", "etcd.advertise"),
    ("etcd-cert-file", "etcd.cert_file"),
    ("etcd-key-file", "etcd.key_file"),
    ("etcd-trusted-ca-file", "etcd.trusted_ca_file"),
    ("etcd-client-crl-file", "etcd.client_crl_file"),
    ("etcd-client-cert-auth", "etcd.client_cert_auth"),
    ("etcd-metrics-listen", "etcd.metrics_listen"),
    ("engine", "storage.engine"),
    ("allow-unsafe-voters", "cluster.allow_unsafe_voters"),
];

/// The meaning of the key that a flag sets.
fn about(flag: &str) -> &'static str {
    let key = FLAGS.iter().find(|(name, _)| *name == flag).and_then(|(_, key)| d_engine::config::key(key));
    key.map_or("", |key| key.about())
}

#[derive(Debug, Args)]
pub(crate) struct Serve {
    // An empty one is accepted here, so that the error can name the cause.
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().map(PathBuf::from), help = about("data"))]
    data: Option<PathBuf>,
    #[arg(long, value_name = "N", help = about("id"))]
    id: Option<String>,
    #[arg(long, value_name = "IP:PORT", help = format!("{}; {DEFAULT_LISTEN} by default", about("listen")))]
    listen: Option<String>,
    #[arg(long, value_name = "HOST:PORT", help = about("advertise"))]
    advertise: Option<String>,
    #[arg(long, value_name = "HOST:PORT,…", conflicts_with_all = ["peers", "join"], help = about("seeds"))]
    seeds: Option<String>,
    #[arg(long, value_name = "1=HOST:PORT,…", help = about("peers"))]
    peers: Option<String>,
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "peers", help = about("join"))]
    join: Option<String>,
    #[arg(long, value_name = "FILE", help = about("secret-file"))]
    secret_file: Option<PathBuf>,
    #[arg(long, help = about("insecure"))]
    insecure: bool,
    #[arg(long, value_name = "FILE", help = about("tls-cert"))]
    tls_cert: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = about("tls-key"))]
    tls_key: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = about("tls-ca"))]
    tls_ca: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = about("tls-client-ca"))]
    tls_client_ca: Option<PathBuf>,
    #[arg(long, value_name = "HOST,…", help = about("tls-node-names"))]
    tls_node_names: Option<String>,
    #[arg(long, value_name = "FILE", help = about("tls-crl"))]
    tls_crl: Option<PathBuf>,
    #[arg(long, value_name = "MODE", help = about("tls-mode"))]
    tls_mode: Option<String>,
    #[arg(long, value_name = "IP:PORT", help = about("etcd-listen"))]
    etcd_listen: Option<String>,
    #[arg(long, value_name = "URL,…", help = about("etcd-advertise"))]
    etcd_advertise: Option<String>,
    #[arg(long, value_name = "FILE", help = about("etcd-cert-file"))]
    etcd_cert_file: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = about("etcd-key-file"))]
    etcd_key_file: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = about("etcd-trusted-ca-file"))]
    etcd_trusted_ca_file: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = about("etcd-client-crl-file"))]
    etcd_client_crl_file: Option<PathBuf>,
    #[arg(long, help = about("etcd-client-cert-auth"))]
    etcd_client_cert_auth: bool,
    #[arg(long, value_name = "IP:PORT", help = about("etcd-metrics-listen"))]
    etcd_metrics_listen: Option<String>,
    #[arg(long, value_parser = engine(), help = about("engine"))]
    engine: Option<Engine>,
    #[arg(long, help = about("allow-unsafe-voters"))]
    allow_unsafe_voters: bool,
    /// Configuration file, or - for standard input; environment variables (D_ENGINE__SECTION__KEY) and flags override the file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Sets any configuration key; run `d-engine config` to list the keys
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Checks the configuration, certificates, data directory and listen address without starting the node
    #[arg(long)]
    check: bool,
    /// Log filter, such as `info` or `d_engine=debug`; essential messages for operators are logged regardless of the filter
    #[arg(long, value_name = "FILTER", env = "RUST_LOG", default_value = "warn")]
    log: String,
    /// Writes log lines as JSON objects, on both standard output and standard error
    #[arg(long)]
    log_json: bool,
    /// Exits when standard input is closed, so that the node never outlives its parent process
    #[arg(long, hide = true)]
    exit_with_parent: bool,
}

pub(crate) async fn serve(arguments: Serve) -> Result<(), Failure> {
    let _log = log::begin(&arguments.log, arguments.log_json)?;
    ineffective_variables(environment().map(|(name, _)| name)).iter().for_each(warn);
    etcd_variables::warnings(environment().map(|(name, _)| name)).iter().for_each(warn);
    descriptors::raise_limit();
    d_engine::metrics::install().unwrap_or_else(warn);
    let (mut config, is_id_given) = arguments.load()?;
    ipv6::fall_back_if_unsupported(&mut config);
    let name = name(&config);
    let is_default = arguments.data.is_none() && config.node.data_dir == NodeConfig::default().node.data_dir;
    if is_default && arguments.config.is_none() && !config.storage.engine.is_some_and(is_volatile) {
        warn(format_args!("note: --data is not set; storing data in ./{}", config.node.data_dir.display()));
    }
    warn_of_other_owner(&config, arguments.check);
    Warnings::new(&config, is_id_given).before_start().iter().for_each(warn);
    let backup = crate::backup::Uploader::new(&config)?;
    backup.url().into_iter().for_each(|url| info(format_args!("{name} backs up to {url}")));
    if arguments.check {
        return check::check(&config).await;
    }
    let mut tasks = Tasks::new(program::take_tasks());
    let served = run_nodes(config, is_id_given, arguments.exit_with_parent, &backup, &mut tasks).await;
    // They are still running if a restart of the node has failed or was interrupted.
    stop_tasks(&mut tasks).await;
    if let (Err(why), Err(_)) = (tasks.result(), &served) {
        warn(why);
    }
    served.and(tasks.result().or_try(RETRY))
}

/// Runs the node, and replaces it whenever a restart can cure its failure.
async fn run_nodes(
    mut config: NodeConfig,
    is_id_given: bool,
    exits_with_parent: bool,
    backup: &crate::backup::Uploader,
    tasks: &mut Tasks,
) -> Result<(), Failure> {
    let name = name(&config);
    let mut parent_gone = std::pin::pin!(parent_gone(exits_with_parent));
    let request_timeout = Duration::from_millis(config.limits.request_timeout_ms);
    ignore_hangup();
    // Polled first, so that the handlers exist during a long start. Without them, a container's first process ignores SIGTERM.
    let mut interrupted = std::pin::pin!(interrupted());
    let (mut repaired, mut pause) = (None, Duration::ZERO);
    let working_dir = std::env::current_dir().ok();
    loop {
        let notice = if repaired.is_some() { RepairNotice::for_restart() } else { RepairNotice::default() };
        let mut etcd_port = etcd::bind(&config).await?;
        let (starting, start_ended) = tokio::sync::oneshot::channel();
        let monitoring = etcd::serve_notice(&mut etcd_port, &notice, start_ended);
        // A repair or a wait may take long. Clients try another node sooner if the port is closed meanwhile.
        let mut etcd_port = Some(etcd_port).filter(|_| !config.repair.automatic);
        // Boxed, because each macro below would copy this large future on the stack in an unoptimised build.
        let start = Box::pin(async {
            supervisor::report_start();
            let started = repair::start(&config, &notice, repaired.take(), || etcd_port = None).await;
            drop(starting);
            started
        });
        let node = tokio::select! {
            biased;
            () = &mut interrupted => {
                info(format_args!("{name} received a signal while it was starting and has stopped"));
                return Ok(());
            }
            () = tasks.failed() => return Ok(()),
            started = async { tokio::join!(start, monitoring).0 } => started,
        };
        let node = node.map_err(|error| start_failure(&error, &config))?;
        // With port 0 the system has chosen one, which a restart keeps.
        config.node.listen = node.listen_address().map(str::to_owned).or(config.node.listen);
        config.http.listen = node.http_address().map(str::to_owned).or(config.http.listen);
        let listen = config.node.listen.as_deref().unwrap_or_default();
        let id = node.id();
        let warnings = Warnings::new(&config.clone().id(id), is_id_given || !config.cluster.seeds.is_empty());
        let (version, process) = (env!("CARGO_PKG_VERSION"), std::process::id());
        info(format_args!("node {id} listens on {listen}, process {process}, version {version}"));
        if let Some(reason) = node.config().id_reason() {
            info(format_args!("this is node {id}, because {reason}"));
        }
        let etcd_port = match etcd_port {
            Some(port) => etcd::bind_metrics(port).await?,
            None => etcd::bind(&config).await?,
        };
        let etcd_server = etcd::serve(etcd_port, &node)?;
        tasks.run_on(&node);
        let mut restarts = false;
        let mut backing_up = std::pin::pin!(backup.run(&node));
        tokio::select! {
            () = &mut interrupted => info(format_args!("node {id} received a signal and is shutting down")),
            () = &mut parent_gone => info(format_args!("node {id} is shutting down because its parent process exited")),
            () = tasks.failed() => warn(format_args!("node {id} is shutting down because the program's task has failed")),
            dir = repair::until_due(&node, &mut pause) => (restarts, repaired) = (true, dir),
            () = events::log_until_end(&node, &warnings) => {}
            () = warnings.if_join_has_no_effect(&node) => {}
            never = &mut backing_up => match never {},
            () = supervisor::report(&node, request_timeout) => {}
        }
        if !restarts {
            supervisor::report_end();
            // Before the node stops, so that their requests in flight can finish.
            tokio::select! {
                () = stop_tasks(tasks) => {}
                never = &mut backing_up => match never {},
            }
        }
        etcd::stop(etcd_server).await;
        let ended = tokio::select! {
            ended = node.shutdown() => ended,
            never = backing_up => match never {},
        };
        // The stores must be closed before a repair can move them.
        if !restarts || matches!(ended, Err(StartupError::StillRunning { .. })) {
            info(format_args!("node {id} has stopped"));
            return ended.or_try(RETRY);
        }
        if repaired.is_none() {
            repair::follow_mount(working_dir.as_deref());
        }
    }
}

async fn stop_tasks(tasks: &mut Tasks) {
    if !tasks.stop().await {
        warn(format_args!("the program's task did not stop within {} s, and was cancelled", STOP_TIMEOUT.as_secs()));
    }
}

impl Serve {
    /// The configuration with the flags as its top layer, and whether any layer gives the node's id; all errors at once.
    fn load(&self) -> Result<(NodeConfig, bool), Failure> {
        let text = |key: &str, value: Option<String>| value.map(|value| (key.to_owned(), value));
        let path_text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let data = path_text(&self.data);
        let mut flags: Vec<(String, String)> = self.settings.clone();
        flags.extend(text("node.data_dir", data));
        flags.extend(text("node.id", self.id.clone()));
        flags.extend(text("node.listen", self.listen.clone()));
        flags.extend(text("node.advertise", self.advertise.clone()));
        // A list of unset shell variables counts as empty.
        flags.extend(text("cluster.seeds", self.seeds.as_ref().map(|seeds| seeds.trim_matches([',', ' ']).to_owned())));
        flags.extend(text("cluster.peers", self.peers.clone()));
        flags.extend(text("cluster.join", self.join.clone()));
        flags.extend(text("tls.secret_file", path_text(&self.secret_file)));
        flags.extend(text("node.insecure", self.insecure.then(|| "true".to_owned())));
        flags.extend(text("tls.cert", path_text(&self.tls_cert)));
        flags.extend(text("tls.key", path_text(&self.tls_key)));
        flags.extend(text("tls.ca", path_text(&self.tls_ca)));
        flags.extend(text("tls.client_ca", path_text(&self.tls_client_ca)));
        flags.extend(text("tls.node_names", self.tls_node_names.clone()));
        flags.extend(text("tls.crl", path_text(&self.tls_crl)));
        flags.extend(text("tls.mode", self.tls_mode.clone()));
        flags.extend(text("etcd.listen", self.etcd_listen.clone()));
        flags.extend(text("etcd.advertise", self.etcd_advertise.clone()));
        flags.extend(text("etcd.cert_file", path_text(&self.etcd_cert_file)));
        flags.extend(text("etcd.key_file", path_text(&self.etcd_key_file)));
        flags.extend(text("etcd.trusted_ca_file", path_text(&self.etcd_trusted_ca_file)));
        flags.extend(text("etcd.client_crl_file", path_text(&self.etcd_client_crl_file)));
        flags.extend(text("etcd.client_cert_auth", self.etcd_client_cert_auth.then(|| "true".to_owned())));
        flags.extend(text("etcd.metrics_listen", self.etcd_metrics_listen.clone()));
        flags.extend(text("storage.engine", self.engine.map(|engine| engine.to_string())));
        // Without --peers, a node would found a cluster of one.
        if let Some((key, _)) = flags[self.settings.len()..].iter().find(|(_, value)| value.is_empty()) {
            let why = format!("{key} is empty; check for an unset shell variable");
            return Err(Failure::usage(why).next("d-engine serve --help"));
        }
        if self.allow_unsafe_voters {
            flags.push(("cluster.allow_unsafe_voters".to_owned(), "true".to_owned()));
        }
        // Without a file, the default address counts less than the environment.
        let default = self.config.is_none().then(|| ("D_ENGINE__NODE__LISTEN".to_owned(), DEFAULT_LISTEN.to_owned()));
        let file = path(self.config.clone());
        let environment = default.into_iter().chain(environment());
        let (mut config, settings) = NodeConfig::load_explained(file.as_deref(), environment, flags)
            .map_err(|errors| Failure::usage(errors).next("d-engine config --defaults"))?;
        config.check().map_err(open_port)?;
        etcd::adjust_defaults(&mut config, &settings);
        let is_id_given = settings.iter().any(|setting| setting.key == "node.id" && setting.origin != Origin::Default);
        let config = program::with_default_engine(config);
        let unset = config.node.listen.is_none();
        Ok((if unset { config.listen(DEFAULT_LISTEN) } else { config }, is_id_given))
    }
}

/// The failure of a configuration that has been loaded, so that only its ports can be wrong.
fn open_port(errors: ConfigErrors) -> Failure {
    Failure::usage(errors).next("d-engine certs secret cluster.secret")
}

/// Only warns, because the operator may have changed the node's user on purpose.
fn warn_of_other_owner(config: &NodeConfig, is_check: bool) {
    if config.storage.engine.is_some_and(is_volatile) {
        return;
    }
    let Some(Owner { user, path, run_as }) = other_owner(&config.node.data_dir) else { return };
    let consequence = match is_check {
        true => "whose permissions are not checked",
        false => "who cannot open the files that this process writes until you change their owner",
    };
    warn(format_args!(
        "WARNING: {} belongs to user {user}, {consequence}. If that is the node's user, put `{run_as}` before this command",
        path.display()
    ));
}

/// Names a node that has not started, and may not know its ID yet.
fn name(config: &NodeConfig) -> String {
    config.given_id().map_or("this node".to_owned(), |id| format!("node {id}"))
}

fn start_failure(error: &StartupError, config: &NodeConfig) -> Failure {
    let next = match error {
        StartupError::Config(_) | StartupError::Conflict { .. } => {
            return Failure::usage(error).next("d-engine serve --help");
        }
        StartupError::UnsafeVoter { .. } => return Failure::usage(error).next("d-engine serve --engine file …"),
        StartupError::OtherEngine { found, .. } => {
            return Failure::usage(error).next(format!("d-engine serve --engine {found} …"));
        }
        StartupError::NoEngine { engine } => {
            return available(*engine).err().unwrap_or_else(|| Failure::new(error).next(RETRY));
        }
        StartupError::Listen { address, .. } if config.etcd.listen.as_ref() == Some(address) => {
            "d-engine serve --etcd-listen 127.0.0.1:PORT …"
        }
        StartupError::Listen { address, .. } if config.etcd.metrics_listen.as_ref() == Some(address) => {
            "d-engine serve --etcd-metrics-listen 127.0.0.1:PORT …"
        }
        StartupError::Listen { address, .. } if config.http.listen.as_ref() == Some(address) => {
            "d-engine serve --set http.listen=127.0.0.1:PORT …"
        }
        StartupError::Listen { .. } => "d-engine serve --listen 127.0.0.1:PORT …",
        StartupError::Locked { .. } => "d-engine status",
        StartupError::NotOwner { .. } => "d-engine help store take-over",
        StartupError::Tls { .. } => NEW_CERTIFICATES,
        StartupError::Directory(StartError::OtherNode { found, .. }) => &format!("d-engine serve --id {found} …"),
        StartupError::Storage { source: Error::Unsupported { .. }, .. } => "d-engine --version",
        StartupError::HalfMade { .. } => "d-engine snapshot restore FILE --dir EMPTY_DIR …",
        StartupError::Replaced { path } => &format!("d-engine recover --force-new-cluster {path}"),
        // Not with another directory: that would found another cluster. First see what state this one is in.
        StartupError::Directory(_)
        | StartupError::Damaged { .. }
        | StartupError::Storage { source: Error::Corrupt { .. }, .. } => "d-engine status --endpoints ANOTHER_NODE",
        _ => RETRY,
    };
    Failure::new(error).next(next)
}

/// Returns when standard input ends, if `wanted`. The process ends soon afterwards in any case.
fn parent_gone(wanted: bool) -> impl Future<Output = ()> {
    let (gone, waiting) = tokio::sync::oneshot::channel::<()>();
    if wanted {
        // A thread, because a read from standard input cannot be cancelled and would delay the runtime's shutdown.
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            let _ = gone.send(());
            std::thread::sleep(SHUTDOWN_WITHOUT_PARENT);
            std::process::exit(1);
        });
    }
    async move {
        match wanted {
            true => drop(waiting.await),
            false => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_directory_leads_to_no_other_directory() {
        let damaged = StartupError::Storage { doing: "opening the log", source: Error::corrupt("x") };
        let old = StartupError::Directory(StartError::HardStateOld { term: 1, last: 2 });
        for error in [damaged, old] {
            assert_eq!(
                start_failure(&error, &NodeConfig::default()).next.unwrap(),
                "d-engine status --endpoints ANOTHER_NODE"
            );
        }
        let other = StartupError::Directory(StartError::OtherNode { found: 2, expected: 1 });
        assert_eq!(start_failure(&other, &NodeConfig::default()).next.unwrap(), "d-engine serve --id 2 …");
    }
}
