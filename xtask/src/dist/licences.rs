//! Collects the licences of everything that is compiled into the binary, which must ship with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::Value;

use super::Arguments;
use crate::{cargo_command, root};

/// With what the names of files with licences and notices begin, in capitals.
const FILES: [&str; 6] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE"];

const BEGIN: &str = "\
The program d-engine is MIT or Apache-2.0. Compiled into it are the crates below, each under its licence, and the standard library of
Rust, MIT or Apache-2.0: https://github.com/rust-lang/rust

A binary for glibc also holds the GNU C library, LGPL-2.1-or-later: https://www.gnu.org/software/libc/
Whoever passes it on must let its users put another version of that library in its place, for which the sources of d-engine are
enough, or build for musl, which is MIT.

A binary with RocksDB also holds the GNU C++ library, GPL-3.0-or-later with the GCC Runtime Library Exception: https://gcc.gnu.org/
";

/// One text for all of them; equal licences stand in it once.
pub(super) fn of_dependencies(arguments: &Arguments) -> Result<String, String> {
    let features: &[&str] = if arguments.rocksdb { &["--features=d-engine-cli/rocksdb"] } else { &[] };
    let tree = ["tree", "--locked", "--package=d-engine-cli", "--edges=normal", "--prefix=none", "--format={p}"];
    let tree = cargo(&[&tree[..], &["--features=d-engine-cli/backup"], features].concat())?;
    let used: BTreeSet<(&str, &str)> = tree.lines().filter_map(name_and_version).collect();
    let metadata = ["metadata", "--locked", "--format-version=1", "--all-features", "--filter-platform=host-tuple"];
    let metadata: Value =
        serde_json::from_str(&cargo(&metadata)?).map_err(|error| format!("cargo metadata: {error}"))?;
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in metadata["packages"].as_array().into_iter().flatten().filter(|package| !package["source"].is_null())
    {
        let text = |key: &str| package[key].as_str().unwrap_or_default();
        if used.contains(&(text("name"), text("version"))) {
            let title = format!("{} {} ({})", text("name"), text("version"), text("license"));
            let directory = Path::new(text("manifest_path")).parent().unwrap_or(root());
            for file in files(directory)? {
                texts.entry(file).or_default().push(title.clone());
            }
        }
    }
    let mut sections: Vec<String> =
        texts.into_iter().map(|(text, crates)| format!("{}\n\n{text}\n", crates.join("\n"))).collect();
    sections.sort();
    sections.insert(0, BEGIN.to_owned());
    Ok(sections.join(&format!("\n{}\n\n", "=".repeat(80))))
}

fn cargo(arguments: &[&str]) -> Result<String, String> {
    let done = cargo_command().args(arguments).current_dir(root()).output();
    let done = done.map_err(|error| format!("could not start cargo: {error}"))?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    Err(format!("cargo {} has failed: {}", arguments.join(" "), String::from_utf8_lossy(&done.stderr)))
}

/// Of a line like `bytes v1.10.0 (proc-macro)`.
fn name_and_version(line: &str) -> Option<(&str, &str)> {
    let mut words = line.split(' ');
    Some((words.next()?, words.next()?.strip_prefix('v')?))
}

/// The texts of a crate's licences and notices; what its manifest says, if it has none.
fn files(directory: &Path) -> Result<BTreeSet<String>, String> {
    let failed = |error| format!("reading the licences in {}: {error}", directory.display());
    let mut texts = BTreeSet::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if FILES.iter().any(|begin| name.starts_with(begin)) && entry.path().is_file() {
            let text = fs::read(entry.path()).map_err(failed)?;
            texts.insert(String::from_utf8_lossy(&text).replace('\r', "").trim_matches('\n').to_owned());
        }
    }
    if texts.is_empty() {
        texts.insert("Their packages hold no text; the licence is the one named above.".to_owned());
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_the_tree_name_crates() {
        assert_eq!(name_and_version("bytes v1.10.0"), Some(("bytes", "1.10.0")));
        assert_eq!(name_and_version("d-engine v0.3.0 (/a/d-engine) (*)"), Some(("d-engine", "0.3.0")));
        assert_eq!(name_and_version(""), None);
    }
}
