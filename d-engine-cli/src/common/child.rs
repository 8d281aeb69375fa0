//! Runs the user's command for `lock`, `elect` and `watch` as a child process, and forwards signals to it.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::task::Poll;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpgrp, kill_process, kill_process_group};
use tokio::process::{ChildStdin, Command};
use tokio::signal::unix::{self, SignalKind};

use super::failure::{Exit, Failure};
use super::text::shown;

/// How long a command may take to end after SIGTERM. Then it gets SIGKILL.
const GRACE: Duration = Duration::from_secs(10);

/// What a command ended with, as a shell has it.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(code).unwrap_or(u8::MAX)
}

/// A command that runs.
pub(crate) struct Child {
    process: tokio::process::Child,
    pid: Pid,
    /// Without a terminal the command has a process group, so that signals reach whatever it has started. In a terminal it has to
    /// stay in that of this process, or it could not read from there.
    has_group: bool,
}

impl Child {
    /// Starts a command with these variables beside those of this process.
    pub(crate) fn start(command: &[OsString], variables: &[(String, OsString)], input: Stdio) -> io::Result<Self> {
        let [program, arguments @ ..] = command else { return Err(io::ErrorKind::InvalidInput.into()) };
        let mut prepared = Command::new(program);
        prepared.args(arguments).envs(variables.iter().map(|(name, value)| (name, value))).stdin(input);
        let has_group = !is_in_foreground();
        if has_group {
            prepared.process_group(0);
        }
        let process = prepared.spawn()?;
        let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { process, pid, has_group })
    }

    /// The command's standard input, if that is a pipe; given once.
    pub(crate) fn input(&mut self) -> Option<ChildStdin> {
        self.process.stdin.take()
    }

    /// Returns once the command has ended. Cancel safe.
    pub(crate) async fn ended(&mut self) -> io::Result<ExitStatus> {
        self.process.wait().await
    }

    /// Passes on a signal that this process has got.
    pub(crate) fn pass_on(&self, signal: Signal) {
        let is_from_terminal = !self.has_group && [Signal::INT, Signal::QUIT].contains(&signal);
        if !is_from_terminal {
            self.signal(signal);
        }
    }

    /// Ends the command: SIGTERM, and SIGKILL if that does not help.
    pub(crate) async fn end(mut self) {
        self.signal(Signal::TERM);
        if tokio::time::timeout(GRACE, self.process.wait()).await.is_err() {
            self.signal(Signal::KILL);
            // Nothing is left to do if it cannot be waited for.
            let _ = self.process.wait().await;
        }
    }

    fn signal(&self, signal: Signal) {
        // It may have ended by itself.
        let _ = if self.has_group { kill_process_group(self.pid, signal) } else { kill_process(self.pid, signal) };
    }
}

/// Whether Ctrl-C at a terminal reaches this process, and with it all others of its group.
fn is_in_foreground() -> bool {
    let terminal = std::fs::File::open("/dev/tty");
    terminal.is_ok_and(|terminal| rustix::termios::tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp()))
}

/// Why a command could not be started, with the exit code that shells have for it.
pub(crate) fn not_started(command: &[OsString], error: &io::Error) -> Failure {
    let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
    Failure { exit: Exit::OfCommand(code), ..Failure::new(format!("cannot start {}: {error}", name_of(command))) }
}

/// The program, for messages.
pub(crate) fn name_of(command: &[OsString]) -> String {
    command.first().map(|program| shown(program.as_encoded_bytes())).unwrap_or_default()
}

/// The signals that users and service managers send to a process, except for those that it was started to ignore, as `nohup` does.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// From now on they no longer end this process.
    pub(crate) fn catch() -> Result<Self, Failure> {
        const CAUGHT: [Signal; 6] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
        let ignored = ignored_signals();
        let caught = CAUGHT.into_iter().filter(|signal| ignored & (1 << (signal.as_raw() - 1)) == 0);
        let streams = caught.map(|signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)));
        let streams: io::Result<_> = streams.collect();
        streams.map(Self).map_err(|error| Failure::new(format!("cannot install signal handlers: {error}")))
    }

    /// The next one. Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let came = streams.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            came.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// The next one that asks this process to end. Cancel safe.
    pub(crate) async fn end(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if asks_to_end(signal) {
                return signal;
            }
        }
    }
}

pub(crate) fn asks_to_end(signal: Signal) -> bool {
    ![Signal::USR1, Signal::USR2].contains(&signal)
}

/// One bit each, the lowest for signal 1; none where the system does not say it.
fn ignored_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}
