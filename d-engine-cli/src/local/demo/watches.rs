//! The demo's watches: one on each node, so that one loses its node when the leader is killed.
//!
//! The cluster has no other users, so every revision is one change: a watch that receives every change once and in order
//! receives revisions without a gap.

use std::time::Duration;

use d_engine_net::{Client, ClientError, Watch, Watched, Watcher};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::local::cluster::DEADLINE;

/// Wrong events that are printed.
const EXAMPLES: usize = 3;
/// Before a refused read is repeated.
const PAUSE: Duration = Duration::from_millis(20);

/// Watches that run.
pub(super) struct Watches {
    tasks: JoinSet<Result<Received, String>>,
    /// The revision to end with, once it is known.
    last: watch::Sender<Option<u64>>,
}

/// What one watch has received, or all of them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Received {
    /// Number of changes; of all watches the smallest.
    pub(super) received: u64,
    /// Changes that came twice, out of order, or never.
    pub(super) wrong: u64,
    pub(super) examples: Vec<String>,
}

impl Watches {
    /// Begins `count` watches, each on another node: a client uses its nodes in turn.
    pub(super) async fn begin(client: &Client, count: u64) -> Result<Self, String> {
        let (last, known) = watch::channel(None);
        let mut tasks = JoinSet::new();
        for _ in 0..count {
            let watcher = client.watch(Watch::all()).await.map_err(|error| format!("cannot start a watch: {error}"))?;
            tasks.spawn(follow(watcher, known.clone()));
        }
        Ok(Self { tasks, last })
    }

    /// Waits until each has received every change up to now.
    pub(super) async fn end(mut self, client: &Client) -> Result<Received, String> {
        self.last.send_replace(Some(revision(client).await?));
        let mut all = Received { received: u64::MAX, ..Received::default() };
        while let Some(ended) = self.tasks.join_next().await {
            let one = ended.map_err(|error| format!("a watch task failed: {error}"))??;
            all.received = all.received.min(one.received);
            all.wrong += one.wrong;
            all.examples.extend(one.examples);
        }
        all.examples.truncate(EXAMPLES);
        Ok(all)
    }
}

/// Receives changes up to the last revision.
async fn follow(mut watcher: Watcher, mut known: watch::Receiver<Option<u64>>) -> Result<Received, String> {
    let mut received = Received::default();
    let mut revision = watcher.revision();
    let mut last = None;
    loop {
        if last.is_some_and(|last| revision >= last) {
            return Ok(received);
        }
        // During an election there are no changes.
        let next = async {
            match last {
                Some(_) => timeout(DEADLINE, watcher.next()).await.map_err(|_| ()),
                None => Ok(watcher.next().await),
            }
        };
        tokio::select! {
            next = next => match next {
                Ok(Ok(Watched::Changes { revision: at, changes, .. })) => {
                    received.take(&mut revision, at, changes.len());
                }
                Ok(Ok(_)) => {}
                Ok(Err(error @ ClientError::Rejected { .. })) => return Err(format!("a watch failed: {error}")),
                // The watch resumes by itself.
                Ok(Err(_)) => {}
                Err(()) => {
                    received.miss(last.unwrap_or(revision) - revision, format!("a watch received nothing after revision {revision}"));
                    return Ok(received);
                }
            },
            changed = known.wait_for(Option::is_some), if last.is_none() => {
                last = *changed.map_err(|_| "the demo was stopped")?;
            }
        }
    }
}

impl Received {
    /// Counts the changes of one revision, which must follow the one before.
    fn take(&mut self, before: &mut u64, at: u64, changes: usize) {
        self.received += 1;
        if at != *before + 1 {
            // A repeated revision is one wrong change, a gap one for each missing revision.
            self.miss(
                at.saturating_sub(*before + 1).max(1),
                format!("a watch received revision {at} after revision {before}"),
            );
        } else if changes != 1 {
            self.miss(1, format!("a watch received {changes} changes for revision {at} instead of 1"));
        }
        *before = at.max(*before);
    }

    fn miss(&mut self, count: u64, what: String) {
        self.wrong += count;
        if self.examples.len() < EXAMPLES {
            self.examples.push(what);
        }
    }
}

/// The store's revision.
async fn revision(client: &Client) -> Result<u64, String> {
    let asking = async {
        loop {
            match client.get("demo").await {
                Ok(got) => return Ok(got.revision),
                Err(error @ ClientError::Rejected { .. }) => return Err(error.to_string()),
                Err(_) => sleep(PAUSE).await,
            }
        }
    };
    timeout(DEADLINE, asking).await.unwrap_or_else(|_| Err("no node responded to a read".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(revisions: &[(u64, usize)]) -> Received {
        let mut received = Received::default();
        let mut before = 4;
        revisions.iter().for_each(|(at, changes)| received.take(&mut before, *at, *changes));
        received
    }

    #[test]
    fn a_gap_a_repetition_and_a_wrong_order_are_noticed() {
        assert_eq!(received(&[(5, 1), (6, 1)]), Received { received: 2, ..Received::default() });
        assert_eq!(received(&[(5, 1), (8, 1)]).wrong, 2);
        assert_eq!(received(&[(5, 1), (5, 1), (6, 1)]).wrong, 1);
        assert_eq!(received(&[(6, 1), (5, 1), (7, 1)]).wrong, 2);
        assert_eq!(received(&[(5, 2)]).wrong, 1);
    }
}
