//! Controls the process of one system; `serve.rs` is that process.
//!
//! The process leads a process group, so that one signal stops it with all its children. When the controlling process ends, even by
//! `kill -9`, the system ends too: if it runs, it sees the end of its standard input; if it is stopped, its group is orphaned and
//! gets SIGHUP from the kernel.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use cluster_bench::{Work, name};
use d_engine_harness::load::Round;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};

use crate::Result;
use crate::cluster::Data;

/// How long a system may take for any request but a round.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(240);
/// Added to the length of a round: calls without an answer are aborted ten seconds after its end.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a system may take to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// One way to call the system.
#[derive(Debug, Clone)]
pub struct About {
    pub name: String,
    pub about: String,
    works: Vec<String>,
}

impl About {
    pub fn can(&self, work: Work) -> bool {
        self.works.contains(&name(&work))
    }
}

/// The process of a system. It is paused unless it is being measured.
pub struct System {
    child: Child,
    requests: Option<ChildStdin>,
    answers: Receiver<String>,
    subjects: Vec<About>,
    /// Whether a leader has answered since it was resumed.
    has_leader: bool,
    /// Why no more requests are sent: after a timeout, a late answer would be taken for that of the next request.
    broken: Option<String>,
}

impl System {
    /// Starts a system with its data below `dir`, writes the keys, and pauses it.
    pub fn start(system: &str, dir: &Path, data: Data) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["system", system]).arg(dir);
        command.args(["--keys", &data.keys.to_string(), "--value-bytes", &data.value_bytes.to_string()]);
        let mut child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let requests = child.stdin.take();
        let output = child.stdout.take().ok_or("a child without standard output")?;
        let (sender, answers) = mpsc::channel();
        // Ends with the child's output.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(std::result::Result::ok) {
                // Other lines are output of the system itself.
                if line.starts_with('{') && sender.send(line).is_err() {
                    return;
                }
            }
        });
        let mut system = Self { child, requests, answers, subjects: Vec::new(), has_leader: false, broken: None };
        let offered = system.answer(REQUEST_TIMEOUT)?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for one in offered["subjects"].as_array().into_iter().flatten() {
            let works = one["works"].as_array().into_iter().flatten().map(text).collect();
            system.subjects.push(About { name: text(&one["name"]), about: text(&one["about"]), works });
        }
        system.ask(&json!({ "do": "fill", "subject": 0 }), REQUEST_TIMEOUT)?;
        system.pause()?;
        Ok(system)
    }

    pub fn subjects(&self) -> &[About] {
        &self.subjects
    }

    /// Continues all its processes.
    pub fn resume(&mut self) -> Result<()> {
        self.has_leader = false;
        self.signal(Signal::CONT)
    }

    /// Stops all its processes.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// One round, after a warm-up of a quarter of its length. Waits first until a leader answers.
    pub fn round(&mut self, subject: usize, work: Work, clients: usize, length: Duration) -> Result<Round> {
        self.ask(&json!({ "do": "wait-for-leader", "subject": subject, "steady": !self.has_leader }), REQUEST_TIMEOUT)?;
        self.has_leader = true;
        let mut one = |length: Duration| {
            let nanoseconds = u64::try_from(length.as_nanos())?;
            let round = json!({
                "do": "round", "subject": subject, "work": name(&work), "clients": clients, "nanoseconds": nanoseconds,
            });
            self.ask(&round, length + ROUND_TIMEOUT)
        };
        one(length / 4)?;
        Round::from_json(&one(length)?)
    }

    fn ask(&mut self, request: &Value, patience: Duration) -> Result<Value> {
        if let Some(why) = &self.broken {
            return Err(why.clone().into());
        }
        let requests = self.requests.as_mut().ok_or("its process has no standard input")?;
        writeln!(requests, "{request}").map_err(|error| format!("its process does not read requests: {error}"))?;
        self.answer(patience)
    }

    fn answer(&mut self, patience: Duration) -> Result<Value> {
        let line = match self.answers.recv_timeout(patience) {
            Ok(line) => line,
            Err(why) => {
                let why = match why {
                    RecvTimeoutError::Timeout => format!("its process did not answer within {} s", patience.as_secs()),
                    RecvTimeoutError::Disconnected => "its process has ended".to_owned(),
                };
                self.broken = Some(why.clone());
                return Err(why.into());
            }
        };
        let answer: Value = serde_json::from_str(&line)?;
        match answer["error"].as_str() {
            Some(why) => Err(why.into()),
            None => Ok(answer),
        }
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let group = Pid::from_child(&self.child);
        Ok(kill_process_group(group, signal).map_err(|error| format!("could not send {signal:?}: {error}"))?)
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // It sees the end of its standard input and shuts down, with its children.
        let _ = self.signal(Signal::CONT);
        self.requests = None;
        let begun = Instant::now();
        while begun.elapsed() < SHUTDOWN_TIMEOUT && matches!(self.child.try_wait(), Ok(None)) {
            std::thread::sleep(Duration::from_millis(10));
        }
        // Kills those that have not ended.
        let _ = self.signal(Signal::KILL);
        let _ = self.child.wait();
    }
}
