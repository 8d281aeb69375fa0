//! A child process that writes and can be killed, stopped or starved. It is the test binary itself, rerun for one test.
//!
//! The macros generate that test, which runs the job that the environment names, if any. The child reports on
//! its standard output, one message per line, marked so that the test harness's own output is ignored.

mod child;
pub(crate) mod jobs;
pub(crate) mod writer;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write;
#[cfg(unix)]
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) use child::*;
use d_engine_core::Error;
use tempfile::TempDir;

use crate::crash::files::in_memory;
use crate::crash::os;
use crate::reopen::counted;
use crate::suite::law::{Violation, Why};

const JOB: &str = "D_ENGINE_TEST_SUITE_JOB";
/// Where a process makes directories that need not be durable.
pub(crate) const MEMORY: &str = "D_ENGINE_TEST_SUITE_MEMORY";
pub(crate) const MARK: char = '\u{2}';
/// Between the fields of a job or of a line.
pub(crate) const FIELD: char = '\u{1f}';
/// How long a process may say nothing before it counts as hanging.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Names the test that runs as another process; without one, the laws that need another process are not checked.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Child {
    test: Option<String>,
    variables: Vec<(String, String)>,
}

impl Child {
    /// The test `performance` of the module, which `module_path!()` names with its crate.
    pub fn of(module_path: &str) -> Self {
        let module = module_path.split_once("::").map_or(module_path, |(_, module)| module);
        Self { test: Some(format!("{module}::performance")), variables: Vec::new() }
    }

    /// The test that is running on this thread, which the test harness has named after it; or the only one that this process
    /// was told to run.
    pub fn of_this_test() -> Self {
        let of_thread = std::thread::current().name().filter(|name| *name != "main").map(str::to_owned);
        let told = || {
            let mut names = std::env::args().skip(1).filter(|argument| !argument.starts_with('-'));
            let is_exact = std::env::args().any(|argument| argument == "--exact");
            names.next().filter(|_| is_exact && names.next().is_none())
        };
        Self { test: of_thread.or_else(told), variables: Vec::new() }
    }

    /// No test to run.
    pub const fn none() -> Self {
        Self { test: None, variables: Vec::new() }
    }

    /// The same with a variable in its environment.
    #[must_use]
    pub fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    pub(crate) fn is_there(&self) -> bool {
        self.test.is_some()
    }

    /// Starts the process. `wrapper` is a command line to put in front, such as that of strace.
    pub(crate) fn start(&self, why: Why, job: &[&OsStr], wrapper: &[OsString]) -> Result<Process, Violation> {
        report_progress("using the store in a child process");
        let doing = "starting the test binary as a child process";
        why.ok(doing, self.spawn(job, wrapper).map_err(|error| Error::io(doing, error)))
    }

    fn spawn(&self, job: &[&OsStr], wrapper: &[OsString]) -> std::io::Result<Process> {
        let (scratch, memory) = (TempDir::new()?, in_memory()?);
        let stderr = scratch.path().join("stderr");
        // What it makes and leaves behind when it is killed goes with the scratch.
        let temporary = scratch.path().join("tmp");
        std::fs::create_dir(&temporary)?;
        let test = self.test.as_deref().unwrap_or_default();
        let mut line: Vec<OsString> = wrapper.to_vec();
        line.push(std::env::current_exe()?.into());
        line.extend([test, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"].map(OsString::from));
        let mut command = Command::new(&line[0]);
        command
            .args(&line[1..])
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .env(JOB, job.join(OsStr::new("\u{1f}")))
            .env(os::TEMPORARY, &temporary)
            .env(MEMORY, memory.path())
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&stderr)?);
        let is_wrapped = !wrapper.is_empty();
        #[cfg(unix)]
        if is_wrapped {
            command.process_group(0);
        }
        let mut child = counted(|| command.spawn())?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take().map(os::Output::new)) else {
            unreachable!("the child process must have piped streams");
        };
        let scratch = [scratch, memory];
        Ok(Process { child, is_wrapped, input: Some(input), output, heard: Vec::new(), stderr, _scratch: scratch })
    }
}

/// What was heard of a process.
#[derive(Debug)]
pub(crate) enum Said {
    /// One line.
    Line(String),
    /// Nothing for as long as was waited.
    Nothing,
    /// Its output has ended.
    End,
}

/// A running process. It is killed when dropped.
pub(crate) struct Process {
    child: std::process::Child,
    /// The child is another program, such as strace, that runs the process; both are one process group.
    is_wrapped: bool,
    input: Option<ChildStdin>,
    output: os::Output,
    heard: Vec<u8>,
    stderr: PathBuf,
    _scratch: [TempDir; 2],
}

impl Process {
    /// The next line, waiting for it no longer than told.
    pub(crate) fn listen(&mut self, silence_max: Duration) -> std::io::Result<Said> {
        let until = Instant::now() + silence_max;
        loop {
            if let Some(line) = self.take_line() {
                return Ok(Said::Line(line));
            }
            let left = until.saturating_duration_since(Instant::now());
            match self.output.read(&mut self.heard, left)? {
                None => return Ok(Said::Nothing),
                Some(0) => return Ok(Said::End),
                Some(_) => {}
            }
        }
    }

    fn take_line(&mut self) -> Option<String> {
        while let Some(end) = self.heard.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.heard.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            if let Some(said) = line.trim_end().strip_prefix(MARK) {
                return Some(said.to_owned());
            }
        }
        None
    }

    /// Lets a process go on that waits in [`wait_for_word`].
    pub(crate) fn send_word(&mut self) -> std::io::Result<()> {
        self.input.as_mut().map_or(Ok(()), |input| input.write_all(b"\n"))
    }

    /// Lets a process end by itself that waits in [`wait_for_word`], and waits until it has.
    pub(crate) fn let_end(&mut self) -> std::io::Result<()> {
        self.input = None;
        while !matches!(self.listen(SILENCE_MAX)?, Said::End | Said::Nothing) {}
        self.child.wait().map(drop)
    }

    /// SIGKILL, and waits until the process is gone. What it has said before can still be heard.
    pub(crate) fn kill(&mut self) -> std::io::Result<()> {
        // A traced process would go on without its tracer. Only a group whose leader was not waited for is surely ours.
        if self.is_wrapped && self.child.try_wait()?.is_none() {
            os::kill_group(&self.child)?;
        }
        self.child.kill()?;
        // The thread that reads the pipe may lag behind.
        #[cfg(windows)]
        while let Some(1..) = self.output.read(&mut self.heard, SILENCE_MAX)? {}
        self.child.wait().map(drop)
    }

    /// SIGSTOP, and waits until every thread has stopped.
    pub(crate) fn stop(&self) -> std::io::Result<()> {
        os::pause(&self.child)
    }

    /// SIGCONT.
    pub(crate) fn go_on(&self) -> std::io::Result<()> {
        os::resume(&self.child)
    }

    /// How a process ended that was not killed, and the end of what it printed to standard error.
    pub(crate) fn cause_of_death(&mut self) -> String {
        let status = self.child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
        let stderr = std::fs::read_to_string(&self.stderr).unwrap_or_default();
        let lines: Vec<&str> = stderr.lines().filter(|line| !line.trim().is_empty()).collect();
        let last = lines[lines.len().saturating_sub(6)..].join("; ");
        format!("the process exited unexpectedly ({status}); its last output was: {last}")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.kill();
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_checks_a_law_reports_its_progress_and_that_of_its_children() {
        let (child, why) = (Child::of_this_test(), Why("a test"));
        match std::env::var(JOB).as_deref() {
            Ok("law") => return jobs::answer(jobs::judged_elsewhere(&child, why, &["damage".as_ref()])),
            Ok(_) => {
                report_progress("not part of this job's protocol");
                jobs::announce("reading");
                return say_to_parent(&["held"]);
            }
            Err(_) => {}
        }
        let mut process = child.start(why, &["law".as_ref()], &[]).unwrap();
        let mut lines = Vec::new();
        while let Said::Line(line) = process.listen(SILENCE_MAX).unwrap() {
            lines.push(line.replace(FIELD, ": "));
        }
        assert_eq!(lines, ["doing: using the store in a child process", "doing: reading", "held"]);
    }

    #[test]
    fn a_process_that_hangs_goes_with_the_program_that_runs_it() {
        let wrapper = ["sh", "-c", "sleep 600 & printf '\\002%s\\n' $!; wait"].map(OsString::from);
        let mut process = Child::none().start(Why("a test"), &[], &wrapper).unwrap();
        let Said::Line(hanging) = process.listen(SILENCE_MAX).unwrap() else { panic!("no process") };
        let stat = || std::fs::read_to_string(format!("/proc/{hanging}/stat")).unwrap_or_default();
        let expect = |holds: fn(&str) -> bool| {
            let until = Instant::now() + SILENCE_MAX;
            while !holds(&stat()) {
                assert!(Instant::now() < until, "{}", stat());
                std::thread::yield_now();
            }
        };
        // The shell prints the pid after the fork, perhaps before the exec.
        expect(|stat| stat.contains("(sleep)"));
        drop(process);
        // The signal is sent; the system may need a moment to carry it out.
        expect(|stat| stat.is_empty() || stat.contains(") Z "));
    }
}
