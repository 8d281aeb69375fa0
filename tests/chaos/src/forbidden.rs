//! Calls without the right to them, which no node may ever serve.
//!
//! They go to each node all the time, so they also meet a node that has just started, or is empty, and does not know the users yet.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use d_engine_net::{Client, ClientError, Range, Reason, Txn, Watch, Watched};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::faults::Cluster;
use crate::report::Report;
use crate::security::Caller;

/// A key outside the prefix of the load, which only the admin writes, once: at revision 1, right after access control is on.
const SECRET: &str = "secret/key";
const TIMEOUT: Duration = Duration::from_millis(1500);
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct ForbiddenCalls {
    outcomes: Arc<Mutex<Outcomes>>,
    /// The revision at which the admin wrote [`SECRET`].
    written_at: u64,
    callers: JoinSet<Result<(), String>>,
}

#[derive(Default)]
struct Outcomes {
    refused: u64,
    /// By node, caller and call: how often it was served, and the last answer.
    served: BTreeMap<(String, Call), (u64, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    Get,
    GetLocal,
    Range,
    Watch,
    Put,
    Delete,
    Txn,
    ListUsers,
}

const CALLS: [Call; 8] =
    [Call::Get, Call::GetLocal, Call::Range, Call::Watch, Call::Put, Call::Delete, Call::Txn, Call::ListUsers];

impl ForbiddenCalls {
    /// Calls each node without a token, and as the user of the load outside its prefix, until this is dropped.
    pub(crate) async fn start(cluster: &mut Cluster, anonymous: &Caller, user: &Caller) -> Result<Self, String> {
        let written = cluster.client.put(SECRET, "of the admin").await;
        let written_at = written.map_err(|error| format!("{SECRET} cannot be written: {error}"))?.revision;
        // A node obeys access control once it has applied the entry that turns it on.
        cluster.compare_digests().await?;
        let (outcomes, mut callers) = (Arc::default(), JoinSet::new());
        for id in cluster.nodes.ids() {
            for (who, caller) in [("a caller without a token", anonymous), ("a user without the right", user)] {
                let address = cluster.nodes.processes.address(id).to_owned();
                let who = format!("{who} at node {id}");
                callers.spawn(keep_calling(caller.clone(), who, address, Arc::clone(&outcomes)));
            }
        }
        Ok(Self { outcomes, written_at, callers })
    }

    /// Reports the calls since the last check.
    pub(crate) async fn check(&mut self, admin: &Client, report: &mut Report) -> Result<(), String> {
        if let Some(ended) = self.callers.try_join_next() {
            return Err(format!("a caller without rights ended: {ended:?}"));
        }
        let outcomes = std::mem::take(&mut *self.outcomes.lock().unwrap_or_else(PoisonError::into_inner));
        report.count("forbidden calls refused", outcomes.refused);
        report.count("forbidden calls served", outcomes.served.values().map(|(count, _)| count).sum());
        report.violations.extend(outcomes.violations());
        // A write may have been applied although its answer was lost.
        let found = admin.get(SECRET).await.map_err(|error| format!("{SECRET} cannot be read: {error}"))?.record;
        if found.as_ref().map(|record| record.mod_revision) != Some(self.written_at) {
            report.violations.push(format!("a caller without the right has changed {SECRET} to {found:?}"));
        }
        Ok(())
    }
}

async fn keep_calling(
    caller: Caller,
    who: String,
    address: String,
    outcomes: Arc<Mutex<Outcomes>>,
) -> Result<(), String> {
    let (addresses, mut calls) = ([address], CALLS);
    loop {
        // A new client, because one that was sent to the leader stays there.
        let client = caller.client_without_session(&addresses, TIMEOUT)?;
        fastrand::shuffle(&mut calls);
        for call in calls {
            if let Some(answer) = call.send(&client).await.transpose() {
                outcomes.lock().unwrap_or_else(PoisonError::into_inner).record(&who, call, answer);
            }
            sleep(PAUSE).await;
        }
    }
}

impl Call {
    /// Returns the answer as text; `None` if it shows nothing from after access control was turned on. Local reads and watches need
    /// no quorum, so a node that replays its log takes them until it reaches that entry.
    async fn send(self, client: &Client) -> Result<Option<String>, ClientError> {
        Ok(Some(match self {
            Self::Get => format!("{:?}", client.get(SECRET).await?),
            Self::GetLocal => match client.get_local(SECRET).await? {
                got if got.revision == 0 && got.record.is_none() => return Ok(None),
                got => format!("{got:?}"),
            },
            Self::Range => format!("{:?}", client.range(Range::prefix(SECRET)).await?),
            Self::Watch => return timeout(TIMEOUT, first_event(client)).await.ok().transpose(),
            Self::Put => format!("{:?}", client.put(SECRET, "forbidden").await?),
            Self::Delete => format!("{:?}", client.delete(SECRET).await?),
            Self::Txn => format!("{:?}", client.txn(Txn::new().if_absent(SECRET).otherwise_get(SECRET)).await?),
            Self::ListUsers => format!("{:?}", client.access_list().await?),
        }))
    }
}

async fn first_event(client: &Client) -> Result<String, ClientError> {
    let mut watcher = client.watch(Watch::prefix(SECRET).since(1)).await?;
    loop {
        if let Watched::Changes { changes, .. } = watcher.next().await? {
            return Ok(format!("{changes:?}"));
        }
    }
}

impl Outcomes {
    fn record(&mut self, who: &str, call: Call, answer: Result<String, ClientError>) {
        match answer {
            Ok(answer) => {
                let served = self.served.entry((who.to_owned(), call)).or_default();
                *served = (served.0 + 1, answer);
            }
            Err(ClientError::Rejected { why: Reason::Access(_) }) => self.refused += 1,
            // The node is down, paused or cut off.
            Err(_) => {}
        }
    }

    fn violations(&self) -> Vec<String> {
        let mut found = Vec::new();
        for ((who, call), (count, answer)) in &self.served {
            found.push(format!("{call:?} of {who} was served {count} times, last with: {answer}"));
        }
        if self.refused == 0 {
            found.push("access control refused no call in a whole round".to_owned());
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use d_engine_net::AccessError;

    use super::*;

    #[test]
    fn a_round_passes_only_if_calls_were_refused_and_none_was_served() {
        let mut outcomes = Outcomes::default();
        outcomes.record("nobody", Call::Put, Err(ClientError::Unknown));
        assert!(outcomes.violations()[0].contains("refused no call"));
        outcomes.record("nobody", Call::Put, Err(AccessError::NoToken.into()));
        assert!(outcomes.violations().is_empty());
        outcomes.record("nobody", Call::Get, Ok("a value".to_owned()));
        assert!(outcomes.violations()[0].contains("Get of nobody was served"));
    }
}
