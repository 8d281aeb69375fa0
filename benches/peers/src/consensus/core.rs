//! `d-engine-raft` without a node, doing the same work as openraft: one task per replica, channels for messages, a log in a
//! `VecDeque`, commands of one number, and a state machine that counts.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use cluster_bench::Work;
use d_engine_core::{Entry, EntryKind, LogId};
use d_engine_raft::{Answer, Boot, Command, Config, Driver, Event, Input, NodeId, Restored, Role, Write};
use tokio::sync::{mpsc, oneshot};

use super::SNAPSHOT_ENTRIES;
use crate::Result;
use crate::subject::{Called, Calls, Connect, Measure, Subject};

/// The maximum number of requests that a replica handles before it executes the resulting commands.
const BATCH_MAX: usize = 1024;

type Response = oneshot::Sender<std::result::Result<u64, String>>;

enum Request {
    Input(Input),
    Write(u64, Response),
    Leader(oneshot::Sender<Option<NodeId>>),
}

/// The number of callers and the windows of the core bound this queue.
#[derive(Clone)]
struct Inbox(mpsc::UnboundedSender<Request>);

pub fn start() -> Result<Vec<Box<dyn Measure>>> {
    let (inboxes, receivers): (Vec<_>, Vec<_>) =
        (1..=3).map(|_| mpsc::unbounded_channel()).map(|(sender, receiver)| (Inbox(sender), receiver)).unzip();
    for (id, requests) in (1..).zip(receivers) {
        let founders = (1..=3).map(|node| (node, format!("in-process:{node}"))).collect();
        let config = Config { founders, ..Config::new(id, format!("in-process:{id}")) };
        let boot = Boot { seed: id, incarnation: id.into(), cluster: 1 };
        let replica = Replica {
            id,
            driver: Driver::new(config, Restored::default(), boot, Duration::ZERO)?,
            peers: inboxes.clone(),
            log: VecDeque::new(),
            proposed: VecDeque::new(),
            accepted: VecDeque::new(),
            proposals: 0,
            commands: 0,
            snapshot: 0,
        };
        tokio::spawn(replica.run(requests));
    }
    let subject = Subject {
        name: "d-engine core",
        about: "d-engine-raft of this tree, log in memory; acknowledged: in the memory of a majority".to_owned(),
        works: &[Work::Put],
        keys: 0,
        system: Cores(inboxes),
    };
    Ok(vec![subject.boxed()])
}

struct Replica {
    id: NodeId,
    driver: Driver,
    peers: Vec<Inbox>,
    /// Contiguous.
    log: VecDeque<Entry>,
    /// Writes that the core has not yet accepted or rejected, by request id.
    proposed: VecDeque<(u64, Response)>,
    /// Writes in the log, in order.
    accepted: VecDeque<(LogId, Response)>,
    proposals: u64,
    /// The state machine.
    commands: u64,
    /// The index of the last snapshot.
    snapshot: u64,
}

impl Replica {
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        let (origin, mut batch) = (Instant::now(), Vec::new());
        let mut timer = tokio::time::interval(Duration::from_millis(10));
        loop {
            tokio::select! {
                _ = requests.recv_many(&mut batch, BATCH_MAX) => {}
                _ = timer.tick() => {}
            }
            let now = origin.elapsed();
            batch.drain(..).for_each(|request| self.handle(now, request));
            if self.driver.poll_timeout().is_some_and(|due| due <= now) {
                self.driver.handle(now, Input::Timeout);
            }
            while let Some(command) = self.driver.poll() {
                self.execute(now, command);
            }
        }
    }

    fn handle(&mut self, now: Duration, request: Request) {
        match request {
            Request::Input(input) => self.driver.handle(now, input),
            Request::Write(number, response) => {
                self.proposals += 1;
                self.proposed.push_back((self.proposals, response));
                let command = Bytes::copy_from_slice(&number.to_le_bytes());
                self.driver.handle(now, Input::Propose { id: self.proposals, command });
            }
            Request::Leader(response) => {
                let _ = response.send((self.driver.leadership().1 == Role::Leader).then_some(self.id));
            }
        }
    }

    fn execute(&mut self, now: Duration, command: Command) {
        match command {
            Command::Write(write) => {
                let seq = write.seq;
                self.write(write);
                self.driver.handle(now, Input::Persisted { seq });
            }
            Command::Send { to, message } => {
                let _ = self.peers[to as usize - 1].0.send(Request::Input(Input::Message { from: self.id, message }));
            }
            Command::ReadLog { ticket, first, last, .. } => {
                self.driver.handle(now, Event::LogRead { ticket, entries: Ok(self.read(first, last)) });
            }
            Command::Apply { first, last, entries } => {
                let entries = if entries.is_empty() { self.read(first, last) } else { entries };
                self.apply(now, &entries);
            }
            Command::Answer(Answer::Accepted { id, at }) => {
                let response = self.take_proposed(id);
                self.accepted.extend(response.map(|response| (at, response)));
            }
            Command::Answer(Answer::Rejected { id, why }) => {
                let _ = self.take_proposed(id).map(|response| response.send(Err(why.to_string())));
            }
            // Continuing with two replicas would overstate the throughput.
            other => {
                eprintln!("replica {} cannot execute {other:?}", self.id);
                std::process::exit(1);
            }
        }
    }

    fn take_proposed(&mut self, id: u64) -> Option<Response> {
        let position = self.proposed.iter().position(|(proposed, _)| *proposed == id)?;
        self.proposed.remove(position).map(|(_, response)| response)
    }

    fn write(&mut self, write: Write) {
        if let Some(purged) = write.purge {
            self.log.drain(..self.position(purged.index + 1));
        }
        if let Some(index) = write.replace_from {
            self.log.truncate(self.position(index));
        }
        self.log.extend(write.entries);
    }

    fn read(&self, first: u64, last: u64) -> Vec<Entry> {
        self.log.range(self.position(first)..self.position(last + 1)).cloned().collect()
    }

    fn position(&self, index: u64) -> usize {
        let first = self.log.front().map_or(0, |entry| entry.index);
        (index.saturating_sub(first) as usize).min(self.log.len())
    }

    fn apply(&mut self, now: Duration, entries: &[Entry]) {
        for entry in entries {
            self.commands += u64::from(entry.kind == EntryKind::Command);
            while let Some((at, response)) = self.accepted.pop_front_if(|(at, _)| at.index <= entry.index) {
                let _ = response.send(if at == entry.id() { Ok(self.commands) } else { Err("overwritten".into()) });
            }
        }
        let Some(last) = entries.last() else { return };
        self.driver.handle(now, Input::Applied { index: last.index });
        if last.index >= self.snapshot + SNAPSHOT_ENTRIES {
            self.snapshot = last.index;
            // As in openraft, the last 1,000 entries stay in the log for followers.
            self.driver.handle(now, Input::Retain { from: Some(last.index - 1000) });
            self.driver.handle(now, Input::SnapshotMade { last_included: last.id() });
        }
    }
}

struct Cores(Vec<Inbox>);

#[async_trait(?Send)]
impl Connect for Cores {
    type Calls = Inbox;

    async fn leader(&self) -> Result<u64> {
        let mut leader = None;
        for inbox in &self.0 {
            let (sender, response) = oneshot::channel();
            let _ = inbox.0.send(Request::Leader(sender));
            leader = leader.or(response.await?);
        }
        Ok(leader.ok_or("there is no leader")?)
    }

    async fn connect(&self, leader: u64) -> Result<Inbox> {
        Ok(self.0[usize::try_from(leader - 1)?].clone())
    }
}

impl Calls for Inbox {
    async fn call(&self, _: Work, random: u64, _: usize) -> Called {
        let (sender, response) = oneshot::channel();
        let _ = self.0.send(Request::Write(random, sender));
        response.await.map_err(|_| "the replica has stopped".to_owned())?.map(drop)
    }
}
