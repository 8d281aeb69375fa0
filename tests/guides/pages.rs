//! The Rust code in the documentation runs, and the keys that it names exist.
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

/// Returns a function that gives each of the nodes 1 to 4 an address with a free port.
fn free_addresses() -> impl Fn(u64) -> String {
    let ports = d_engine_harness::processes::free_ports(4).unwrap();
    move |id| format!("127.0.0.1:{}", ports[id as usize - 1])
}

#[test]
fn the_pages_about_tuning_and_limits_name_keys_that_exist() {
    let pages = concat!(include_str!("../../docs/tuning.md"), include_str!("../../docs/limits.md"));
    let is_section = |name| d_engine::config::section_about(name).is_some();
    let is_key = |text: &&'static str| text.split_once('.').is_some_and(|(section, _)| is_section(section));
    let keys: Vec<&str> = pages.split('`').filter(is_key).collect();
    assert!(keys.len() > 10, "{keys:?}");
    for key in keys {
        assert!(d_engine::config::key(key).is_some(), "the configuration has no key {key}");
    }
}

#[test]
fn the_page_about_applications_shows_the_job_queue_example() {
    let example = include_str!("../../examples/job-queue/src/lib.rs");
    let (_, code) = example.split_once("\n\n").unwrap();
    assert!(include_str!("../../docs/applications.md").contains(code), "copy the example into the page");
}
