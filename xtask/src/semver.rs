//! `cargo xtask semver`: compares the public API of the libraries with that of the last release, using cargo-semver-checks.
//!
//! The tool would compile the dependencies again for each crate and version, so this module generates the rustdoc JSON itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::package::empty;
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
        .ok_or_else(|| "cargo-semver-checks is not installed; run .ci/install semver".to_owned())?;
    if let Some(unknown) = only.iter().find(|name| LIBRARIES.iter().all(|(known, _)| known != name)) {
        return Err(Failed::Because(format!("{unknown} is not one of the libraries in xtask/src/semver.rs")));
    }
    let is_selected = |(name, _): &(&str, &str)| only.is_empty() || only.iter().any(|selected| selected == name);
    let libraries: Vec<_> = LIBRARIES.iter().copied().filter(is_selected).collect();

    // Both sides share one target directory, for the sake of their dependencies.
    let place = target()?.join("semver");
    let sources = place.join("sources");
    let released = place.join("released");
    let current = place.join("current");
    export(RELEASED, &sources)?;
    document(&sources, &libraries, &place, &released)?;
    document(root(), &libraries, &place, &current)?;

    let mut broken = Vec::new();
    for (name, _) in libraries {
        println!("comparing {name} with {}", &RELEASED[..7]);
        let mut command = Command::new(&program);
        // Reports the breaks even if the version number allows them.
        command.args(["semver-checks", "--release-type=minor"]);
        command.arg("--baseline-rustdoc").arg(json(&released, name)).arg("--current-rustdoc").arg(json(&current, name));
        if run("cargo-semver-checks", &mut command).is_err() {
            broken.push(name);
        }
    }
    match broken.is_empty() {
        true => Ok(()),
        false => {
            Err(Failed::Because(format!("check that the changelog has a step for each break of {}", broken.join(", "))))
        }
    }
}

/// Writes the rustdoc JSON of each library of `workspace` into the directory `to`.
fn document(workspace: &Path, libraries: &[(&str, &str)], target: &Path, to: &Path) -> Result<(), Failed> {
    empty(to)?;
    let mut cargo = cargo_command();
    cargo.args(["doc", "--quiet", "--locked", "--no-deps", "--lib", "--target-dir"]).arg(target).current_dir(workspace);
    // JSON output is unstable; the variable allows it on a stable toolchain.
    cargo.env("RUSTC_BOOTSTRAP", "1").env("RUSTDOCFLAGS", RUSTDOC_FLAGS);
    for (name, features) in libraries {
        cargo.args(["-p", name]);
        cargo.args(features.split_terminator(',').map(|feature| format!("--features={name}/{feature}")));
    }
    run("cargo doc", &mut cargo)?;
    for (name, _) in libraries {
        let written = json(&target.join("doc"), name);
        fs::rename(&written, json(to, name))
            .map_err(|error| format!("could not move {}: {error}", written.display()))?;
    }
    Ok(())
}

fn json(directory: &Path, library: &str) -> PathBuf {
    directory.join(library.replace('-', "_")).with_extension("json")
}
