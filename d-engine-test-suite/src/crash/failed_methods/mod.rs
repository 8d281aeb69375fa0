//! An I/O error or a full disk at the system calls of every method that writes.
//!
//! A first run lists the system calls of each method. Each further run lets one of them fail. A store may work around a failure, so
//! the suite judges the result: whatever it has acknowledged must be there after a restart, and after a power loss.

pub(super) mod tour;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use d_engine_core::Error;

use super::Setup;
use super::files::in_memory;
use super::process::{FIELD, SILENCE_MAX, Said, report_progress};
use super::strace::{Images, SEED, Step, Traced, syscalls};
use super::subject::{History, Style, Subject, expect_whole};
use super::synced::expect_synced;
use crate::model::is_quick;
use crate::suite::law::Violation;
use crate::suite::show::Show;

const WRITES: &str = "write,pwrite64,writev,pwritev,?pwritev2,fallocate";
const OTHERS: &str = "fsync,fdatasync,ftruncate,?rename,?renameat,renameat2";
const READS: &str = "openat,read,pread64";
/// The time for the system calls between a method's first and last of one kind on one file. A database may make hundreds.
const TIME: Duration = Duration::from_secs(1);
/// Each injected error costs a traced process.
const QUICK_FAILURES: usize = 4;

/// One system call that is made to fail.
struct Failure {
    /// The number of the store's call in the tour.
    call: u64,
    syscall: String,
    file: String,
    /// strace counts each system call per thread.
    count: u64,
    errno: &'static str,
    /// Whether the thread of the tour makes the call, instead of one of the store's own.
    is_on_tour: bool,
}

pub(super) async fn check<S: Subject>(setup: &Setup<'_, S>) -> Result<(), Violation> {
    let scratch = setup.why.ok("creating a temporary directory", in_memory().map_err(Error::from))?;
    let root = setup.why.ok("resolving a directory path", fs::canonicalize(scratch.path()).map_err(Error::from))?;
    let trial = Trial { setup, dir: root.join("tour"), trace: root.join("strace") };
    let run = trial.run(S::TOUR + 1, true, &[format!("--trace={WRITES},{OTHERS},{READS}")])?;
    let (mut ends, mut others) = failures(&run.trace, &trial.dir, S::TOUR + 1);
    if is_quick() {
        (ends, others) = (fastrand::Rng::with_seed(1).choose_multiple(ends, QUICK_FAILURES), Vec::new());
    }
    for failure in &ends {
        trial.check(failure).await?;
    }
    fastrand::Rng::with_seed(1).shuffle(&mut others);
    let started = Instant::now();
    for failure in others.iter().take_while(|_| started.elapsed() < TIME) {
        trial.check(failure).await?;
    }
    Ok(())
}

/// Lists the first and last system calls of each kind, file and method, and then all others. Reads fail only while reopening.
fn failures(trace: &str, dir: &Path, reopening: u64) -> (Vec<Failure>, Vec<Failure>) {
    let (mut counts, mut groups, mut call) = (BTreeMap::new(), BTreeMap::<_, Vec<(u64, bool)>>::new(), None);
    let mut tour_thread = None;
    for line in trace.lines() {
        // 4711 fdatasync(7</place/records>) = 0
        let Some((thread, (syscall, _))) =
            line.split_once(' ').and_then(|(id, rest)| Some((id, rest.trim().split_once('(')?)))
        else {
            continue;
        };
        let count = *counts.entry((thread, syscall)).and_modify(|count| *count += 1).or_insert(1);
        if line.contains("\\2call") {
            call = Some(call.map_or(0, |call| call + 1));
            tour_thread = Some(thread);
        } else if let Some((call, file)) = call.zip(file_of(line, dir))
            && !syscall.starts_with('<')
            && (call == reopening || !READS.contains(syscall))
        {
            groups.entry((call, syscall, file)).or_default().push((count, tour_thread == Some(thread)));
        }
    }
    let (mut ends, mut others) = (Vec::new(), Vec::new());
    for ((call, syscall, file), counts) in groups {
        let errnos: &[_] = match syscall {
            "openat" | "read" | "pread64" => &["EIO", "ENOMEM"],
            _ if WRITES.contains(syscall) => &["EIO", "ENOSPC"],
            _ => &["EIO"],
        };
        for (at, &(count, is_on_tour)) in counts.iter().enumerate() {
            let failure =
                |errno| Failure { call, syscall: syscall.into(), file: file.into(), count, errno, is_on_tour };
            let list = if at == 0 || at + 1 == counts.len() { &mut ends } else { &mut others };
            list.extend(errnos.iter().copied().map(failure));
        }
    }
    (ends, others)
}

/// The name of the file in a line of the trace, if it is in the store's directory or in the child's temporary directory.
fn file_of<'a>(line: &'a str, dir: &Path) -> Option<&'a str> {
    let is_ours = |path: &&str| {
        let path = Path::new(path);
        let is_temporary = |below: &Path| below.iter().nth(1).is_some_and(|name| name == "tmp");
        path.starts_with(dir) || path.strip_prefix(std::env::temp_dir()).is_ok_and(is_temporary)
    };
    line.split(['<', '>', '"']).find(is_ours)?.rsplit('/').next()
}

struct Trial<'a, S: Subject> {
    setup: &'a Setup<'a, S>,
    dir: PathBuf,
    trace: PathBuf,
}

/// What a child has reported, and its system calls.
struct Run {
    lines: Vec<String>,
    /// Why it has not finished, if it has not.
    death: Option<String>,
    trace: String,
}

impl<S: Subject> Trial<'_, S> {
    async fn check(&self, failure: &Failure) -> Result<(), Violation> {
        self.inject(failure).await.map_err(|violation| {
            let mut history = self.history();
            let method = match failure.call {
                0 => "the first open".into(),
                call if call > S::TOUR => "reopening and reading".into(),
                call => (0..call).map(|_| history.step(Style::Tour).0).collect::<Vec<_>>().pop().show(),
            };
            let (Failure { errno, syscall, file, .. }, (expected, found)) = (failure, violation.parts());
            self.setup
                .why
                .violation(format!("with {errno} at a {syscall} of {file} during {method}: {expected}"), found)
        })
    }

    fn history(&self) -> History<'_, S> {
        History::new(&self.setup.subject, self.setup.subject.empty(), SEED, self.setup.durable_writes)
    }

    async fn inject(&self, Failure { call, syscall, count, errno, is_on_tour, .. }: &Failure) -> Result<(), Violation> {
        let inject = format!("--inject={syscall}:error={errno}:when={count}");
        let run = self.run(*call, *is_on_tour, &[format!("--trace={syscall}"), inject.clone()])?;
        let lines = syscalls::lines(&run.trace);
        if lines.iter().any(|(_, _, line)| line.ends_with("(INJECTED)") && file_of(line, &self.dir).is_none()) {
            // Another thread has reached the same count, and the error has hit the runtime or the test harness.
            return Ok(());
        }
        self.judge(&run).await?;
        // EIO may be a bad sector, but ENOMEM says nothing about the data.
        if *errno == "ENOMEM"
            && let Some(error) = run.lines.iter().find_map(|line| line.strip_prefix("corrupt")?.strip_prefix(FIELD))
        {
            let expected = "the error is not Corrupt, which makes the node set the intact store aside";
            return Err(self.setup.why.violation(expected, error));
        }
        let is_reported = run.lines.iter().any(|line| line == "failed");
        if syscall.ends_with("sync") && !is_reported && *call <= S::TOUR && self.setup.survives_power_loss {
            let options = [format!("--trace={}", syscalls::CALLS), format!("-s{}", syscalls::BYTES_SHOWN), inject];
            self.judge_power_loss(&self.run(*call, *is_on_tour, &options)?).await?;
        }
        Ok(())
    }

    async fn judge(&self, run: &Run) -> Result<(), Violation> {
        let (Setup { why, subject, .. }, mut history, mut possible) = (self.setup, self.history(), Vec::new());
        let mut expected = "after a restart, the store has everything that it acknowledged, and no partial write";
        for line in &run.lines {
            match line.split(FIELD).collect::<Vec<_>>()[..] {
                ["call", number] if number != "0" && history.calls < S::TOUR => drop(history.step(Style::Tour)),
                ["durable", _] => history.settle(),
                ["possible", state] => possible.push(state.to_owned()),
                ["flushed"] => {
                    (history.possible, possible) = (Vec::new(), Vec::new());
                    expected = "a flush that succeeds after the error makes every acknowledged write durable";
                }
                ["broken", expected, found] => return Err(why.violation(expected, found)),
                ["alive", call] => {
                    return Err(
                        why.violation("every write fails until the store is reopened", format!("{call} succeeded"))
                    );
                }
                _ => {}
            }
        }
        if let Some(death) = &run.death {
            return Err(why.violation("the store returns an error", death));
        }
        possible.extend(history.possible.iter().map(|state| subject.describe(state)));
        let restarted = self.setup.at(&self.dir)?;
        let (store, shown) = self.setup.open_and_keep(&restarted, "after a restart").await?;
        let found = subject.describe(&shown);
        why.holds(&format!("{expected}, such as [{}]", possible[0]), possible.contains(&found), found)?;
        expect_whole(&restarted, store, shown, &history.possible, *why, "after a restart").await.map(drop)
    }

    /// An fsync whose failure was not reported must not have been needed.
    async fn judge_power_loss(&self, run: &Run) -> Result<(), Violation> {
        let (traced, images) = (Traced::of_tour(self.dir.clone(), &run.trace, S::TOUR), Images::new(self.setup)?);
        let mut replay = traced.replay(self.setup);
        // The trace ends early for a store that writes through mmap, which `what_is_flushed_is_synced` reports.
        while let Ok(Some(step)) = replay.step() {
            if let Step::Durable(_, call) = step {
                expect_synced(&images, &replay.disk, replay.state(), &call).await?;
            }
        }
        Ok(())
    }

    fn run(&self, last: u64, is_on_tour: bool, options: &[String]) -> Result<Run, Violation> {
        let why = self.setup.why;
        let emptied = if self.dir.exists() { fs::remove_dir_all(&self.dir) } else { Ok(()) };
        why.ok("emptying a directory", emptied.and_then(|()| fs::create_dir(&self.dir)).map_err(Error::from))?;
        let mut strace: Vec<OsString> = ["strace", "-f", "--seccomp-bpf", "-qq", "-y", "-o"].map(OsString::from).into();
        strace.push(self.trace.clone().into());
        strace.extend(options.iter().map(OsString::from));
        let (last, is_on_tour) = (last.to_string(), is_on_tour.to_string());
        let job = ["tour".as_ref(), S::NAME.as_ref(), self.dir.as_os_str(), last.as_ref(), is_on_tour.as_ref()];
        let (mut process, mut lines) = (self.setup.child.start(why, &job, &strace)?, Vec::new());
        let death = loop {
            report_progress("injecting an I/O error");
            match why.ok("reading the output of the child process", process.listen(SILENCE_MAX).map_err(Error::from))? {
                Said::Line(line) => lines.push(line),
                Said::Nothing => break Some(format!("no output for {} s", SILENCE_MAX.as_secs())),
                Said::End => {
                    let has_ended = lines.iter().any(|line| line == "end" || line == "failed");
                    break Some(process.cause_of_death()).filter(|_| !has_ended);
                }
            }
        };
        drop(process);
        let trace = why.ok("reading the strace output", fs::read(&self.trace).map_err(Error::from))?;
        Ok(Run { lines, death, trace: String::from_utf8_lossy(&trace).into_owned() })
    }
}
