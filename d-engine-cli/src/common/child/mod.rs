//! Runs the user's command for `lock`, `elect` and `watch` as a child process, and forwards signals to it.

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod os;

use std::ffi::OsString;
use std::io;

pub(crate) use os::{Child, Signal, Signals, asks_to_end, exit_code, variable_value};

use super::failure::{Exit, Failure};
use super::text::shown;

/// Why a command could not be started, with the exit code that shells have for it.
pub(crate) fn not_started(command: &[OsString], error: &io::Error) -> Failure {
    let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
    Failure { exit: Exit::OfCommand(code), ..Failure::new(format!("cannot start {}: {error}", name_of(command))) }
}

/// The program, for messages.
pub(crate) fn name_of(command: &[OsString]) -> String {
    command.first().map(|program| shown(program.as_encoded_bytes())).unwrap_or_default()
}
