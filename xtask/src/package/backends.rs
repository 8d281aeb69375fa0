//! Runs the program in each backend's README outside the checkout, with exactly the `cargo add` commands that the README shows.
//!
//! The programs are members of one workspace, so they share one build, but each can import only the crates that it has added.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use super::outside::{CHECKOUT, name_for_checkout};
use super::{QUICKLY, ROCKSDB, copy, empty, link_rocksdb, write};
use crate::{Failed, cargo_command, root, run};

/// Follows the README of the RocksDB backend if `rocksdb` is true, and otherwise those of all other backends.
pub(super) fn run_the_readmes(built: &Path, rocksdb: bool) -> Result<(), Failed> {
    let workspace = std::env::temp_dir().join(name_for_checkout("backends"));
    let target = built.join("packages");
    let cargo = |dir: &Path, arguments: &str| {
        let checkout = format!("{}/", root().display());
        let mut cargo = cargo_command();
        cargo.args(arguments.split_whitespace().map(|word| word.replace(CHECKOUT, &checkout)));
        cargo.current_dir(dir).env("CARGO_TARGET_DIR", &target).envs(QUICKLY).stdin(Stdio::null());
        if rocksdb {
            link_rocksdb(&mut cargo, built);
        }
        run(&format!("cargo {arguments} in {}", dir.display()), &mut cargo)
    };
    empty(&workspace)?;
    write(&workspace.join("Cargo.toml"), "[workspace]\nresolver = \"3\"\nmembers = []\n")?;
    let mut programs = Vec::new();
    for (backend, readme) in readmes()?.into_iter().filter(|(backend, _)| (backend == ROCKSDB) == rocksdb) {
        let name = format!("on-{backend}");
        let program = program(&readme).ok_or_else(|| format!("{backend}/README.md has no Rust program"))?;
        cargo(&workspace, &format!("new --quiet --vcs none {name}"))?;
        write(&workspace.join(&name).join("src/main.rs"), program)?;
        for arguments in readme.lines().filter_map(|line| line.strip_prefix("cargo add ")) {
            cargo(&workspace.join(&name), &format!("add --quiet {arguments}"))?;
        }
        programs.push(name);
    }
    // Last, because `cargo add` removes unused entries from a lock file.
    copy(&root().join("Cargo.lock"), &workspace.join("Cargo.lock"))?;
    cargo(&workspace, "build --workspace")?;
    for name in programs {
        println!("running {name}");
        run(&name, Command::new(target.join("debug").join(&name)).current_dir(workspace.join(&name)))?;
    }
    // A failure leaves only a temporary directory behind.
    let _ = fs::remove_dir_all(&workspace);
    Ok(())
}

/// Returns the name and the README of every backend: each crate whose README selects its own type with `backend`.
fn readmes() -> Result<Vec<(String, String)>, String> {
    let entries = fs::read_dir(root()).map_err(|error| format!("could not list {}: {error}", root().display()))?;
    let readme = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let text = fs::read_to_string(entry.path().join("README.md")).ok()?;
        let is_backend = name.starts_with("d-engine-") && program(&text)?.contains(".backend::<");
        is_backend.then_some((name, text))
    };
    let mut found: Vec<_> = entries.flatten().filter_map(readme).collect();
    found.sort();
    Ok(found)
}

/// Returns the first Rust block.
fn program(readme: &str) -> Option<&str> {
    let (_, block) = readme.split_once("```rust")?.1.split_once('\n')?;
    block.split("```").next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readme_of_every_backend_is_followed() {
        let found: Vec<String> = readmes().unwrap().into_iter().map(|(name, _)| name).collect();
        for backend in ["d-engine-file", "d-engine-mem", "d-engine-redb", ROCKSDB, "d-engine-sled"] {
            assert!(found.iter().any(|name| name == backend), "{backend} is missing from {found:?}");
        }
    }
}
