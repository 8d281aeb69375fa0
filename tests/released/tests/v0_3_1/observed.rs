//! Collects the JSON fields and metrics that the binary reports.

use std::process::Command;

use crate::support::{Lines, assert_still_there, eventually, fields, missing, request};

/// Adds `LABEL => FIELD` for each field that a successful command prints with `-o json`, and returns its output.
pub(crate) fn json_fields(label: &str, command: &mut Command, found: &mut Lines) -> serde_json::Value {
    let output = command.args(["-o", "json"]).output().unwrap();
    assert!(output.status.success(), "{label}: {output:?}");
    let value = serde_json::from_slice(&output.stdout).unwrap();
    fields(&format!("{label} => "), &value, found);
    value
}

/// Adds `NAME TYPE` for each metric at `address`, and `NAME{LABEL}` for each of its labels.
pub(crate) fn metrics(address: &str, found: &mut Lines) {
    let (text, mut name) = (request(address, "GET", "/metrics", "").unwrap().1, "");
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            name = declared.split(' ').next().unwrap();
            found.insert(declared.to_owned());
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
            found.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
}

/// Calls `collect` until it has added every released line. Some lines appear only after a background task has run.
pub(crate) fn assert_appear(list: &str, released: &str, mut collect: impl FnMut(&mut Lines)) {
    let mut today = Lines::new();
    eventually(|| {
        collect(&mut today);
        missing(released, &today).is_empty()
    });
    assert_still_there(list, released, &today);
}
