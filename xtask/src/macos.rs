//! `cargo xtask macos`: type-checks the workspace for macOS on any system. Nothing is linked or run.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::{Failed, cargo_command, root, run, target};

const TRIPLE: &str = "aarch64-apple-darwin";

/// Checks every target of every member that builds without RocksDB, and fails on a warning.
pub(crate) fn check() -> Result<(), Failed> {
    let rustc = rustc().ok_or_else(|| format!("no Rust compiler supports {TRIPLE}; run .ci/install macos"))?;
    let mut cargo = cargo_command();
    cargo.args(["check", "--locked", "--all-targets", "--keep-going", "--target", TRIPLE]);
    cargo.args(without_rocksdb!().split_whitespace()).env("RUSTC", rustc).env("RUSTFLAGS", "-Dwarnings");
    // The build scripts of ring and SQLite compile C, which requires Apple's SDK. A type check needs none of their output.
    cargo.env("CC_aarch64_apple_darwin", "true").env("AR_aarch64_apple_darwin", "true").env("SDKROOT", "/");
    cargo.env("CARGO_TARGET_DIR", target()?.join("macos")).env("CARGO_INCREMENTAL", "0");
    run("the type check for macOS", cargo.current_dir(root()).stdin(Stdio::null()))
}

/// A compiler that has the standard library for macOS: the default one, or the one that `.ci/install macos` has installed.
pub(crate) fn rustc() -> Option<PathBuf> {
    let has_std = |rustc: &PathBuf| {
        let output = Command::new(rustc).args(["--print=target-libdir", "--target", TRIPLE]).output();
        output.is_ok_and(|output| PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
    };
    [PathBuf::from("rustc"), target().ok()?.join("macos/toolchain/bin/rustc")].into_iter().find(has_std)
}
