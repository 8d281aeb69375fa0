//! Breaks each rule for servers in a copy of the PostgreSQL example, and checks that the rule's law fails.
//!
//! The copy contains all mutants, and an environment variable selects one, so it is compiled only once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use toml::{Table, Value};

use super::{Result, write};
use crate::{Failed, cargo_command, root, target};

const EXAMPLE: &str = "examples/postgres-cluster";
const MUTANTS: &str = "xtask/src/adaptor_mutants/postgres.toml";
const VARIABLE: &str = "POSTGRES_CLUSTER_MUTANT";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only these mutants
    mutants: Vec<String>,
    /// Only builds the test program, and prints its path
    #[arg(long)]
    no_run: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Mutant {
    law: String,
    /// A file, a text that occurs once in it, and its replacement.
    edits: Vec<(String, String, String)>,
}

type Mutants = BTreeMap<String, Mutant>;

pub(crate) fn check(arguments: &Arguments) -> std::result::Result<(), Failed> {
    test(arguments).map_err(|error| Failed::Because(error.to_string()))
}

fn test(arguments: &Arguments) -> Result<()> {
    let mut mutants = mutants()?;
    if let Some(unknown) = arguments.mutants.iter().find(|name| !mutants.contains_key(*name)) {
        return Err(format!("{MUTANTS} has no mutant {unknown}").into());
    }
    let place = target()?.join("postgres-mutants");
    write_package(&place, &mutants)?;
    let program = build(&place)?;
    if arguments.no_run {
        println!("{}", program.display());
        return Ok(());
    }
    mutants.retain(|name, _| arguments.mutants.is_empty() || arguments.mutants.contains(name));
    let run = |mutant: &str, laws: &BTreeSet<&String>| -> Result<String> {
        let mut command = Command::new(&program);
        command.arg("--exact").args(laws).env(VARIABLE, mutant).env("D_ENGINE_TEST_SUITE_QUICK", "1");
        Ok(String::from_utf8_lossy(&command.stderr(Stdio::inherit()).output()?.stdout).into_owned())
    };
    let laws = mutants.values().map(|mutant| &mutant.law).collect();
    let report = run("", &laws)?;
    if !report.contains(&format!("ok. {} passed", laws.len())) {
        return Err(format!("a law is missing, or fails without a mutant:\n{report}").into());
    }
    let mut missed = Vec::new();
    for (name, Mutant { law, .. }) in &mutants {
        match run(name, &[law].into())?.lines().find_map(|line| line.strip_prefix("  expected: ")) {
            Some(expected) => println!("{name} | {law} | {expected}"),
            None => missed.push(format!("{law} does not catch {name}")),
        }
    }
    println!("the laws caught {} of {} mutants", mutants.len() - missed.len(), mutants.len());
    if missed.is_empty() { Ok(()) } else { Err(missed.join("\n").into()) }
}

fn mutants() -> Result<Mutants> {
    Ok(toml::from_str(&fs::read_to_string(root().join(MUTANTS))?)?)
}

/// Writes a package with the backend and its laws, which does not depend on the node.
fn write_package(place: &Path, mutants: &Mutants) -> Result<()> {
    for (file, text) in mutated_sources(mutants)? {
        write(&place.join(file), &text)?;
    }
    let workspace: Table = fs::read_to_string(root().join("Cargo.toml"))?.parse()?;
    let example: Table = fs::read_to_string(root().join(EXAMPLE).join("Cargo.toml"))?.parse()?;
    let mut dependencies = Table::new();
    for name in ["getrandom", "tempfile", "tokio", "tokio-postgres"] {
        let shared = workspace["workspace"]["dependencies"].get(name);
        dependencies.insert(name.into(), shared.unwrap_or_else(|| &example["dependencies"][name]).clone());
    }
    for name in ["d-engine-core", "d-engine-file", "d-engine-test-suite"] {
        let path = Value::from(root().join(name).display().to_string());
        dependencies.insert(name.into(), toml::toml! { path = path }.into());
    }
    let manifest = toml::toml! {
        dependencies = dependencies
        package = { name = "mutated-postgres", edition = "2024", autobins = false }
        lib = { name = "postgres_cluster" }
        test = [{ name = "laws", path = "tests/it/laws.rs" }]
        profile = { dev = { debug = false } }
        workspace = { resolver = "3" }
    };
    fs::copy(root().join("Cargo.lock"), place.join("Cargo.lock"))?;
    write(&place.join("Cargo.toml"), &manifest.to_string())
}

fn mutated_sources(mutants: &Mutants) -> Result<BTreeMap<String, String>> {
    let example = root().join(EXAMPLE);
    let mut files = vec!["tests/it/laws.rs".to_owned()];
    for entry in fs::read_dir(example.join("src"))? {
        files.push(format!("src/{}", entry?.file_name().display()));
    }
    let mut sources = BTreeMap::new();
    for file in files {
        let text = fs::read_to_string(example.join(&file))?;
        sources.insert(file, text);
    }
    for (name, mutant) in mutants {
        let is_selected = format!("std::env::var(\"{VARIABLE}\").is_ok_and(|name| name == \"{name}\")");
        for (file, old, new) in &mutant.edits {
            let text = sources.get_mut(file).filter(|text| text.matches(old).count() == 1);
            let text = text.ok_or_else(|| format!("update {name} in {MUTANTS}: `{old}` must occur once in {file}"))?;
            *text = text.replace(old, &new.replace("MUTATED", &is_selected).replace("ORIGINAL", old));
        }
    }
    Ok(sources)
}

/// Returns the test program.
fn build(place: &Path) -> Result<PathBuf> {
    let mut cargo = cargo_command();
    cargo.current_dir(place).env("CARGO_TARGET_DIR", target()?).stderr(Stdio::inherit());
    let output =
        cargo.args(["test", "--test=laws", "--no-run", "--message-format=json-render-diagnostics"]).output()?;
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    let program = messages.flatten().find_map(|message| message["executable"].as_str().map(PathBuf::from));
    Ok(program.ok_or_else(|| format!("the mutants in {} do not compile", place.display()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_applies_to_the_example() {
        mutated_sources(&mutants().unwrap()).unwrap();
    }
}
