//! Controls the three members of a replicated SQLite database, and passes each round to one of them.

use std::cell::{Cell, RefCell};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use async_trait::async_trait;
use cluster_bench::Work;
use d_engine_harness::load::{Cost, Load, Round};
use d_engine_harness::processes::free_ports;
use serde_json::{Value, json};

use super::Place;
use super::workload::Workload;
use crate::Result;
use crate::subject::Measure;

/// A system, whose members run a program next to this one with the first argument `mode`.
pub struct Program {
    pub name: &'static str,
    /// When a write is acknowledged.
    pub acknowledged: &'static str,
    pub file: &'static str,
    pub mode: &'static str,
}

pub struct Members {
    name: &'static str,
    about: String,
    processes: Vec<RefCell<Process>>,
    workload: Workload,
    keys: u64,
    place: Place,
    /// The index of the process in which the callers run.
    caller: Cell<usize>,
}

impl Members {
    pub fn start(program: &Program, dir: &Path, workload: Workload, keys: u64, place: Place) -> Result<Self> {
        let path = std::env::current_exe()?.with_file_name(program.file);
        let ports: Vec<String> = free_ports(6)?.iter().map(u16::to_string).collect();
        let start = |id: u64| {
            let dir = dir.join(id.to_string());
            std::fs::create_dir_all(&dir)?;
            let mut command = Command::new(&path);
            command.arg(program.mode).arg(id.to_string()).arg(&dir).args(&ports);
            let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
            let mut child = spawned.map_err(|error| format!("could not start {}: {error}", path.display()))?;
            let responses = BufReader::new(child.stdout.take().ok_or("a child without standard output")?);
            Ok(RefCell::new(Process { child, responses }))
        };
        let processes = (1..=3).map(start).collect::<Result<_>>()?;
        let about = format!("three processes; acknowledged: {}", program.acknowledged);
        Ok(Self { name: program.name, about, processes, workload, keys, place, caller: Cell::new(0) })
    }

    fn ask_caller(&self, request: &Value) -> Result<Value> {
        self.processes[self.caller.get()].borrow_mut().ask(request)
    }

    /// One field of each member's state.
    fn states(&self, field: &str) -> Result<Vec<Option<u64>>> {
        let state =
            |process: &RefCell<Process>| Ok(process.borrow_mut().ask(&json!({ "do": "state" }))?[field].as_u64());
        self.processes.iter().map(state).collect()
    }

    fn cost(&self) -> Cost {
        let mut cost = Cost::default();
        self.processes.iter().for_each(|process| cost += Cost::of(process.borrow().child.id()));
        cost
    }
}

#[async_trait(?Send)]
impl Measure for Members {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &str {
        &self.about
    }

    fn works(&self) -> &'static [Work] {
        if self.workload == Workload::Mixed { &[Work::Get] } else { &[Work::Put, Work::Get] }
    }

    async fn fill(&self) -> Result<()> {
        self.ask_caller(&json!({ "do": "fill", "workload": self.workload, "keys": self.keys })).map(drop)
    }

    async fn probe(&mut self) -> Result<u64> {
        let named = self.states("leader")?;
        let agree = named.iter().all(|leader| leader.is_some() && *leader == named[0]);
        let leader = self.states("leads")?.iter().position(|leads| *leads == Some(1));
        let leader = leader.filter(|_| agree).ok_or("the members are not three voters that agree on a leader")?;
        self.caller.set(match self.place {
            Place::Leader => leader,
            Place::Follower => (leader + 1) % 3,
        });
        self.ask_caller(&json!({ "do": "probe", "workload": self.workload }))?;
        Ok(leader as u64 + 1)
    }

    async fn round(&self, work: Work, load: &Load) -> Result<Round> {
        let writes = work == Work::Put;
        let request = json!({
            "do": "round", "writes": writes, "workload": self.workload, "keys": self.keys, "clients": load.clients,
            "nanoseconds": u64::try_from(load.round.as_nanos())?,
        });
        let leaders = self.states("leads")?;
        let cost = self.cost();
        let mut round = Round::from_json(&self.ask_caller(&request)?)?;
        round.set_cost(self.cost().since(cost));
        if self.states("leads")? != leaders {
            return Err("the leader changed during a round".into());
        }
        Ok(round)
    }
}

struct Process {
    child: Child,
    responses: BufReader<ChildStdout>,
}

impl Process {
    /// Blocks. The process that measures enforces a deadline.
    fn ask(&mut self, request: &Value) -> Result<Value> {
        writeln!(self.child.stdin.as_mut().ok_or("a child without standard input")?, "{request}")?;
        let mut line = String::new();
        // Other lines are output of the system itself.
        while !line.starts_with('{') {
            line.clear();
            if self.responses.read_line(&mut line)? == 0 {
                return Err("a member has exited".into());
            }
        }
        let response: Value = serde_json::from_str(&line)?;
        match response["error"].as_str() {
            Some(why) => Err(why.into()),
            None => Ok(response),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that it has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
