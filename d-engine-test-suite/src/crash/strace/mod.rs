//! Traces the system calls of a process, and derives its possible crash images.

pub(crate) mod disk_model;
pub(crate) mod syscalls;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use d_engine_core::Error;
use tempfile::TempDir;

use self::disk_model::{DiskModel, Survivors};
use self::syscalls::{self as trace, Call};
use crate::crash::Setup;
use crate::crash::files::{files_below, in_memory};
use crate::crash::process::{FIELD, MARK, report_progress};
use crate::crash::subject::{Files, History, Style, Subject};
use crate::reopen::{counted, open_patiently};
use crate::suite::law::{Early, Violation, Why, missing, not_checked};
use crate::suite::show::Show;

pub(super) const SEED: u64 = 31;

const REMEDY: &str = "install strace (apt-get install strace) and allow tracing (in a container, use --cap-add \
    SYS_PTRACE)";

/// The law needs strace.
pub(super) fn expect_strace(why: Why, dir: &Path) -> Result<(), Early> {
    strace_works(dir).map_err(|what| Early::from(missing(why, &what, REMEDY)))
}

fn strace_works(dir: &Path) -> Result<(), String> {
    // Git for Windows installs an unrelated program of this name.
    if cfg!(windows) {
        return Err("strace requires Linux".into());
    }
    let mut command = Command::new("strace");
    command.args(["-f", "-qq", "-o"]).arg(dir.join("strace")).args(["-e", "inject=fsync:error=EIO", "true"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let output = counted(|| command.spawn()).and_then(std::process::Child::wait_with_output);
    let output = output.map_err(|error| format!("strace: {error}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("strace failed: {}", complaint.trim())) }
}

/// What was seen of a process that wrote a history into an empty directory.
pub(crate) struct Traced {
    pub(super) place: PathBuf,
    lines: Vec<(usize, usize, String)>,
    styles: Vec<Style>,
}

impl Traced {
    /// Lets a process write while strace records its system calls.
    pub(crate) fn run<S: Subject>(setup: &Setup<'_, S>, phases: &[(Style, u64)]) -> Result<Self, Early> {
        let why = setup.why;
        expect_strace(why, setup.dir())?;
        let (place, trace) = (setup.dir().join("traced"), setup.dir().join("strace"));
        why.ok("creating a directory", fs::create_dir_all(&place).map_err(Error::from))?;
        let place = why.ok("resolving a directory path", fs::canonicalize(place).map_err(Error::from))?;
        let (shown, calls) = (trace::BYTES_SHOWN.to_string(), format!("trace={}", trace::CALLS));
        let options = ["-f", "-qq", "-y", "-s", &shown, "-e", "signal=none", "-e", &calls, "-o"];
        let mut line: Vec<OsString> = ["strace"].into_iter().chain(options).map(OsString::from).collect();
        line.push(trace.clone().into());
        let mut writer = setup.writer(&place, &setup.subject.empty(), SEED, phases, &line)?;
        writer.wait_for("end")?;
        for _ in 1..phases.len() {
            writer.next_phase()?;
        }
        why.ok("waiting for the writer process to exit", writer.process.let_end().map_err(Error::from))?;
        let seen = why.ok("reading the strace output", fs::read(&trace).map_err(Error::from))?;
        let lines = trace::lines(&String::from_utf8_lossy(&seen));
        let styles = phases.iter().flat_map(|(style, calls)| (0..*calls).map(|_| *style)).collect();
        Ok(Self { place, lines, styles })
    }

    /// Reads the trace of a process that has made calls of [`Style::Tour`] in `place`.
    pub(super) fn of_tour(place: PathBuf, trace: &str, calls: u64) -> Self {
        Self { place, lines: trace::lines(trace), styles: vec![Style::Tour; calls as usize] }
    }

    /// Returns whether the process has synced or renamed a file in its last phase.
    pub(super) fn last_phase_orders_its_writes(&self) -> bool {
        let calls: Vec<_> = self.lines.iter().filter_map(trace::call).collect();
        let phase = calls.rsplit(|call| said(call).is_some_and(|said| said == "end")).nth(1).unwrap_or_default();
        phase.iter().any(|call| call.name.contains("sync") || call.name.starts_with("rename"))
    }

    /// The same once more, call by call.
    pub(crate) fn replay<'a, S: Subject>(&'a self, setup: &'a Setup<'_, S>) -> Replay<'a, S> {
        let history = History::new(&setup.subject, setup.subject.empty(), SEED, setup.durable_writes);
        let mut replay =
            Replay { traced: self, next: 0, disk: DiskModel::new(&self.place), history, possible: Vec::new() };
        replay.look_ahead();
        replay
    }
}

/// What happens next.
pub(crate) enum Step<'a> {
    /// The directory changed by a system call.
    Changed(Call<'a>),
    /// The store's call of that number returned, and everything is durable; the call in words.
    Durable(u64, String),
}

/// The directory and the history of a process, side by side.
pub(crate) struct Replay<'a, S: Subject> {
    traced: &'a Traced,
    next: usize,
    pub(crate) disk: DiskModel,
    history: History<'a, S>,
    /// The states that a crash may leave now.
    pub(crate) possible: Vec<S::State>,
}

impl<'a, S: Subject> Replay<'a, S> {
    /// # Errors
    /// The law cannot be checked, since strace does not show what the store writes.
    pub(crate) fn step(&mut self) -> Result<Option<Step<'a>>, Early> {
        while let Some(line) = self.traced.lines.get(self.next) {
            self.next += 1;
            let Some(call) = trace::call(line) else { continue };
            let Some(said) = said(&call) else {
                match self.disk.note(&call) {
                    Ok(true) => return Ok(Some(Step::Changed(call))),
                    Ok(false) => continue,
                    Err(what) => {
                        let why = format!("strace cannot capture the store's writes: {}", what.0);
                        return Err(Early::from(not_checked(why)));
                    }
                }
            };
            match said.split_once(FIELD) {
                Some(("link", link)) => self.disk.has_link(Path::new(link)),
                Some(("durable", calls)) => {
                    let calls = calls.parse().unwrap_or(0);
                    let call = self.advance(calls);
                    return Ok(Some(Step::Durable(calls, call)));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// The state after the calls that are known to have returned.
    pub(crate) fn state(&self) -> &S::State {
        &self.history.state
    }

    fn style(&self, history: &History<'_, S>) -> Option<Style> {
        self.traced.styles.get(history.calls as usize).copied()
    }

    fn advance(&mut self, calls: u64) -> String {
        let mut last = None;
        while let Some(style) = self.style(&self.history).filter(|_| self.history.calls < calls) {
            last = Some(self.history.step(style).0);
        }
        self.history.settle();
        self.look_ahead();
        last.show()
    }

    /// The process may be anywhere up to the next call of which it tells.
    fn look_ahead(&mut self) {
        let mut ahead = self.history.clone();
        while let Some(style) = self.style(&ahead) {
            if ahead.step(style).1 {
                break;
            }
        }
        self.possible = ahead.possible;
    }
}

/// What the process said to its parent, if that is what it called for.
fn said(call: &Call<'_>) -> Option<String> {
    let to_parent = call.name == "writev" && call.arguments.first().is_some_and(|to| to.starts_with("1<"));
    let text = String::from_utf8(trace::bytes(call.arguments.get(1).filter(|_| to_parent)?)?).ok()?;
    text.trim().strip_prefix(MARK).map(str::to_owned)
}

/// Opens what crashes leave.
pub(crate) struct Images<'a, S: Subject> {
    pub(crate) setup: &'a Setup<'a, S>,
    scratch: TempDir,
}

impl<'a, S: Subject> Images<'a, S> {
    pub(crate) fn new(setup: &'a Setup<'a, S>) -> Result<Self, Violation> {
        let scratch = setup.why.ok("creating a temporary directory", in_memory().map_err(Error::from))?;
        Ok(Self { setup, scratch })
    }

    /// The store over what a crash leaves, in a directory that the next one empties.
    pub(crate) fn make(&self, disk: &DiskModel, survivors: &mut Survivors<'_>) -> Result<S, Violation> {
        report_progress("checking a crash image");
        let place = self.scratch.path().join("image");
        let made = match fs::remove_dir_all(&place) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => disk.leave(&place, survivors),
        };
        self.setup.why.ok("building a crash image", made.map_err(Error::from))?;
        self.setup.at(&place)
    }

    /// Lists the files of the latest image, without the digits in their names, and whether each is empty.
    pub(crate) fn kinds_of_files(&self) -> Result<BTreeSet<(String, bool)>, Violation> {
        let files =
            self.setup.why.ok("listing a crash image", files_below(self.scratch.path()).map_err(Error::from))?;
        let is_empty = |file: &Path| file.metadata().is_ok_and(|found| found.len() == 0);
        Ok(files.iter().map(|file| (file.to_string_lossy().replace(char::is_numeric, ""), is_empty(file))).collect())
    }

    /// What the store shows; or, in words, that it cannot, or that only a part of it is in the `expected` state.
    pub(crate) async fn look(
        &self,
        expected: &S::State,
        disk: &DiskModel,
        survivors: &mut Survivors<'_>,
    ) -> Result<Result<S::State, String>, Violation> {
        let subject = self.make(disk, survivors)?;
        Ok(match open_patiently(|| subject.open()).await {
            Err(error) => Err(format!("opening the store fails with \"{error}\"")),
            Ok(store) => match subject.read(&store).await {
                Ok(shown) if shown == *expected => {
                    subject.confirm(store, &[expected], Files::Intact).await.map(|_| shown)
                }
                shown => shown.map_err(|unreadable| unreadable.describe()),
            },
        })
    }
}
