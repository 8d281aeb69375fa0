//! A binary without continuous backup says how to get it.

#![cfg(not(feature = "backup"))]

use crate::common::{free_address, run};

#[test]
fn the_key_and_the_commands_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (data, url) = (dir.path().join("data").display().to_string(), format!("file://{}", dir.path().display()));
    let setting = format!("backup.url={url}");
    run(&["serve", "--exit-with-parent", "--listen", &free_address(), "--data", &data, "--set", &setting])
        .failed(2, "--features backup");
    run(&["backup", "list", &url]).failed(2, "--features backup");
}
