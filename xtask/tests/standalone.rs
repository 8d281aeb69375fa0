//! The template and the SQLite example work outside the checkout: a shell does what their README files say, and every law holds.
//!
//! The copies are kept in one directory per checkout, next to a link to it, so that only what has changed is rebuilt.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Lines of Rust in the template: a backend, its laws and its binary.
const TEMPLATE_LINES_MAX: usize = 160;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// An empty directory with the checkout as `d-engine` in it, and the checkout's profile for cargo, so that what is built there serves
/// here.
fn place(name: &str) -> PathBuf {
    let mut hash = DefaultHasher::new();
    root().hash(&mut hash);
    let place = std::env::temp_dir().join(format!("d-engine-{:016x}", hash.finish())).join(name);
    // Left by the last run, or not there at all.
    let _ = fs::remove_dir_all(&place);
    fs::create_dir_all(place.join(".cargo")).unwrap();
    std::os::unix::fs::symlink(root(), place.join("d-engine")).unwrap();
    let manifest: toml::Table = read("Cargo.toml").parse().unwrap();
    let profile = toml::Table::from_iter([("dev".to_owned(), manifest["profile"]["dev"].clone())]);
    let config = toml::Table::from_iter([("profile".to_owned(), profile.into())]);
    fs::write(place.join(".cargo/config.toml"), config.to_string()).unwrap();
    place
}

/// The shell blocks of a README in which all of `words` occur.
fn commands(readme: &str, words: &[&str]) -> String {
    let blocks = readme.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
    let chosen: Vec<&str> = blocks.filter(|block| words.iter().any(|word| block.contains(word))).collect();
    assert_eq!(chosen.len(), words.len(), "shell blocks with {words:?}");
    chosen.concat()
}

/// Runs shell commands in `place` to their end. One at a time: the laws start many processes.
fn run(place: &Path, script: &str) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let program = std::env::current_exe().unwrap();
    let target = program.ancestors().nth(3).unwrap();
    let output = Command::new("sh").args(["-ec", script]).current_dir(place).env("CARGO_TARGET_DIR", target).output();
    let output = output.unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}\n{said}");
    assert!(said.contains("storage_engine_laws::kill_nine_loses_nothing_flushed ... ok"), "{said}");
}

#[test]
fn the_template_becomes_a_backend_that_keeps_every_law_and_a_binary() {
    let readme = read("templates/adaptor/README.md");
    let begin = commands(&readme, &["cp -r", "cargo add --path", "cargo test"]);
    // Use the same versions as the checkout.
    let begin = begin.replace("cd my-adaptor\n", "cd my-adaptor\ncp ../d-engine/Cargo.lock .\n");
    let build = commands(&readme, &["cargo build"]);
    run(&place("template"), &format!("{begin}{build}{}", include_str!("standalone/own_binary.sh")));
}

#[test]
fn the_sqlite_example_stands_alone() {
    let copy = commands(&read("examples/custom-storage-engine/README.md"), &["cp -r"]);
    // Without the program that starts a node, which the checkout runs.
    let test =
        "cd my-store\ncp ../d-engine/Cargo.lock .\ncargo test --no-default-features --test laws storage_engine_laws";
    run(&place("sqlite"), &format!("{copy}{test}"));
}

#[test]
fn the_template_is_short() {
    let lines = ["lib.rs", "main.rs"].map(|file| read(&format!("templates/adaptor/src/{file}")).lines().count());
    assert!(lines.iter().sum::<usize>() <= TEMPLATE_LINES_MAX, "{lines:?}");
}
