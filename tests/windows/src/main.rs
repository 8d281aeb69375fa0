//! The README's program, a job queue and the `d-engine` binary in one executable. Each runs on the main thread, whose stack is small on Windows.

#[cfg(windows)]
mod job_queue;

use std::process::{ExitCode, Termination as _};

#[cfg(windows)]
fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("readme-1") => include!(concat!(env!("OUT_DIR"), "/readme_1.rs")).report(),
        Some("job-queue") => job_queue::main().report(),
        _ => d_engine_cli::main(),
    }
}

#[cfg(not(windows))]
fn main() -> ExitCode {
    Err::<(), _>("this program is for Windows; run `cargo verify windows`").report()
}
