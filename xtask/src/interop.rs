//! Runs Kubernetes and Patroni on the etcd API, with the scripts in `tests/interop`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::etcd::{find_binary, has_namespaces, in_namespaces, path};
use crate::package::empty;
use crate::process::succeeds;
use crate::{Failed, root, run, target};

/// Installs Patroni in a virtual environment, and in its folder `old` the last version that does not log in before it requests the
/// member list.
const INSTALL_PATRONI: &str = "python3 -m venv .
bin/pip install --quiet 'patroni[etcd3]==4.1.5' 'psycopg[binary]==3.3.11'
bin/pip install --quiet --no-deps --target old patroni==4.1.0";

/// Holds the commands that installed Patroni: when they change, it is installed again.
const INSTALLED: &str = ".installed";

/// The first process of the namespaces. It stays the parent of the script, because it must reap PostgreSQL's orphans.
const INIT: &str = r#"ip link set lo up && mkdir data && mount -t tmpfs data data && "$@"; exit"#;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The binary to check, instead of the debug build
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// `cargo xtask kubernetes`.
pub(crate) fn kubernetes(arguments: &Arguments) -> Result<(), Failed> {
    if !has_kubernetes() {
        return Err(missing("kube-apiserver and kube-controller-manager"));
    }
    check("kubernetes", Path::new("python3"), arguments)
}

/// `cargo xtask patroni`.
pub(crate) fn patroni(arguments: &Arguments) -> Result<(), Failed> {
    if !has_patroni() {
        return Err(missing("Patroni and PostgreSQL"));
    }
    check("patroni", &target()?.join("patroni/bin/python"), arguments)
}

fn missing(programs: &str) -> Failed {
    Failed::Because(format!("{programs} are not installed; run .ci/install clients"))
}

fn check(name: &str, python: &Path, arguments: &Arguments) -> Result<(), Failed> {
    let binary = find_binary(arguments.binary.clone())?;
    if !has_namespaces() {
        return Err("this check requires Linux, and either root or user namespaces".to_owned().into());
    }
    let logs = target()?.join("interop").join(name);
    empty(&logs)?;
    let mut command = in_namespaces();
    // Variables such as PGHOST or https_proxy would send the requests elsewhere.
    command.env_clear().env("PATH", search_path()?).env("LANG", "C.UTF-8").current_dir(&logs);
    command.args(["--ipc", "bash", "-c", INIT, name]).arg(python).arg("-B");
    command.arg(root().join(format!("tests/interop/check_{name}.py"))).arg(binary).arg(&logs);
    run(&format!("the check, whose logs are in {},", logs.display()), &mut command)
}

pub(crate) fn has_kubernetes() -> bool {
    let probe = "command -v kube-apiserver && command -v kube-controller-manager";
    search_path().is_ok_and(|path| succeeds(Command::new("sh").args(["-c", probe]).env("PATH", path)))
}

fn search_path() -> Result<String, String> {
    Ok(format!("{}:{}", target()?.join("kubernetes/bin").display(), path()))
}

pub(crate) fn has_patroni() -> bool {
    is_patroni_installed() && succeeds(Command::new("sh").args(["-c", "ls /usr/lib/postgresql/*/bin/initdb"]))
}

fn is_patroni_installed() -> bool {
    let installed = target().ok().and_then(|target| fs::read_to_string(target.join("patroni").join(INSTALLED)).ok());
    installed.as_deref() == Some(INSTALL_PATRONI)
}

/// Installs Patroni below the target directory.
pub(crate) fn install() -> Result<(), Failed> {
    if is_patroni_installed() {
        return Ok(());
    }
    let directory = target()?.join("patroni");
    empty(&directory)?;
    run("the installation of Patroni", Command::new("sh").args(["-euc", INSTALL_PATRONI]).current_dir(&directory))?;
    let installed = directory.join(INSTALLED);
    Ok(fs::write(&installed, INSTALL_PATRONI).map_err(|error| format!("writing {}: {error}", installed.display()))?)
}
