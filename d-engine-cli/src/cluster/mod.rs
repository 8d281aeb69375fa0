//! Cluster administration commands: leadership, status, membership and access control.

pub(crate) mod access;
pub(crate) mod leader;
pub(crate) mod member;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_net::{Client, NodeStatus, Operation};
use serde_json::json;

use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::Format;

/// The status of the leader, confirmed by a quorum.
async fn status_of_leader(connection: &Client) -> Result<NodeStatus, Failure> {
    connection.confirmed_status().await.or_check("d-engine status")
}

/// Returns the leader priorities of the voters that respond promptly, or none if they are all equal.
async fn unequal_priorities(connection: &Client) -> BTreeMap<u64, u8> {
    const PATIENCE: Duration = Duration::from_millis(300);
    let priorities = connection.observe().look(PATIENCE).await.leader_priorities();
    let are_equal = priorities.windows(2).all(|pair| pair[0].1 == pair[1].1);
    if are_equal { BTreeMap::new() } else { priorities.into_iter().collect() }
}

/// Asks for a change of the membership or of the leader; `done` is what holds afterwards.
async fn change(client: &ClientArguments, operation: Operation, done: &str) -> Result<(), Failure> {
    let changed = client.connect()?.operate(operation).await.or_check("d-engine member list")?;
    print_done(client.output, done, changed.index);
    Ok(())
}

/// What has been done, and the log entry that did it.
pub(crate) fn print_done(format: Format, done: &str, index: u64) {
    format.print(done, index, json!({ "done": done, "index": index }));
}
