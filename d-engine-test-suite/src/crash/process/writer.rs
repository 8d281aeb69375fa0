//! The parent's handle to a writer process.

use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

use d_engine_core::Error;

use crate::crash::Setup;
use crate::crash::process::{Process, SILENCE_MAX, Said, report_progress};
use crate::crash::subject::{History, Style, Subject};
use crate::suite::law::{Violation, Why};

/// A writing process, and what may be on its disk.
pub(crate) struct Writer<'a, S: Subject> {
    pub(crate) process: Process,
    pub(crate) history: History<'a, S>,
    /// Calls up to the last that the process said was durable.
    durable: u64,
    /// The same when its disk was about to lose its power.
    certain: Option<u64>,
    why: Why,
    /// What the process said when a call of it failed.
    pub(crate) failure: Option<String>,
    /// How long one call may take before the process counts as hanging.
    pub(crate) silence_max: Duration,
}

/// Which calls a writing process makes: a style and how many; `u64::MAX` until it is killed. After each phase it waits.
pub(crate) type Phases<'p> = &'p [(Style, u64)];

pub(crate) const FOR_EVER: Phases<'static> = &[(Style::Mixed, u64::MAX)];

impl<S: Subject> Setup<'_, S> {
    /// Starts a process that opens the store of `dir`, which must show `state`, and writes.
    pub(crate) fn writer(
        &self,
        dir: &Path,
        state: &S::State,
        seed: u64,
        phases: Phases<'_>,
        wrapper: &[OsString],
    ) -> Result<Writer<'_, S>, Violation> {
        let phases: Vec<String> = phases.iter().map(|(style, calls)| format!("{}:{calls}", style.name())).collect();
        let (seed_text, phases) = (OsString::from(seed.to_string()), OsString::from(phases.join(",")));
        let job = ["write".as_ref(), S::NAME.as_ref(), dir.as_os_str(), &seed_text, &phases];
        let process = self.child.start(self.why, &job, wrapper)?;
        Ok(Writer::watching(self, process, state, seed))
    }

    /// Starts a process that opens the store of `dir`, and makes the calls of `job`.
    pub(crate) fn job_writer(
        &self,
        job: &str,
        dir: &Path,
        state: &S::State,
        seed: u64,
    ) -> Result<Writer<'_, S>, Violation> {
        let seed_text = OsString::from(seed.to_string());
        let process =
            self.child.start(self.why, &[job.as_ref(), S::NAME.as_ref(), dir.as_os_str(), &seed_text], &[])?;
        Ok(Writer::watching(self, process, state, seed))
    }

    /// Like [`Self::writer`], but waits until the process has opened the store.
    pub(crate) fn open_writer(
        &self,
        dir: &Path,
        state: &S::State,
        seed: u64,
        phases: Phases<'_>,
    ) -> Result<Writer<'_, S>, Violation> {
        let mut writer = self.writer(dir, state, seed, phases, &[])?;
        let shown = writer.wait_for("open")?;
        self.why.equal(
            "the state that another process reads when it opens the store",
            shown,
            self.subject.describe(state),
        )?;
        Ok(writer)
    }
}

impl<'a, S: Subject> Writer<'a, S> {
    /// A process that does another job, but tells of its calls in the same way.
    pub(crate) fn watching(setup: &'a Setup<'_, S>, process: Process, state: &S::State, seed: u64) -> Self {
        let history = History::new(&setup.subject, state.clone(), seed, setup.durable_writes);
        Self { process, history, durable: 0, certain: None, why: setup.why, failure: None, silence_max: SILENCE_MAX }
    }

    /// Waits until the process says the word; the text after it.
    pub(crate) fn wait_for(&mut self, word: &str) -> Result<String, Violation> {
        loop {
            match self.hear(self.silence_max)? {
                Said::Line(line) => {
                    if let Some(rest) = line.strip_prefix(word) {
                        return Ok(rest.trim_start_matches(crate::crash::process::FIELD).to_owned());
                    }
                    report_progress("using the store in a child process");
                    self.note(&line);
                    self.expect_no_failure()?;
                }
                Said::Nothing => return Err(self.hangs()),
                Said::End => return Err(self.died()),
            }
        }
    }

    /// Lets a process that has ended a phase make the calls of the next one.
    pub(crate) fn next_phase(&mut self) -> Result<(), Violation> {
        self.resume()?;
        self.wait_for("end").map(drop)
    }

    /// Starts the next phase without waiting for its end.
    pub(crate) fn resume(&mut self) -> Result<(), Violation> {
        self.why.ok("resuming the writer process", self.process.send_word().map_err(Error::from))
    }

    /// Lets the process write until `durable_calls` more are durable or the time is over.
    pub(crate) fn let_run(&mut self, durable_calls: u32, time: Duration) -> Result<(), Violation> {
        let until = Instant::now() + time;
        for _ in 0..durable_calls {
            match self.hear(until.saturating_duration_since(Instant::now()))? {
                Said::Line(line) => self.note(&line),
                Said::Nothing => break,
                Said::End => return Err(self.died()),
            }
            self.expect_no_failure()?;
        }
        Ok(())
    }

    /// Takes in everything that the process had said before it was stopped or killed.
    pub(crate) fn drain(&mut self) -> Result<(), Violation> {
        while let Said::Line(line) = self.hear(Duration::ZERO)? {
            self.note(&line);
        }
        Ok(())
    }

    /// Its disk is about to lose its power. What the process says after this is no promise any more: a sync that is under
    /// way while ext4 is shut down may report success without anything on the disk (seen with strace on Linux 6.18).
    pub(crate) fn loses_power(&mut self) -> Result<(), Violation> {
        self.drain()?;
        self.certain = Some(self.durable);
        Ok(())
    }

    /// kill -9.
    pub(crate) fn kill(&mut self) -> Result<(), Violation> {
        let killed = self.process.kill().map_err(|error| Error::io("killing the writer process", error));
        self.why.ok("killing the writer process", killed)?;
        self.drain()
    }

    /// The states that its disk may show now, with the process killed or stopped.
    pub(crate) fn possible(&mut self) -> Vec<S::State> {
        self.history.settle_at(self.certain.unwrap_or(self.durable));
        let mut ahead = self.history.clone();
        while ahead.calls < self.durable {
            ahead.step(Style::Mixed);
        }
        ahead.settle_anywhere();
        ahead.possible
    }

    /// Calls that the process said were durable.
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    pub(crate) fn note(&mut self, line: &str) {
        let (word, rest) = line.split_once(crate::crash::process::FIELD).unwrap_or((line, ""));
        match word {
            "durable" => self.durable = rest.parse().unwrap_or(self.durable),
            "failed" => self.failure = Some(rest.to_owned()),
            _ => {}
        }
    }

    pub(crate) fn hear(&mut self, silence_max: Duration) -> Result<Said, Violation> {
        let said = self
            .process
            .listen(silence_max)
            .map_err(|error| Error::io("reading the output of the writer process", error));
        self.why.ok("reading the output of the writer process", said)
    }

    fn expect_no_failure(&self) -> Result<(), Violation> {
        match &self.failure {
            None => Ok(()),
            Some(failure) => Err(self.why.violation("all calls made by the writer process succeed", failure)),
        }
    }

    pub(crate) fn died(&mut self) -> Violation {
        let found = self.failure.clone().unwrap_or_else(|| self.process.cause_of_death());
        self.why.violation("the writer process runs until it is killed", found)
    }

    pub(crate) fn still_alive(&self, what: &str, call: &str) -> Violation {
        let expected = format!("after {what}, every write fails until the store is reopened");
        let failure = self.failure.as_deref().unwrap_or("an error");
        self.why.violation(expected, format!("a later call succeeded ({call}); first error: {failure}"))
    }

    pub(crate) fn swallowed(&self, what: &str, found: &str) -> Violation {
        self.why.violation(format!("with {what}, a write either takes effect or returns an error"), found)
    }

    pub(crate) fn hangs(&self) -> Violation {
        let found = format!("no output for {} s", self.silence_max.as_secs());
        self.why.violation("the writer process makes progress", found)
    }
}
