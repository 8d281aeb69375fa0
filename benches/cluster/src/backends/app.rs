//! The typed application of `examples/job-queue`, on three nodes in this process.

use std::path::Path;

use d_engine::Node;
use d_engine::app::Handle;
use d_engine::config::Engine;
use d_engine_harness::load::Cost;
use job_queue::{Command, Queue};
use three_nodes::{Result, free_peers, member};

use super::CLIENTS;
use super::results::Column;
use crate::processes::STEP_TIMEOUT;
use crate::repeat::{Until, repeat};

pub(super) async fn measure(engine: Engine, jobs: u64, dir: &Path, column: &mut Column<'_>) -> Result<()> {
    let (peers, mut nodes) = (free_peers()?, Vec::new());
    for (id, _) in &peers {
        let mut config = member(*id, &peers, dir)?.engine(engine).allow_unsafe_voters(engine == Engine::Mem);
        config.limits.request_timeout_ms = 60_000;
        nodes.push(Node::builder(config).app::<Queue>().start().await?);
    }
    let result = run(&nodes, jobs, column).await;
    for node in &nodes {
        node.shutdown().await?;
    }
    result
}

async fn run(nodes: &[Node], jobs: u64, column: &mut Column<'_>) -> Result<()> {
    for node in nodes {
        node.wait_ready(STEP_TIMEOUT).await?;
    }
    let queue = Handle::<Queue>::new(nodes.iter().find(|node| node.is_leader()).ok_or("there is no leader")?);
    // The first job waits for the application to start.
    job(queue.clone(), 0).await?;
    let (worker, before) = (queue.clone(), Cost::of_this_process());
    let completed = repeat(CLIENTS, Until::Count(jobs), move |number| job(worker.clone(), number + 1)).await?;
    let cpu = Cost::of_this_process().since(before).processor;
    if !queue.query(1).await?.is_empty() {
        return Err("a job is still waiting".into());
    }
    column.add("typed job queue, jobs/s", completed.per_second());
    column.add("typed job queue, µs of CPU per job", completed.micros_each(cpu));
    Ok(())
}

/// Pushes a job, and then claims and finishes the oldest one.
async fn job(queue: Handle<Queue>, number: u64) -> std::result::Result<(), String> {
    let call = async |command| queue.call(command).await.map_err(|error| error.to_string())?;
    call(Command::Push { payload: format!("job {number:012}") }).await?;
    let claimed = call(Command::Claim { ttl: STEP_TIMEOUT }).await?;
    call(Command::Finish { id: claimed.id, attempt: claimed.attempt }).await.map(drop)
}
