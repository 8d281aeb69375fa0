//! Typed applications on three nodes in this process: throughput, latency and CPU time compared with key-value writes, and the
//! lateness of timers.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use cluster_bench::Engine;
use cluster_bench::servers::SlowLink;
use d_engine::app::{App, Context, Handle, Table, View};
use d_engine::{Client, ClientError, KeyValue, Node, Txn, config};
use d_engine_harness::load::{Load, Round, Spread};
use serde::{Deserialize, Serialize};
use three_nodes::{Result, free_peers, member};
use tokio::task::JoinSet;

use crate::report::{self, Row, at_least, at_most, stated};

const ACCOUNTS: u64 = 10_000;
const BALANCES: Table<u64, u64> = Table::new("accounts");
/// Timers that one command sets.
const TIMERS_PER_COMMAND: u64 = 500;

#[derive(Args)]
pub(crate) struct Typed {
    /// Callers, each with one call in flight
    #[arg(long, default_value_t = 1000)]
    clients: usize,
    /// Seconds of each round
    #[arg(long, default_value_t = 2.0, value_parser = crate::seconds)]
    seconds: f64,
    /// Rounds of each measurement, after a warm-up round
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Timers that are waiting when the first one is due
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    timers: u64,
    /// Timers that are due in each second
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    timers_per_second: u64,
    /// Where the nodes keep log and data
    #[arg(long, value_enum, default_value_t = Engine::File)]
    engine: Engine,
    /// Keeps the nodes' data below this directory; its disk is measured
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Open { account: u64 },
    Transfer { from: u64, to: u64, amount: u64 },
    SetTimers { deadlines: Vec<(u64, SystemTime)> },
    Ring { deadline: SystemTime },
    Compute { account: u64, iterations: u64 },
}

struct Bank;

impl App for Bank {
    const NAME: &str = "bank";
    type Command = Command;
    type Output = ();
    type Error = String;
    type Query = ();
    type Answer = ();
    /// The deadline of a timer, and the time that its command saw.
    type Event = (SystemTime, SystemTime);

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> std::result::Result<(), String> {
        match command {
            Command::Open { account } => cx.put(BALANCES, &account, &(1 << 40)),
            Command::Transfer { from, to, amount } => {
                let rest = cx.get(BALANCES, &from).and_then(|balance| balance.checked_sub(amount)).ok_or("no funds")?;
                cx.put(BALANCES, &from, &rest);
                let sum = cx.get(BALANCES, &to).ok_or("no account")? + amount;
                cx.put(BALANCES, &to, &sum);
            }
            Command::SetTimers { deadlines } => {
                for (number, deadline) in deadlines {
                    cx.schedule(&number.to_string(), deadline, Command::Ring { deadline });
                }
            }
            Command::Compute { account, iterations } => {
                cx.put(BALANCES, &account, &(1 << 40 | compute(iterations) >> 32))
            }
            Command::Ring { deadline } => cx.emit((deadline, cx.now())),
        }
        Ok(())
    }

    fn query(_: &View<'_>, (): ()) {}
}

impl Typed {
    pub(crate) async fn measure(&self) -> Result<()> {
        let dir = self.dir.as_ref().map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
        let (nodes, _) = self.start(&dir.path().join("near"), None).await?;
        let leader = nodes.iter().find(|node| node.is_leader()).ok_or("none of the nodes leads")?;
        let mut opening = JoinSet::new();
        for account in 0..ACCOUNTS {
            if opening.len() >= 500 {
                opening.join_next().await.transpose()?.transpose()?;
            }
            let store = KeyValue::clone(leader);
            opening.spawn(async move {
                store.put(key(account), value(account)).await?;
                Handle::<Bank>::new(&store).call(Command::Open { account }).await.map(drop)
            });
        }
        opening.join_all().await.into_iter().collect::<std::result::Result<(), ClientError>>()?;

        // Typed commands always use a session, so the transactions do too.
        let (session, client) = (leader.session().await?, Client::new(leader.listen_address())?);
        report::print("in process", self.transfers("in process", leader, &session).await);
        report::print("through a client", self.transfers("through a client", &client, &client).await);
        report::print("costs", self.costs(Handle::new(leader)).await);
        report::print("timers", self.timers(Handle::new(leader)).await);
        for node in &nodes {
            node.shutdown().await?;
        }
        report::print("distant", self.distant(&dir.path().join("far")).await);
        Ok(())
    }

    async fn start(&self, dir: &Path, round_trip: Option<Duration>) -> Result<(Vec<Node>, Vec<SlowLink>)> {
        let (listening, mut links) = (free_peers()?, Vec::new());
        let mut peers = listening.clone();
        for ((_, address), round_trip) in peers.iter_mut().zip(round_trip.into_iter().cycle()) {
            let link = SlowLink::to(address.clone(), round_trip)?;
            *address = link.address.to_string();
            links.push(link);
        }
        let engine = if self.engine == Engine::Mem { config::Engine::Mem } else { config::Engine::File };
        let mut nodes = Vec::new();
        for (id, address) in &peers {
            let config = member(*id, &listening, dir)?.peers(peers.clone()).advertise(address);
            let config = config.engine(engine).allow_unsafe_voters(true);
            nodes.push(Node::builder(config).app::<Bank>().start().await?);
        }
        for node in &nodes {
            node.wait_ready(Duration::from_secs(60)).await?;
        }
        Ok((nodes, links))
    }

    /// Alternates between the two kinds of transfer, each of which reads two accounts and writes both.
    async fn transfers(&self, api: &str, typed: &KeyValue, plain: &KeyValue) -> Result<Vec<Row>> {
        let accounts = |random: u64| (random % ACCOUNTS, (random % ACCOUNTS + 1 + (random >> 56)) % ACCOUNTS);
        let (bank, store) = (Handle::<Bank>::new(typed), plain.clone());
        let command = move |random| {
            let (from, to) = accounts(random);
            call(bank.clone(), Command::Transfer { from, to, amount: 1 })
        };
        let transaction = move |random| {
            let (store, (from, to)) = (store.clone(), accounts(random));
            let checks = Txn::new().if_exists(key(from)).if_exists(key(to));
            async move { store.txn(checks.then_put(key(from), value(to)).then_put(key(to), value(from))).await.map(drop) }
        };
        let load = self.load(self.clients);
        let mut rounds = Vec::new();
        for _ in 0..=self.rounds {
            rounds.push((rate(&load.round(command.clone()).await?)?, rate(&load.round(transaction.clone()).await?)?));
        }
        let median = |of: fn(&(f64, f64)) -> f64| Spread::of(rounds[1..].iter().map(of)).unwrap_or_default().median;
        Ok(vec![
            stated(&format!("typed transfers/s, {api}"), median(|round| round.0)),
            stated(&format!("transactions/s, {api}"), median(|round| round.1)),
            at_least(&format!("typed transfers / transactions, {api}"), median(|round| round.0 / round.1), 0.8),
        ])
    }

    /// Measures a single caller's latency, and the CPU time of the whole cluster for a command that computes for 100 µs.
    async fn costs(&self, bank: Handle<Bank>) -> Result<Vec<Row>> {
        const SAMPLE: u64 = 100_000;
        let sample = |_| {
            let started = Instant::now();
            std::hint::black_box(compute(SAMPLE));
            started.elapsed().as_nanos() as u64
        };
        let iterations = SAMPLE * 100_000 / (0..100).map(sample).min().unwrap_or(1);
        let computing = |iterations| {
            let bank = bank.clone();
            move |random| call(bank.clone(), Command::Compute { account: random % ACCOUNTS, iterations })
        };
        let (single, busy) = (self.load(1).run(computing(0)).await?, self.load(128).run(computing(iterations)).await?);
        Ok(vec![
            stated("one caller: p50 in µs", single.latencies_ns().0 as f64 / 1e3),
            stated(
                "128 callers, 100 µs of computation: CPU time of all nodes in µs per command",
                busy.cpu_us_per_call(),
            ),
        ])
    }

    /// If commands waited for each other's commits, their latency would be a multiple of a put's.
    async fn distant(&self, dir: &Path) -> Result<Vec<Row>> {
        let (nodes, _links) = self.start(dir, Some(Duration::from_millis(20))).await?;
        let leader = nodes.iter().find(|node| node.is_leader()).ok_or("none of the nodes leads")?;
        let (bank, store) = (Handle::<Bank>::new(leader), KeyValue::clone(leader));
        let commands = self.load(128).run(move |_| call(bank.clone(), Command::Open { account: 0 })).await?;
        let put = move |random| {
            let store = store.clone();
            async move { store.put(key(0), value(random)).await.map(drop) }
        };
        let puts = self.load(128).run(put).await?;
        for node in &nodes {
            node.shutdown().await?;
        }
        let ratio = commands.latencies_ns().0 as f64 / puts.latencies_ns().0 as f64;
        Ok(vec![at_most("20 ms round trip, 128 callers: p50 of a command / p50 of a put", ratio, 1.3)])
    }

    fn load(&self, clients: usize) -> Load {
        Load { clients, rate: None, round: Duration::from_secs_f64(self.seconds), rounds: self.rounds as usize }
    }

    /// Sets all timers, and measures the time from each deadline until a subscriber receives the timer's event.
    async fn timers(&self, bank: Handle<Bank>) -> Result<Vec<Row>> {
        let mut events = bank.subscribe(0).await?;
        let first = SystemTime::now() + Duration::from_secs(2) + Duration::from_micros(50 * self.timers);
        let deadline = |number: u64| first + Duration::from_micros(number * 1_000_000 / self.timers_per_second);
        for start in (0..self.timers).step_by(TIMERS_PER_COMMAND as usize) {
            let numbers = start..self.timers.min(start + TIMERS_PER_COMMAND);
            let deadlines = numbers.map(|number| (number, deadline(number))).collect();
            bank.call(Command::SetTimers { deadlines }).await??;
        }
        if SystemTime::now() > first {
            return Err(
                "the first timer was due before the last was set; use a release build on an idle machine".into()
            );
        }
        let (mut late_ms, mut early) = (Vec::new(), 0);
        for _ in 0..self.timers {
            let patience = first.duration_since(SystemTime::now()).unwrap_or_default() + Duration::from_secs(30);
            let (_, (deadline, seen)) = tokio::time::timeout(patience, events.next()).await??;
            let late = SystemTime::now().duration_since(deadline);
            early += u32::from(late.is_err() || seen < deadline);
            late_ms.push(late.unwrap_or_default().as_secs_f64() * 1e3);
        }
        let late_ms = Spread::of(late_ms).unwrap_or_default();
        let of = format!("{} timers, {} due per second", self.timers, self.timers_per_second);
        Ok(vec![
            at_most(&format!("{of}: fired early"), f64::from(early), 0.0),
            stated(&format!("{of}: median ms from the deadline to the subscriber"), late_ms.median),
            at_most(&format!("{of}: maximum ms from the deadline to the subscriber"), late_ms.highest, 200.0),
        ])
    }
}

async fn call(bank: Handle<Bank>, command: Command) -> std::result::Result<(), String> {
    bank.call(command).await.map_err(|error| error.to_string())?
}

/// Each iteration depends on the previous one, so none can be optimised away.
#[inline(never)]
fn compute(iterations: u64) -> u64 {
    (0..std::hint::black_box(iterations))
        .fold(1, |state, step| (state ^ state >> 31 ^ step).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn rate(round: &Round) -> Result<f64> {
    round.first_error().map_or(Ok(round.per_second()), |error| Err(error.into()))
}

/// As long as the key of a row of `BALANCES`.
fn key(account: u64) -> Vec<u8> {
    [b"txn/bank/accounts/", &account.to_be_bytes()[..]].concat()
}

fn value(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}
