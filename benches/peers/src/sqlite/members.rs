//! Controls the three members of a replicated SQLite database, and passes each round to one of them.

use std::cell::{Cell, RefCell};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_bench::Work;
use d_engine_harness::load::{Cost, Load, Round};
use d_engine_harness::processes::free_ports;
use serde_json::{Value, json};

use super::Place;
use crate::Result;
use crate::subject::Measure;

/// A round of writes that lasts this long must include a purge of the log. Shorter ones may flatter a system.
const ROUND_WITH_PURGE: Duration = Duration::from_secs(20);

/// A program next to this one, and its first argument.
pub struct Program {
    pub file: &'static str,
    pub mode: &'static str,
}

pub struct Members {
    processes: Vec<RefCell<Process>>,
    keys: u64,
    place: Place,
    /// The index of the process in which the callers run.
    caller: Cell<usize>,
}

impl Members {
    pub fn start(program: &Program, dir: &Path, keys: u64, place: Place) -> Result<Rc<Self>> {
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
        Ok(Rc::new(Self { processes, keys, place, caller: Cell::new(0) }))
    }

    /// With `waits`, each write is followed by a wait until the caller's member has applied it.
    pub fn subject(self: &Rc<Self>, name: &'static str, about: &str, waits: bool) -> Box<dyn Measure> {
        Box::new(Callers { members: Rc::clone(self), name, about: about.to_owned(), waits })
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

struct Callers {
    members: Rc<Members>,
    name: &'static str,
    about: String,
    waits: bool,
}

#[async_trait(?Send)]
impl Measure for Callers {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &str {
        &self.about
    }

    fn works(&self) -> &'static [Work] {
        if self.waits { &[Work::Put] } else { &[Work::Put, Work::Get] }
    }

    async fn fill(&self) -> Result<()> {
        self.members.ask_caller(&json!({ "do": "fill", "keys": self.members.keys })).map(drop)
    }

    async fn probe(&mut self) -> Result<u64> {
        let members = &self.members;
        let leaders = members.states("leader")?;
        let agreed = leaders[0].filter(|_| leaders.iter().all(|leader| *leader == leaders[0]));
        let leader = agreed.ok_or("the members do not agree on a leader")?;
        let caller = match members.place {
            Place::Leader => leader - 1,
            Place::Follower => leader % 3,
        };
        members.caller.set(usize::try_from(caller)?);
        members.ask_caller(&json!({ "do": "probe" }))?;
        Ok(leader)
    }

    async fn round(&self, work: Work, load: &Load) -> Result<Round> {
        let members = &self.members;
        let writes = work == Work::Put;
        let request = json!({
            "do": "round", "writes": writes, "waits": self.waits, "keys": members.keys, "clients": load.clients,
            "nanoseconds": u64::try_from(load.round.as_nanos())?,
        });
        let leaders = members.states("leader")?;
        let purged = members.states("purged")?;
        let cost = members.cost();
        let mut round = Round::from_json(&members.ask_caller(&request)?)?;
        round.set_cost(members.cost().since(cost));
        if members.states("leader")? != leaders {
            return Err("the leader changed during a round".into());
        }
        let have_all_purged = members.states("purged")?.iter().zip(&purged).all(|(now, before)| now > before);
        if writes && load.round >= ROUND_WITH_PURGE && !have_all_purged {
            return Err("a member did not purge its log during a round".into());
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
