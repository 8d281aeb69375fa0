//! A child process that can be signalled, and is killed when its handle is dropped.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};

use super::{Usage, descriptors};

/// Whether a node ends with the process that started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// It ends with this process, even if this process is killed: the node sees the end of its standard input
    /// (`--exit-with-parent`).
    WithParent,
    /// It can [outlive](Process::leave) this process, and Ctrl-C at this process's terminal does not reach it.
    Detached,
}

/// One node's process, killed when this is dropped.
#[derive(Debug)]
pub struct Process {
    child: Option<Child>,
    #[cfg(windows)]
    input: std::sync::Mutex<Option<std::process::ChildStdin>>,
}

impl Process {
    /// Starts `command` with both output streams appended to the file `log`.
    ///
    /// # Errors
    /// The log cannot be opened, or the program cannot be started.
    pub fn start(mut command: Command, log: &Path, lifetime: Lifetime) -> io::Result<Self> {
        let mut options = File::options();
        // A node's log includes its audit log, and errors that quote keys.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let log = options.create(true).append(true).open(log)?;
        command.stderr(log.try_clone()?).stdout(log);
        match lifetime {
            // The pipe closes with this process.
            Lifetime::WithParent => command.stdin(Stdio::piped()),
            Lifetime::Detached => {
                #[cfg(unix)]
                std::os::unix::process::CommandExt::process_group(&mut command, 0);
                command.stdin(Stdio::null())
            }
        };
        #[cfg_attr(unix, expect(unused_mut))]
        let mut child = command.spawn()?;
        Ok(Self {
            #[cfg(windows)]
            input: child.stdin.take().into(),
            child: Some(child),
        })
    }

    /// Process id; `None` once it has ended.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The exit status of a process that has ended by itself, returned once; `None` while it runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// `kill -9`, and waits for its end; does nothing if it has ended.
    ///
    /// # Errors
    /// The system refuses.
    pub fn kill(&mut self) -> io::Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.kill()?;
        child.wait().map(drop)
    }

    /// Asks it to shut down, with SIGTERM. On Windows, this closes its standard input, which requires [`Lifetime::WithParent`].
    pub fn terminate(&self) {
        // It may have ended by itself.
        #[cfg(unix)]
        let _ = self.signal(Signal::TERM);
        #[cfg(windows)]
        drop(self.input.lock().map(|mut input| input.take()));
    }

    /// Stops it with SIGSTOP, or continues it with SIGCONT.
    ///
    /// # Errors
    /// The system refuses.
    pub fn pause(&self, pause: bool) -> io::Result<()> {
        #[cfg(windows)]
        return if pause { Err(io::ErrorKind::Unsupported.into()) } else { Ok(()) };
        #[cfg(unix)]
        self.signal(if pause { Signal::STOP } else { Signal::CONT })
    }

    /// Limits its file descriptors to those that it has open, or restores the limit of this process.
    ///
    /// # Errors
    /// The system refuses, or is not Linux.
    pub fn starve(&self, starve: bool) -> io::Result<()> {
        self.child.as_ref().map_or(Ok(()), |child| descriptors::starve(child, starve))
    }

    #[cfg(unix)]
    fn signal(&self, signal: Signal) -> io::Result<()> {
        match &self.child {
            Some(child) => kill_process(Pid::from_child(child), signal).map_err(io::Error::from),
            None => Ok(()),
        }
    }

    /// The processor time and memory that it uses; `None` once it has ended, or without `/proc`.
    #[must_use]
    pub fn usage(&self) -> Option<Usage> {
        Usage::of(self.pid()?)
    }

    /// Leaves it running.
    pub fn leave(mut self) {
        self.child = None;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_killed_once_and_its_exit_status_is_returned_once() {
        let log = std::env::temp_dir().join(format!("d-engine-harness-{}", std::process::id()));
        let mut sleeping = Command::new("sleep");
        sleeping.arg("600");
        let mut process = Process::start(sleeping, &log, Lifetime::WithParent).unwrap();
        assert!(process.pid().is_some() && process.ended().is_none());
        process.pause(true).unwrap();
        process.kill().unwrap();
        assert!(process.pid().is_none() && process.ended().is_none() && process.usage().is_none());
        process.kill().unwrap();
        let mut short = Process::start(Command::new("true"), &log, Lifetime::Detached).unwrap();
        let status = loop {
            if let Some(status) = short.ended() {
                break status;
            }
            std::thread::yield_now();
        };
        assert!(status.success() && short.ended().is_none());
        std::fs::remove_file(&log).unwrap();
    }
}
