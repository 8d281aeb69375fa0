//! Measures the laws with cargo-mutants: mutates copies of adaptors whose only tests are the laws.

pub(crate) mod postgres;
mod sample;

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use sample::Mutant;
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
const SURVIVORS: &str = "xtask/src/adaptor_mutants/survivors.txt";
const CAUGHT: &str = "xtask/src/adaptor_mutants/caught.txt";
const CAUGHT_PERCENT_MIN: usize = 95;
/// The number of rounds that cover all recorded mutants.
const ROUNDS: usize = 4;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only these adaptors
    #[arg(value_parser = ADAPTORS.map(|(name, ..)| name))]
    adaptors: Vec<String>,
    /// Draws this many mutants per adaptor, or all with 0, instead of testing those in caught.txt
    #[arg(long)]
    sample: Option<usize>,
    /// Tests only a quarter of the mutants in caught.txt; four consecutive rounds cover all
    #[arg(long, value_name = "N", conflicts_with = "sample")]
    round: Option<usize>,
    /// Selects the sample
    #[arg(long, default_value_t = 1, requires = "sample")]
    seed: u64,
    /// Skips the mutants that are in caught.txt or survivors.txt, and adds newly caught ones to caught.txt
    #[arg(long, requires = "sample")]
    record: bool,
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
    let survivors = fs::read_to_string(root().join(SURVIVORS))?;
    let reason_to_survive =
        |name: &str| survivors.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" | "));
    let mut recorded: BTreeSet<_> = fs::read_to_string(root().join(CAUGHT))?.lines().map(str::to_owned).collect();
    let (mut caught, mut missed) = (0, 0);
    for (name, ..) in ADAPTORS {
        if !arguments.adaptors.is_empty() && !arguments.adaptors.iter().any(|selected| selected == name) {
            continue;
        }
        let list = cargo_mutants(&place, name)?.arg("--list").stderr(Stdio::inherit()).output()?;
        let mut mutants = Mutant::all(&String::from_utf8(list.stdout)?);
        match arguments.sample {
            None => mutants.retain(|mutant| recorded.contains(&mutant.name)),
            Some(0) => {}
            Some(count) => sample::draw(&mut mutants, count, arguments.seed),
        }
        if mutants.is_empty() {
            return Err(format!("there is no mutant of {name} to test; record some with --sample N --record").into());
        }
        if let Some(round) = arguments.round {
            mutants = mutants.into_iter().skip(round % ROUNDS).step_by(ROUNDS).collect();
        }
        if arguments.record {
            mutants.retain(|mutant| !recorded.contains(&mutant.name) && reason_to_survive(&mutant.name).is_none());
        }
        for (Mutant { name, .. }, is_caught) in test(&place, name, mutants)? {
            if is_caught {
                caught += 1;
                recorded.insert(name);
            } else {
                let reason = reason_to_survive(&name);
                missed += usize::from(reason.is_none());
                println!("{name} | {}", reason.unwrap_or("MISSED"));
            }
        }
        if arguments.record {
            write(&root().join(CAUGHT), &recorded.iter().flat_map(|line| [line, "\n"]).collect::<String>())?;
        }
    }
    println!("the laws caught {caught} of {} mutants that are not known to keep the contract", caught + missed);
    if caught == 0 && !arguments.record {
        return Err(format!("no mutant was caught; see the logs in {}", place.display()).into());
    }
    let percent_min = if arguments.sample.is_some() { CAUGHT_PERCENT_MIN } else { 100 };
    if caught * 100 < (caught + missed) * percent_min {
        return Err(format!("add a law for each missed mutant, or explain it in {SURVIVORS}").into());
    }
    Ok(())
}

/// Returns the mutants that compile, and whether the laws catch each.
fn test(place: &Path, name: &str, mutants: Vec<Mutant>) -> Result<Vec<(Mutant, bool)>> {
    if mutants.is_empty() {
        return Ok(Vec::new());
    }
    // The runner measures the laws again, because they may have changed.
    let order = place.join(name).join("order");
    if order.exists() {
        fs::remove_file(order)?;
    }
    // cargo-mutants also tests every deletion of a struct field, whatever the patterns. Those results are ignored.
    let status = cargo_mutants(place, name)?
        .args(["--in-place", "--caught", "--timeout=3600", "--cargo-arg=--test=laws", &format!("--output={name}")])
        .args(mutants.iter().map(|mutant| format!("--re={}", mutant.pattern())))
        .status()?;
    // 2 and 3 report missed mutants and timeouts. The runner ends a law that hangs, so a timeout is not a catch.
    if !matches!(status.code(), Some(0 | 2 | 3)) {
        return Err(format!("cargo-mutants ended with {status} on {name}").into());
    }
    let read = |file| fs::read_to_string(place.join(name).join("mutants.out").join(file));
    let (caught, unviable) = (read("caught.txt")?, read("unviable.txt")?);
    let result = |mutant: Mutant| {
        let [is_caught, is_unviable] = [&caught, &unviable].map(|list| list.lines().any(|line| line == mutant.listed));
        (!is_unviable).then_some((mutant, is_caught))
    };
    Ok(mutants.into_iter().filter_map(result).collect())
}

fn cargo_mutants(place: &Path, name: &str) -> Result<Command> {
    let mut command = Command::new(program().ok_or("cargo-mutants is not installed; run .ci/install laws")?);
    command.current_dir(place).env("CARGO_TARGET_DIR", target()?);
    command.env("CARGO_INCREMENTAL", "1").env("D_ENGINE_TEST_SUITE_QUICK", "0");
    command.args(["mutants", "--colors=never", "--exclude-re=Debug for", &format!("--package=mutated-{name}")]);
    Ok(command)
}

/// Copies the adaptors into a workspace that depends on the test suite. Only the state machine needs the node, for `InMemory`.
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
        let is_declared = |name: &&str| declared.is_some_and(|declared| declared.contains_key(*name));
        let optional = ["d-engine-file", "d-engine-types"].into_iter().filter(is_declared);
        for name in ["d-engine-core", "d-engine-test-suite"].into_iter().chain(optional) {
            let path = root().join(name).display().to_string();
            dependencies.insert(name.into(), toml::toml! { path = path }.into());
        }
        if backend.is_none() {
            let path = root().join("d-engine").display().to_string();
            let node = toml::toml! {
                path = path
                default-features = false
                features = ["embedded", "test-suite"]
            };
            dependencies.insert("d-engine".into(), node.into());
        }
        let (package, library) = (format!("mutated-{name}"), if backend.is_some() { "adaptor" } else { name });
        let manifest = toml::toml! {
            dependencies = dependencies
            package = { name = package, edition = "2024", autobins = false }
            lib = { name = library }
        };
        write(&to.join("Cargo.toml"), &manifest.to_string())?;
    }
    let (members, mut profile) = (ADAPTORS.map(|(name, ..)| name).to_vec(), workspace["profile"]["dev"].clone());
    // The databases are compiled once and run for every mutant. The mutated crates are not optimised.
    let packages = profile["package"].as_table_mut().ok_or("profile.dev.package is not a table")?;
    packages.extend(toml::toml! {
        redb = { opt-level = 1, debug-assertions = false }
        libsqlite3-sys = { opt-level = 1 }
    });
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
            false => write(&to, &fs::read_to_string(from)?)?,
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
