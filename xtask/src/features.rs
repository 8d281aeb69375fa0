//! Compiles d-engine and its binary with other features than the default: no other build notices what is missing then.

use crate::{Failed, cargo};

/// A package and its features, separated by commas.
const CHOICES: &[(&str, &str)] = &[
    ("d-engine", ""),
    ("d-engine", "embedded"),
    ("d-engine", "embedded,app"),
    ("d-engine", "file"),
    ("d-engine-net", ""),
    ("d-engine-cli", "otel"),
];

pub(crate) fn check() -> Result<(), Failed> {
    for (package, features) in CHOICES {
        println!("{package} with {}", if features.is_empty() { "no feature" } else { features });
        let choice = ["-p", package, "--no-default-features", "--features", features];
        cargo(&[&["clippy", "--locked"], &choice[..], &["--", "-D", "warnings"]].concat())?;
    }
    Ok(())
}
