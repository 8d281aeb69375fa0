//! The Cargo features of every package, and which of them are enabled by default.

use std::path::Path;

use crate::support::{Lines, assert_still_there};

const RELEASED: &str = include_str!("features.txt");

#[test]
fn every_feature_is_still_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().parent().unwrap();
    let mut today = Lines::new();
    for package in RELEASED.lines().filter_map(|line| line.split(' ').next()) {
        let manifest: toml::Table =
            std::fs::read_to_string(root.join(package).join("Cargo.toml")).unwrap().parse().unwrap();
        let features = manifest["features"].as_table().unwrap();
        today.extend(features.keys().map(|feature| format!("{package} {feature}")));
        let defaults = features.get("default").and_then(toml::Value::as_array).into_iter().flatten();
        today.extend(defaults.map(|feature| format!("{package} default = {}", feature.as_str().unwrap())));
    }
    assert_still_there("features.txt", RELEASED, &today);
}
