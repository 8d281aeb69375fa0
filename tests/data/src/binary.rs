//! Runs the `d-engine` binary.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// The binary with space-separated arguments, to be run in `dir` without any setting from the caller's environment.
pub fn d_engine(dir: &Path, arguments: &str) -> Command {
    // Cargo puts the binary two directories above the tests.
    let program = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("d-engine");
    assert!(program.exists(), "{} does not exist; run `cargo build -p d-engine-cli` first", program.display());
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace()).current_dir(dir).stdin(Stdio::null());
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// The standard output of a command that must succeed.
pub fn stdout(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{command:?} failed ({status}): {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// What a command that must succeed prints with `-o json`.
pub fn json(command: &mut Command) -> Value {
    serde_json::from_str(&stdout(command.args(["-o", "json"]))).unwrap()
}
