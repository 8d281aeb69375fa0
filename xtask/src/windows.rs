//! `cargo xtask windows`: builds `tests/windows` with MinGW, and runs it under Wine.

use std::process::Stdio;

use crate::{Failed, root, run, target, toolchain};

const TRIPLE: &str = "x86_64-pc-windows-gnu";

/// `arguments` are those of `cargo test`.
pub(crate) fn test(arguments: &[String]) -> Result<(), Failed> {
    if !is_ready() {
        return Err("this requires root, Wine and a compiler for Windows; run .ci/install windows".to_owned().into());
    }
    let place = target()?.join("windows");
    let mut cargo = toolchain::cargo(&place.join("toolchain"));
    // conda-forge has the sources of the standard library, but no build of it for this target.
    cargo
        .args(["test", "--locked", "-p", "windows-tests", "-Zbuild-std", "--target", TRIPLE])
        .env("RUSTC_BOOTSTRAP", "1");
    // A dependent's dev build optimises nothing, and therefore needs the most stack.
    for name in ["core", "file", "kv", "mem", "raft", "types"] {
        cargo.arg(format!("--config=profile.dev.package.d-engine-{name}.opt-level=0"));
    }
    cargo.arg("--config=profile.dev.package.sled.opt-level=0");
    let runner = serde_json::json!(["sh", root().join("xtask/src/windows/wine.sh"), place.join("wine")]);
    cargo.arg(format!("--config=target.{TRIPLE}.runner={runner}")).args(arguments);
    cargo.env("CARGO_TARGET_DIR", place).env("RUST_TEST_THREADS", "4");
    run("the tests for Windows", cargo.current_dir(root()).stdin(Stdio::null()))
}

pub(crate) fn is_ready() -> bool {
    let has = |file| target().is_ok_and(|target| target.join("windows").join(file).exists());
    rustix::process::geteuid().is_root() && has("toolchain/bin/cargo") && has("wine/usr/lib/wine/wine64")
}
