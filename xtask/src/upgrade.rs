//! `cargo xtask upgrade`: builds each released version from the git history, and upgrades a cluster of it under load.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::process::succeeds;
use crate::{Failed, cargo_command, root, run, target};

/// The commit and the feature level of each released version, oldest first.
pub(crate) const RELEASED: [(&str, u32); 7] = [
    ("5db92834a41b6fa82e93870eec49e25d96aa4b4d", 1),
    ("4cd7b4377867f07bcef301e561a26fe1be9ae6cc", 2),
    ("5f5ef2b4a2bd0ca52b666ca281aca4bb83bbfe95", 3),
    ("d2a28404f955df0f3aa277b1e32958eefd4fbca9", 4),
    ("2beae93af1e28dbae10310bf2fc64e66cffcaf55", 4),
    ("8fc0e7f2ccd851ca32e00dcb26d0262cfcbc1116", 4),
    ("fee3edb391702692d8b87279983aca526e571492", 4),
];

/// The package, the binary and the flag of `chaos` for each node program. Typed applications exist from feature level 3 on.
const PROGRAMS: [(&str, &str, Option<&str>); 2] =
    [("d-engine-cli", "d-engine", None), ("d-engine-chaos", "chaos-bank", Some("--app"))];

/// The index in [`RELEASED`] of 0.3.4. It and later releases also share a cluster with nodes that take local snapshots.
const LOCAL_SNAPSHOTS_FROM: usize = 5;
const LOCAL_SNAPSHOTS: (&str, &str, Option<&str>) = ("d-engine-cli", "d-engine", Some("--engine=redb+checkpoints"));

/// Whether the history has the released versions, which a shallow clone lacks.
pub(crate) fn is_in_history() -> bool {
    let exists = |(commit, _): &(&str, u32)| {
        succeeds(Command::new("git").args(["cat-file", "-e", &format!("{commit}^{{commit}}")]).current_dir(root()))
    };
    RELEASED.iter().all(exists)
}

/// Upgrades from each released version to the dev build of the binary; `arguments` go to the program `chaos`.
pub(crate) fn upgrade(arguments: &[String]) -> Result<(), Failed> {
    let directory = target()?.join("debug");
    let (chaos, todays) = (directory.join("chaos"), directory.join("d-engine"));
    if let Some(missing) = [&chaos, &todays].into_iter().find(|program| !program.exists()) {
        return Err(Failed::Because(format!(
            "{} does not exist; build it first: cargo verify --only build",
            missing.display()
        )));
    }
    let names_engine = arguments.iter().any(|argument| argument.starts_with("--engine"));
    for (index, (commit, level)) in RELEASED.into_iter().enumerate() {
        let programs = PROGRAMS.into_iter().filter(|(.., flag)| flag.is_none() || level >= 3);
        let local_snapshots = (index >= LOCAL_SNAPSHOTS_FROM && !names_engine).then_some(LOCAL_SNAPSHOTS);
        for (package, binary, flag) in programs.chain(local_snapshots) {
            println!("upgrading {binary} from {} {}", &commit[..7], flag.unwrap_or_default());
            let mut command = Command::new(&chaos);
            command
                .arg("--upgrade-from")
                .arg(build(commit, package, binary, &target()?)?)
                .arg(format!("--released-level={level}"))
                .args(flag)
                .args(arguments)
                .stdin(Stdio::null());
            run(&format!("the upgrade of {binary} from {}", &commit[..7]), &mut command)?;
        }
    }
    Ok(())
}

/// Builds the binary of a released commit, unless that has been done before.
fn build(commit: &str, package: &str, binary: &str, target: &Path) -> Result<PathBuf, Failed> {
    let place = target.join("released").join(&commit[..7]);
    let (sources, built) = (place.join("sources"), place.join(binary));
    if built.exists() {
        return Ok(built);
    }
    let because = |error| Failed::Because(format!("could not write below {}: {error}", place.display()));
    export(commit, &sources)?;
    let mut cargo = cargo_command();
    let profile = ["debug=false", "incremental=false", "opt-level=0", "package.\"*\".opt-level=0"];
    cargo.args(["build", "--quiet", "--locked", "-p", package, "--bin", binary]);
    cargo.args(profile.map(|setting| format!("--config=profile.dev.{setting}")));
    // Reuses the dependencies that this target directory already has.
    cargo.current_dir(&sources).env("CARGO_BUILD_BUILD_DIR", target).env("CARGO_TARGET_DIR", place.join("target"));
    run("the build of the released version", &mut cargo)?;
    fs::rename(place.join("target/debug").join(binary), &built).map_err(because)?;
    for done in [place.join("target"), sources] {
        fs::remove_dir_all(done).map_err(because)?;
    }
    Ok(built)
}

/// Replaces the directory `sources` with the files of a released commit.
pub(crate) fn export(commit: &str, sources: &Path) -> Result<(), Failed> {
    if !is_in_history() {
        return Err(Failed::Because("the git history lacks a released version; run git fetch --unshallow".to_owned()));
    }
    let because = |error| Failed::Because(format!("could not write {}: {error}", sources.display()));
    // The directory exists only if an earlier run left it behind.
    let _ = fs::remove_dir_all(sources);
    fs::create_dir_all(sources).map_err(because)?;
    let archive = sources.with_extension("tar");
    let mut git = Command::new("git");
    run("git archive", git.args(["archive", commit, "--output"]).arg(&archive).current_dir(root()))?;
    // Two releases share a version number. Fresh modification times (-m) keep cargo from reusing one's build for the other.
    run("tar", Command::new("tar").arg("-xmf").arg(&archive).arg("-C").arg(sources))?;
    fs::remove_file(archive).map_err(because)
}
