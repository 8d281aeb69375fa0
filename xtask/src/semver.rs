//! `cargo xtask semver`: compares the public API of the libraries with that of the last release, using cargo-semver-checks.
//!
//! The tool would compile the dependencies again for each crate and version, so this module generates the rustdoc JSON itself.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::upgrade::{RELEASED, export};
use crate::{Failed, cargo_command, installed, root, run, target};

/// The libraries of the last release, with their optional features. `d-engine-rocksdb` is left out, because documenting it would
/// compile RocksDB.
const LIBRARIES: &[(&str, &str)] = &[
    ("d-engine", "mem,prometheus,redb,sled,test-suite,testing"),
    ("d-engine-api", "json"),
    ("d-engine-backup", ""),
    ("d-engine-cli", ""),
    ("d-engine-core", ""),
    ("d-engine-etcd", ""),
    ("d-engine-file", "simulated-disk"),
    ("d-engine-harness", ""),
    ("d-engine-kv", ""),
    ("d-engine-mem", ""),
    ("d-engine-net", ""),
    ("d-engine-raft", "simulator"),
    ("d-engine-redb", ""),
    ("d-engine-sled", ""),
    ("d-engine-test-suite", ""),
    ("d-engine-types", ""),
];

/// The flags with which cargo-semver-checks runs rustdoc.
const RUSTDOC_FLAGS: &str =
    "-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

/// Checks the named crates, or all libraries if `only` is empty.
pub(crate) fn check(only: &[String]) -> Result<(), Failed> {
    let program = installed("cargo-semver-checks")
        .ok_or_else(|| "cargo-semver-checks is not installed; run .ci/install soak".to_owned())?;
    if let Some(unknown) = only.iter().find(|name| LIBRARIES.iter().all(|(known, _)| known != name)) {
        return Err(Failed::Because(format!("{unknown} is not one of the libraries in xtask/src/semver.rs")));
    }
    let is_selected = |(name, _): &(&str, &str)| only.is_empty() || only.iter().any(|selected| selected == name);
    let libraries: Vec<_> = LIBRARIES.iter().copied().filter(is_selected).collect();

    // Both sides share one target directory, for the sake of their dependencies. Each is written just before it is built, so that
    // cargo sees fresh files and does not reuse the other side's crates if the versions are equal.
    let (place, commit) = (target()?.join("semver"), RELEASED);
    let (released, current) = (place.join("released"), place.join("current"));
    export(commit, &released)?;
    document(&released, &libraries, &place)?;
    copy_unhidden(&current).map_err(|error| format!("could not copy the sources to {}: {error}", current.display()))?;
    document(&current, &libraries, &place)?;

    let mut broken = Vec::new();
    for (name, _) in libraries {
        println!("comparing {name} with {}", &commit[..7]);
        let mut command = Command::new(&program);
        // No version may break a released program, whatever its number.
        command.args(["semver-checks", "--release-type=minor"]);
        command.arg("--baseline-rustdoc").arg(json(&released, name)).arg("--current-rustdoc").arg(json(&current, name));
        if run("cargo-semver-checks", &mut command).is_err() {
            broken.push(name);
        }
    }
    match broken.is_empty() {
        true => Ok(()),
        false => Err(Failed::Because(format!("cargo-semver-checks failed for {}", broken.join(", ")))),
    }
}

/// Replaces `copy` with the working tree, without its `#[doc(hidden)]` attributes.
///
/// The tool treats a hidden item as removed, whereas d-engine hides a superseded name and keeps it working. Without the attribute, such
/// an item is compared like any other. Items that were already hidden in the release are not compared.
fn copy_unhidden(copy: &Path) -> io::Result<()> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let listed = Command::new("git").args(arguments).current_dir(root()).output()?;
    if !listed.status.success() {
        return Err(io::Error::other(format!("git ls-files ended with {}", listed.status)));
    }
    // Git also lists a deleted file until the deletion is staged.
    for name in String::from_utf8_lossy(&listed.stdout).split('\0').filter(|name| root().join(name).is_file()) {
        let (from, to) = (root().join(name), copy.join(name));
        fs::create_dir_all(to.parent().unwrap_or(copy))?;
        match name.ends_with(".rs") {
            true => fs::write(to, fs::read_to_string(from)?.replace("#[doc(hidden)]", ""))?,
            false => fs::write(to, fs::read(from)?)?,
        }
    }
    Ok(())
}

/// Writes the rustdoc JSON of each library into the root of `workspace`.
fn document(workspace: &Path, libraries: &[(&str, &str)], target: &Path) -> Result<(), Failed> {
    let mut cargo = cargo_command();
    cargo.args(["doc", "--quiet", "--locked", "--no-deps", "--lib", "--target-dir"]).arg(target).current_dir(workspace);
    // JSON output is unstable; the variable allows it on a stable toolchain.
    cargo.env("RUSTC_BOOTSTRAP", "1").env("RUSTDOCFLAGS", RUSTDOC_FLAGS);
    // Items that are no longer hidden may lack documentation.
    cargo.env("RUSTFLAGS", "--cap-lints=allow");
    for (name, features) in libraries {
        cargo.args(["-p", name]);
        cargo.args(features.split_terminator(',').map(|feature| format!("--features={name}/{feature}")));
    }
    run("cargo doc", &mut cargo)?;
    for (name, _) in libraries {
        let written = json(&target.join("doc"), name);
        fs::rename(&written, json(workspace, name))
            .map_err(|error| format!("could not move {}: {error}", written.display()))?;
    }
    Ok(())
}

fn json(directory: &Path, library: &str) -> PathBuf {
    directory.join(library.replace('-', "_")).with_extension("json")
}
