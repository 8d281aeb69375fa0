//! The Rust code in the documentation runs, and the documented defaults match the code.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    dead_code,
    unnameable_test_items,
    unreachable_pub,
    unused_variables,
    reason = "the pages show code to users, and a piece at a time"
)]

use std::process::{ExitCode, Termination};
use std::sync::{Mutex, PoisonError};

include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// Runs a program in an empty directory, and no other one meanwhile: a process has only one directory.
fn run<T: Termination>(program: fn() -> T) {
    static DIRECTORY: Mutex<()> = Mutex::new(());
    let _alone = DIRECTORY.lock().unwrap_or_else(PoisonError::into_inner);
    let directory = tempfile::tempdir().unwrap();
    std::env::set_current_dir(directory.path()).unwrap();
    let exit = program().report();
    std::env::set_current_dir(std::env::temp_dir()).unwrap();
    assert_eq!(format!("{exit:?}"), format!("{:?}", ExitCode::SUCCESS));
}

/// The value in a table cell, such as `16 MiB`, `65,536` or `off`, as the configuration has it.
fn value(cell: &str) -> String {
    let plain = cell.replace(',', "");
    let (number, unit) = plain.split_once(' ').unwrap_or((&plain, ""));
    let factor = match unit {
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        _ => 1,
    };
    match (number.parse::<u64>(), number) {
        (Ok(number), _) => (number * factor).to_string(),
        (_, "off") => "false".into(),
        (_, other) => other.into(),
    }
}

#[test]
fn the_defaults_on_the_page_about_tuning_are_those_of_the_code() {
    let config = toml::Table::try_from(d_engine::NodeConfig::default()).unwrap();
    let mut checked = 0;
    for line in include_str!("../../docs/tuning.md").lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", key, default, ..] = cells[..] else { continue };
        let Some((section, name)) = key.trim_matches('`').split_once('.') else { continue };
        let found = config.get(section).and_then(|section| section.get(name));
        let found = found.unwrap_or_else(|| panic!("the configuration has no key {key}")).to_string();
        assert_eq!(found.trim_matches('"'), value(default), "the default of {key}");
        checked += 1;
    }
    assert!(checked > 10, "{checked} keys stand in tables");
}

#[test]
fn the_page_about_applications_shows_the_job_queue_example() {
    let example = include_str!("../../examples/job-queue/src/lib.rs");
    let (_, code) = example.split_once("\n\n").unwrap();
    assert!(include_str!("../../docs/applications.md").contains(code), "copy the example into the page");
}
