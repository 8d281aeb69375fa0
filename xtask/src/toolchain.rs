//! Runs the cargo of a Rust toolchain that `.ci/install` has put below the target directory.

use std::path::Path;
use std::process::Command;

use crate::cargo_command;

pub(crate) fn cargo(toolchain: &Path) -> Command {
    let mut cargo = Command::new(toolchain.join("bin/cargo"));
    for (removed, _) in cargo_command().get_envs() {
        cargo.env_remove(removed);
    }
    // rustup points the last variable at the libraries of its own compiler.
    cargo.env("RUSTC", toolchain.join("bin/rustc")).env_remove("CARGO").env_remove("LD_LIBRARY_PATH");
    cargo
}
