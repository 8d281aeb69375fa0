//! Runs the queue on a node, and uses it through a remote client.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

use std::time::Duration;

use d_engine::{Client, Node, NodeConfig, app::Handle};
use job_queue::{Command, Queue};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let node = Node::builder(NodeConfig::for_dir(dir.path()).listen("127.0.0.1:0")).app::<Queue>().start().await?;
    let client = Client::new(node.listen_address())?;
    let queue = Handle::<Queue>::new(&client); // or `&node`, to call it in process

    // A call is retried until it is acknowledged, and takes effect once.
    queue.call(Command::Push { payload: "resize cat.png".into() }).await??;
    let abandoned = queue.call(Command::Claim { ttl: Duration::from_millis(200) }).await??;

    let mut events = queue.subscribe(1).await?;
    loop {
        let (number, (what, job)) = events.next().await?;
        println!("event {number}: {what} {job:?}");
        if what == "released" {
            let job = queue.call(Command::Claim { ttl: Duration::from_secs(60) }).await??;
            let late = queue.call(Command::Finish { id: abandoned.id, attempt: abandoned.attempt }).await?;
            assert!(late.is_err(), "the first worker has lost its claim");
            queue.call(Command::Finish { id: job.id, attempt: job.attempt }).await??;
        } else if what == "finished" {
            assert!(queue.query(10).await?.is_empty());
            return Ok(node.shutdown().await?);
        }
    }
}
