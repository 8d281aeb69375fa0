//! One member of a replicated SQLite database. It serves requests, one JSON line each, until its standard input closes.
//!
//! The program for hiqlite includes this file too, so both systems get the same load.

use std::error::Error;
use std::io::BufRead as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use d_engine_harness::load::Load;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::workload::{Call, Workload};

/// The members listen only on loopback.
pub const SECRET: &str = "6f1c9a3e52d847b0a9e4c7128d35f60b47e2a81c93d05f6ab7c41e8920d3f5a6";
/// Writes in flight while the table is filled.
const FILL_IN_FLIGHT: u64 = 100;

type Result<T> = std::result::Result<T, Box<dyn Error>>;
/// The outcome of a call.
pub type Called = std::result::Result<(), String>;

/// A running member with the tables of the workloads.
pub trait Member: Send + Sync + 'static {
    /// Creates the tables, unless the system has done that.
    fn prepare(&self) -> impl Future<Output = Called>;

    fn call(&self, call: Call) -> impl Future<Output = Called> + Send;

    fn state(&self) -> impl Future<Output = State>;
}

/// What a member knows about its cluster.
#[derive(Debug, Default)]
pub struct State {
    pub is_leader: bool,
    /// The leader, if there is one and all three members vote.
    pub leader: Option<u64>,
}

/// The arguments of a member's process after its mode: `ID DIR PORT...`, with two ports for each member.
pub struct Seat {
    pub id: u64,
    pub dir: PathBuf,
    ports: Vec<String>,
}

impl Seat {
    pub fn parse(arguments: &[String]) -> Result<Self> {
        match arguments {
            [id, dir, ports @ ..] if ports.len() == 6 => {
                Ok(Self { id: id.parse()?, dir: dir.into(), ports: ports.to_vec() })
            }
            _ => Err("expected an ID, a directory and six ports".into()),
        }
    }

    /// The first (0) or second (1) address of member `id`.
    pub fn address(&self, id: u64, which: usize) -> String {
        format!("127.0.0.1:{}", self.ports[2 * (id as usize - 1) + which])
    }
}

/// Starts the member on tokio's default runtime, and serves requests.
pub fn serve<M: Member>(start: impl Future<Output = Result<M>>) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let member = Arc::new(runtime.block_on(start)?);
    for line in std::io::stdin().lock().lines() {
        let response = runtime.block_on(respond(&member, &serde_json::from_str(&line?)?));
        println!("{}", response.unwrap_or_else(|why| json!({ "error": why.to_string() })));
    }
    std::process::exit(0)
}

async fn respond<M: Member>(member: &Arc<M>, request: &Value) -> Result<Value> {
    let number = |name: &str| request[name].as_u64().ok_or_else(|| format!("{request} lacks {name}"));
    let workload = || serde_json::from_value::<Workload>(request["workload"].clone());
    match request["do"].as_str() {
        Some("state") => {
            let State { is_leader, leader } = member.state().await;
            Ok(json!({ "leads": u64::from(is_leader), "leader": leader }))
        }
        Some("probe") => {
            member.prepare().await?;
            for writes in [true, false] {
                member.call(Call { workload: workload()?, writes, key: 0, random: 0 }).await?;
            }
            Ok(json!({}))
        }
        Some("fill") => fill(member, workload()?, number("keys")?).await.map(|()| json!({})),
        Some("round") => {
            let workload = workload()?;
            let keys = workload.keys(number("keys")?);
            let writes = request["writes"] == true;
            let round = Duration::from_nanos(number("nanoseconds")?);
            let load = Load { clients: usize::try_from(number("clients")?)?, rate: None, round, rounds: 1 };
            let member = Arc::clone(member);
            let call = move |random: u64| {
                let member = Arc::clone(&member);
                async move { member.call(Call { workload, writes, key: random % keys, random }).await }
            };
            Ok(load.round(call).await?.json())
        }
        _ => Err(format!("unknown request {request}").into()),
    }
}

async fn fill<M: Member>(member: &Arc<M>, workload: Workload, keys: u64) -> Result<()> {
    let mut writers = JoinSet::new();
    for first in 0..FILL_IN_FLIGHT {
        let member = Arc::clone(member);
        writers.spawn(async move {
            for key in (first..workload.keys(keys)).step_by(FILL_IN_FLIGHT as usize) {
                member.call(Call { workload, writes: true, key, random: fastrand::u64(..) }).await?;
            }
            Ok(())
        });
    }
    Ok(writers.join_all().await.into_iter().collect::<Called>()?)
}

/// The outcome of a read.
pub fn found(is_found: bool) -> Called {
    if is_found { Ok(()) } else { Err("a row is missing".to_owned()) }
}
