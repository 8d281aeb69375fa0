//! `cargo xtask msrv`: type-checks the product with the oldest Rust versions that its manifests allow.

use std::process::Stdio;

use crate::{Failed, root, run, target, toolchain};

/// A Rust version, and the arguments of `cargo check`. `.ci/install msrv` reads the same versions from the manifests.
const CHECKS: [(&str, &str); 2] = [
    (
        env!("CARGO_PKG_RUST_VERSION"),
        "-p d-engine -p d-engine-cli --no-default-features \
         --features=backup,etcd,sled,test-suite,testing",
    ),
    // The tests of redb expand the macros of the test suite.
    ("1.90", "-p d-engine-redb --lib --test=it"),
];

pub(crate) fn check() -> Result<(), Failed> {
    let place = target()?.join("msrv");
    for (version, arguments) in CHECKS {
        let mut cargo = toolchain::cargo(&place.join(version));
        cargo.args(["check", "--locked", "--keep-going"]).args(arguments.split_whitespace());
        cargo.env("CARGO_TARGET_DIR", &place).current_dir(root()).stdin(Stdio::null());
        run(&format!("the check with Rust {version}"), &mut cargo)?;
    }
    Ok(())
}

pub(crate) fn is_ready() -> bool {
    target().is_ok_and(|target| CHECKS.iter().all(|(version, _)| target.join("msrv").join(version).exists()))
}
