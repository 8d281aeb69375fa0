//! A typed application with a table, a timer and events.

use std::time::Duration;

use d_engine::app::{App, Context, Handle, Table, View};
use d_engine::{Node, NodeConfig};

#[derive(serde::Serialize, serde::Deserialize)]
enum Command {
    Push(String),
    Claim,
    Finish(String),
}

const WAITING: Table<String, ()> = Table::new("waiting");

struct Queue;

impl App for Queue {
    const NAME: &str = "jobs";
    type Command = Command;
    type Output = String;
    type Error = String;
    type Query = ();
    type Answer = bool;
    type Event = String;

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<String, String> {
        match command {
            Command::Push(job) => {
                cx.put(WAITING, &job, &());
                cx.emit(job.clone()); // wakes subscribers
                Ok(job)
            }
            Command::Claim => {
                let (job, ()) = cx.range(WAITING, .., 1).pop().ok_or("no job is waiting")?;
                cx.remove(WAITING, &job);
                cx.schedule(&job, cx.now() + Duration::from_secs(30), Command::Push(job.clone()));
                Ok(job)
            }
            Command::Finish(job) => cx.cancel(&job).then_some(job).ok_or("the job is not claimed".into()),
        }
    }

    fn query(view: &View<'_>, (): ()) -> bool {
        !view.range(WAITING, .., 1).is_empty() // is any job waiting?
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder(NodeConfig::for_dir("./jobs")).app::<Queue>().start().await?;
    let queue = Handle::<Queue>::new(&node); // or a remote `Client`
    queue.call(Command::Push("resize cat.png".into())).await??;
    let job = queue.call(Command::Claim).await??;
    queue.call(Command::Finish(job)).await??;
    Ok(node.shutdown().await?)
}
