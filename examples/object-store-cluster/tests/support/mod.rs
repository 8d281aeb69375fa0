//! What the tests and the benchmark share.

#![allow(dead_code, reason = "each program uses a part")]

pub(crate) mod cluster;
pub(crate) mod seaweed;

use std::time::{Duration, Instant};

/// The benchmark waits for whole states to be copied.
const HANG_GUARD: Duration = Duration::from_secs(900);

#[track_caller]
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < HANG_GUARD, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
