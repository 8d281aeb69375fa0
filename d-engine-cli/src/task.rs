//! The program's own tasks, which run next to `serve` and outlive each of its nodes.

use std::error::Error;
use std::pin::Pin;
use std::time::Duration;

use d_engine::Node;
use d_engine::storage::foreign_text::excerpt;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

/// How long the tasks may take to stop. The node's own shutdown must still fit into a service manager's timeout.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Outcome = Result<(), Box<dyn Error + Send + Sync>>;
pub(crate) type Task = Box<dyn FnOnce(Serving) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send>;

/// Gives a [task](crate::Cli::task) the node of `serve`, and tells it when to stop. Clone it freely.
#[derive(Debug, Clone)]
pub struct Serving(watch::Receiver<Node>);

impl Serving {
    /// Returns the current node. Call this for each request, because a repair or a reopened store replaces the node.
    ///
    /// Until the new node has started, this returns the old one, whose requests fail.
    pub fn node(&self) -> Node {
        self.0.borrow().clone()
    }

    /// Completes once `serve` is about to exit. The node keeps serving until the tasks have returned, for up to 10 seconds.
    ///
    /// # Cancel safety
    /// The future is cancel safe.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let mut nodes = self.0.clone();
        async move { while nodes.changed().await.is_ok() {} }
    }
}

/// Owns the tasks of one `serve`.
pub(crate) struct Tasks {
    waiting: Vec<Task>,
    running: JoinSet<Outcome>,
    /// Dropping this tells the tasks to stop.
    nodes: Option<watch::Sender<Node>>,
    /// The cause of the first failure.
    failure: Option<String>,
}

impl Tasks {
    pub(crate) fn new(waiting: Vec<Task>) -> Self {
        Self { waiting, running: JoinSet::new(), nodes: None, failure: None }
    }

    /// Hands a node that has just started to the tasks. The first node starts them.
    pub(crate) fn run_on(&mut self, node: &Node) {
        if let Some(nodes) = &self.nodes {
            nodes.send_replace(node.clone());
        }
        for task in self.waiting.drain(..) {
            let serving = Serving(self.nodes.get_or_insert_with(|| watch::Sender::new(node.clone())).subscribe());
            // Called inside the task, so that its panic is reported like any other.
            self.running.spawn(async move { task(serving).await });
        }
    }

    /// Completes when a task has failed. Cancel safe.
    pub(crate) async fn failed(&mut self) {
        while self.failure.is_none() {
            match self.running.join_next().await {
                Some(ended) => self.note(ended),
                None => std::future::pending().await,
            }
        }
    }

    /// Tells the tasks to stop, and waits for them. Returns false if some had to be cancelled.
    pub(crate) async fn stop(&mut self) -> bool {
        self.nodes = None;
        let join_all = async {
            while let Some(ended) = self.running.join_next().await {
                self.note(ended);
            }
        };
        let has_stopped = tokio::time::timeout(STOP_TIMEOUT, join_all).await.is_ok();
        // Cancels the rest without waiting, because a task that blocks its thread would never end.
        self.running = JoinSet::new();
        has_stopped
    }

    /// Returns the first failure of a task.
    pub(crate) fn result(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn note(&mut self, ended: Result<Outcome, JoinError>) {
        let why = match ended {
            Ok(Ok(())) => return,
            Ok(Err(error)) => format!("the program's task has failed: {}", excerpt(error)),
            // The panic hook has logged the message.
            Err(_) => "the program's task has panicked; see the log".to_owned(),
        };
        self.failure.get_or_insert(why);
    }
}
