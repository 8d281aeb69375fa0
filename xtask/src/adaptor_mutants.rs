//! Measures the laws with cargo-mutants: mutates copies of adaptors whose only tests are the laws.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use toml::{Table, Value};

use crate::process::succeeds;
use crate::{Failed, root, target};

/// The name and directory of each adaptor, and its backend. The state machine has its own file of laws.
const ADAPTORS: [(&str, &str, Option<&str>); 5] = [
    ("mem", "d-engine-mem", Some("Memory")),
    ("bank", "examples/custom-state-machine", None),
    ("template", "templates/adaptor", Some("MyBackend")),
    ("redb", "d-engine-redb", Some("Redb")),
    ("sqlite", "examples/custom-storage-engine", Some("Sqlite")),
];
const SURVIVORS: &str = include_str!("adaptor_mutants/survivors.txt");
const CAUGHT_PERCENT_MIN: usize = 95;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only these adaptors
    #[arg(value_parser = ADAPTORS.map(|(name, ..)| name))]
    adaptors: Vec<String>,
    /// Approximate number of mutants per adaptor; 0 tests all
    #[arg(long, default_value_t = 8)]
    sample: usize,
    /// Selects the sample
    #[arg(long, default_value_t = 1)]
    seed: usize,
}

pub(crate) fn program() -> Option<PathBuf> {
    let candidates = [target().ok()?.join("cargo-mutants/bin/cargo-mutants"), "cargo-mutants".into()];
    candidates.into_iter().find(|program| succeeds(Command::new(program).args(["mutants", "--version"])))
}

pub(crate) fn check(arguments: &Arguments) -> std::result::Result<(), Failed> {
    measure(arguments).map_err(|error| Failed::Because(error.to_string()))
}

fn measure(arguments: &Arguments) -> Result<()> {
    let place = target()?.join("adaptor-mutants");
    write_workspace(&place)?;
    let (mut caught, mut missed) = (0, 0);
    for (name, ..) in ADAPTORS {
        if !arguments.adaptors.is_empty() && !arguments.adaptors.iter().any(|selected| selected == name) {
            continue;
        }
        let results = mutate(&place, name, arguments)?;
        let read = |file| fs::read_to_string(results.join(file));
        caught += read("caught.txt")?.lines().count() + read("timeout.txt")?.lines().count();
        for mutant in read("missed.txt")?.lines() {
            let reason = reason_to_survive(mutant);
            missed += usize::from(reason.is_none());
            println!("{mutant}: {}", reason.unwrap_or("MISSED"));
        }
    }
    println!("the laws caught {caught} of {} mutants that are not known to keep the contract", caught + missed);
    if caught == 0 || caught * 100 < (caught + missed) * CAUGHT_PERCENT_MIN {
        return Err("add a law for each missed mutant, or explain it in xtask/src/adaptor_mutants/survivors.txt".into());
    }
    Ok(())
}

/// Ignores the line and column, which change with every edit.
fn reason_to_survive(mutant: &str) -> Option<&'static str> {
    let name = format!("{}: {} | ", mutant.split_once(':')?.0, mutant.split_once(": ")?.1);
    SURVIVORS.lines().find_map(|line| line.strip_prefix(&name))
}

/// Returns the directory of the results.
fn mutate(place: &Path, name: &str, arguments: &Arguments) -> Result<PathBuf> {
    let program = program().ok_or("cargo-mutants is not installed; run .ci/install laws")?;
    let target = target()?;
    let command = || {
        let mut command = Command::new(&program);
        command.current_dir(place).env("CARGO_TARGET_DIR", &target).env("D_ENGINE_TEST_SUITE_QUICK", "0");
        command.args(["mutants", "--exclude-re=Debug for", &format!("--package=mutated-{name}")]);
        command
    };
    let count = String::from_utf8(command().arg("--list").output()?.stdout)?.lines().count();
    let shards = count.checked_div(arguments.sample).unwrap_or(1).max(1);
    let status = command()
        .args(["--in-place", "--caught", "--timeout=900", "--cargo-arg=--test=laws", "--sharding=round-robin"])
        .args([format!("--shard={}/{shards}", arguments.seed % shards), format!("--output={name}")])
        .status()?;
    // 2 and 3 report missed mutants and timeouts.
    match status.code() {
        Some(0 | 2 | 3) => Ok(place.join(name).join("mutants.out")),
        _ => Err(format!("cargo-mutants ended with {status} on {name}").into()),
    }
}

/// Copies the adaptors into a workspace that depends on the test suite, but not on the node.
fn write_workspace(place: &Path) -> Result<()> {
    let manifest = |directory: &str| -> Result<Table> {
        Ok(fs::read_to_string(root().join(directory).join("Cargo.toml"))?.parse()?)
    };
    let workspace = manifest("")?;
    for (name, directory, backend) in ADAPTORS {
        let (from, to) = (root().join(directory), place.join(name));
        copy_sources(&from.join("src"), &to.join("src"))?;
        match backend {
            Some(backend) => {
                write(&to.join("tests/laws.rs"), &format!("d_engine_test_suite::backend_tests!(adaptor::{backend});"))?
            }
            None => copy_sources(&from.join("tests"), &to.join("tests"))?,
        }
        let mut dependencies = Table::new();
        let original = manifest(directory)?;
        let declared = original.get("dependencies").and_then(Value::as_table);
        for (name, own) in declared.into_iter().flatten() {
            if backend.is_some() && !name.starts_with("d-engine") && own.get("optional").is_none() {
                let source =
                    if own.get("workspace").is_some() { &workspace["workspace"]["dependencies"][name] } else { own };
                dependencies.insert(name.clone(), source.clone());
            }
        }
        let log = Some("d-engine-file").filter(|log| declared.is_some_and(|declared| declared.contains_key(*log)));
        for name in ["d-engine-core", "d-engine-test-suite"].into_iter().chain(log) {
            let path = root().join(name).display().to_string();
            dependencies.insert(name.into(), toml::toml! { path = path }.into());
        }
        let (package, library) = (format!("mutated-{name}"), if backend.is_some() { "adaptor" } else { name });
        let manifest = toml::toml! {
            dependencies = dependencies
            package = { name = package, edition = "2024", autobins = false }
            lib = { name = library }
        };
        write(&to.join("Cargo.toml"), &manifest.to_string())?;
    }
    let (members, profile) = (ADAPTORS.map(|(name, ..)| name).to_vec(), workspace["profile"]["dev"].clone());
    let manifest = toml::toml! {
        workspace = { resolver = "3", members = members }
        profile = { dev = profile }
    };
    write(&place.join("Cargo.toml"), &manifest.to_string())?;
    fs::copy(root().join("Cargo.lock"), place.join("Cargo.lock"))?;
    let runner = Value::from(root().join("xtask/src/adaptor_mutants/laws.sh").display().to_string());
    write(&place.join(".cargo/config.toml"), &format!("target.'cfg(unix)'.runner = ['bash', {runner}]"))
}

fn copy_sources(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        match from.is_dir() {
            true => copy_sources(&from, &to)?,
            false => write(&to, &fs::read_to_string(from)?.replace("d_engine::state_machine", "d_engine_core"))?,
        }
    }
    Ok(())
}

/// Leaves an unchanged file alone, so that cargo does not compile it again.
fn write(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    path.parent().map(fs::create_dir_all).transpose()?;
    Ok(fs::write(path, text)?)
}
