//! Runs the test suites of etcd's clients against d-engine and etcd.
//!
//! Real etcd is the reference: d-engine must pass what etcd passes, except for the tests that a suite lists with a
//! reason. Each part of a suite gets three new nodes in network and process namespaces, so fixed ports do no harm, and
//! no server outlives its part.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use crate::package::empty;
use crate::process::{self, succeeds};
use crate::{Failed, cargo_path, root, target};

pub(crate) mod differential;
mod outcomes;
mod suites;

use outcomes::Comparison;
use suites::{SUITES, Suite};

/// Holds the commands that installed a suite: when they change, it is installed anew.
const INSTALLED: &str = ".installed";

const INSTALL_LIMIT: Duration = Duration::from_secs(900);
/// A part takes less than a minute.
const PART_LIMIT: Duration = Duration::from_secs(240);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Runs only these suites
    #[arg(long, value_name = "SUITE", value_delimiter = ',', value_parser = SUITES.each_ref().map(|suite| suite.name))]
    only: Vec<String>,
    /// The binary to check, instead of the debug build
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Whether every suite can run.
pub(crate) fn is_ready() -> bool {
    check_machine().is_ok() && SUITES.iter().all(is_installed)
}

/// Installs the suites below the target directory.
pub(crate) fn install() -> Result<(), String> {
    in_parallel(&SUITES, maybe_install).into_iter().collect()
}

/// `cargo xtask etcd`.
pub(crate) fn check(arguments: &Arguments) -> Result<(), Failed> {
    let binary = find_binary(arguments.binary.clone())?;
    check_machine()?;
    let is_chosen = |suite: &&Suite| arguments.only.is_empty() || arguments.only.iter().any(|name| name == suite.name);
    let suites: Vec<_> = SUITES.iter().filter(is_chosen).collect();
    if let Some(missing) = suites.iter().find(|suite| !is_installed(suite)) {
        return Err(format!("the suite {} is not installed; run .ci/install clients", missing.name).into());
    }
    let servers = [Server { name: "etcd", program: "etcd".into() }, Server { name: "d-engine", program: binary }];
    let rows = in_parallel(suites, |suite| (suite, compare(suite, &servers)));

    let mut notes = Vec::new();
    let mut failures = Vec::new();
    println!("| suite | tests | etcd passes | d-engine passes of those |\n|---|---|---|---|");
    for (suite, row) in rows {
        let figures = match row {
            Ok(comparison) => {
                notes.extend(comparison.notes(suite.left).iter().map(|note| format!("{}: {note}", suite.name)));
                failures.extend(comparison.failures(suite.left).iter().map(|test| format!("{}: {test}", suite.name)));
                comparison.counts().map(|count| count.to_string()).join(" | ")
            }
            Err(why) => {
                failures.push(why);
                "did not run | |".to_owned()
            }
        };
        println!("| {} | {figures} |", suite.title);
    }
    notes.iter().for_each(|note| println!("{note}"));
    failures.iter().for_each(|failure| println!("FAILED {failure}"));
    if failures.is_empty() {
        return Ok(());
    }
    Err(format!("{} failed; the logs are in {}/SUITE/logs", failures.len(), cache()?.display()).into())
}

pub(crate) fn find_binary(chosen: Option<PathBuf>) -> Result<PathBuf, String> {
    let binary = chosen.unwrap_or(target()?.join("debug/d-engine"));
    fs::canonicalize(&binary)
        .map_err(|error| format!("finding {}: {error}; to build it: cargo build", binary.display()))
}

struct Server {
    name: &'static str,
    program: PathBuf,
}

/// Runs all parts at once, since they mostly sleep.
fn compare(suite: &Suite, servers: &[Server; 2]) -> Result<Comparison, String> {
    empty(&cache()?.join(suite.name).join("logs"))?;
    in_parallel(0..suite.parts.len(), |part| compare_part(suite, part, servers)).into_iter().collect()
}

fn compare_part(suite: &Suite, part: usize, servers: &[Server; 2]) -> Result<Comparison, String> {
    let outputs = in_parallel(servers, |server| run_part(suite, part, server));
    let outputs = outputs.into_iter().collect::<Result<Vec<_>, _>>()?;
    let comparison = Comparison::new((suite.parse)(&outputs[0]), (suite.parse)(&outputs[1]));
    if !comparison.has_reference() {
        return Err(format!("{}: etcd itself passes too little of part {part} to compare with", suite.name));
    }
    Ok(comparison)
}

/// Returns what the tests printed.
fn run_part(suite: &Suite, part: usize, server: &Server) -> Result<String, String> {
    let directory = cache()?.join(suite.name);
    let logs = directory.join(format!("logs/part{part}-{}", server.name));
    empty(&logs)?;
    let scripts = root().join("xtask/src/etcd");
    let mut command = in_namespaces();
    // Variables such as ETCDCTL_ENDPOINTS or http_proxy would send the tests elsewhere.
    command.env_clear().env("PATH", path()).env("LANG", "C.UTF-8").env("SCRIPTS", &scripts).current_dir(directory);
    command.env("TOKEN_TTL", suite.token_ttl_seconds.to_string());
    command.arg("bash").arg(scripts.join("cluster.sh")).arg(server.name).arg(&server.program).arg(&logs);
    command.args(["sh", "-c", suite.run, suite.name]).args(suite.parts[part]);
    let mut output = String::new();
    // The exit code says nothing, because etcd fails some tests too. A test without a result has failed.
    let _ = process::run(&mut command, &logs.join("tests.log"), PART_LIMIT, |line| {
        output.extend([line, "\n"]);
        None
    });
    Ok(output)
}

fn check_machine() -> Result<(), String> {
    if !has_namespaces() {
        return Err("the suites need Linux, and root or the right to make user namespaces".to_owned());
    }
    if !has_programs() {
        return Err(
            "the suites require etcd 3.5, etcdctl, protoc, openssl, ip and pgrep; run .ci/install clients".to_owned()
        );
    }
    Ok(())
}

fn has_programs() -> bool {
    let probe = "etcd --version | grep -F 'Version: 3.5.'
for tool in etcdctl protoc openssl ip pgrep; do command -v $tool; done";
    succeeds(Command::new("sh").args(["-ec", probe]).env("PATH", path()))
}

pub(crate) fn has_namespaces() -> bool {
    succeeds(in_namespaces().arg("true"))
}

pub(crate) fn in_namespaces() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command
}

/// Adds the directory of the etcd that `.ci/install` unpacks, and that of `ip`, which the path of most users lacks.
pub(crate) fn path() -> String {
    let etcd = target().unwrap_or_default().join("etcd/bin");
    format!("{}:{}:/usr/sbin", etcd.display(), std::env::var("PATH").unwrap_or_default())
}

fn maybe_install(suite: &Suite) -> Result<(), String> {
    if is_installed(suite) {
        return Ok(());
    }
    let directory = cache()?.join(suite.name);
    empty(&directory)?;
    let log = directory.join("install.log");
    let mut command = Command::new("sh");
    command.args(["-euc", suite.install]).current_dir(&directory).env("CARGO", cargo_path());
    process::run(&mut command, &log, INSTALL_LIMIT, |_| None)
        .map_err(|why| format!("installing {} from {} {why}; see {}", suite.name, suite.source, log.display()))?;
    let installed = directory.join(INSTALLED);
    fs::write(&installed, suite.install).map_err(|error| format!("writing {}: {error}", installed.display()))
}

fn is_installed(suite: &Suite) -> bool {
    let installed = cache().ok().and_then(|cache| fs::read_to_string(cache.join(suite.name).join(INSTALLED)).ok());
    installed.as_deref() == Some(suite.install)
}

fn cache() -> Result<PathBuf, String> {
    Ok(target()?.join("etcd-suites"))
}

/// One thread for each item; the results are in the items' order.
fn in_parallel<T: Send, R: Send>(items: impl IntoIterator<Item = T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join().expect("the work returns its errors")).collect()
    })
}
