//! The README's program, a job queue and the `d-engine` binary in one executable. Each runs on the main thread, whose stack is small on Windows.

use std::process::{ExitCode, Termination as _};

#[cfg(windows)]
fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("readme-1") => include!(concat!(env!("OUT_DIR"), "/readme_1.rs")).report(),
        Some("job-queue") => run_a_job().report(),
        _ => d_engine_cli::main(),
    }
}

/// Unlike the example's own program, this keeps its data, so that a second run reopens it.
#[cfg(windows)]
#[tokio::main]
async fn run_a_job() -> Result<(), Box<dyn std::error::Error>> {
    use std::time::Duration;

    use d_engine::app::Handle;
    use d_engine::{Node, NodeConfig};
    use job_queue::{Command, Queue};

    let node = Node::builder(NodeConfig::for_dir("./jobs")).app::<Queue>().start().await?;
    let queue = Handle::<Queue>::new(&node);
    queue.call(Command::Push { payload: "resize cat.png".into() }).await??;
    let job = queue.call(Command::Claim { ttl: Duration::from_secs(30) }).await??;
    queue.call(Command::Finish { id: job.id, attempt: job.attempt }).await??;
    Ok(node.shutdown().await?)
}

#[cfg(not(windows))]
fn main() -> ExitCode {
    Err::<(), _>("this program is for Windows; run `cargo verify windows`").report()
}
