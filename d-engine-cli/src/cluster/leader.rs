//! `leader`: shows the leader, or transfers leadership.

use clap::Subcommand;
use d_engine_net::Operation;
use serde_json::json;

use super::member::OfMember;
use super::{change, status_of_leader, unequal_priorities};
use crate::common::client::ClientArguments;
use crate::common::failure::Failure;
use crate::common::output::print_error;

#[derive(Debug, Subcommand)]
pub(crate) enum Leader {
    /// Shows the current leader and term
    Show(ClientArguments),
    /// Transfers leadership to another voter
    Transfer(OfMember),
}

pub(crate) async fn leader(command: Leader) -> Result<(), Failure> {
    let client = match command {
        Leader::Show(client) => client,
        Leader::Transfer(OfMember { node, client }) => return transfer(&client, node).await,
    };
    let status = status_of_leader(&client.connect()?).await?;
    let (node, term) = (status.node, status.term);
    let address = status.members.into_iter().find(|member| member.node == node).unwrap_or_default().address;
    client.output.print(
        format_args!("node {node} at {address} is the leader in term {term}"),
        format_args!("{node}\t{address}\t{term}"),
        json!({ "leader": node, "address": address, "term": term }),
    );
    Ok(())
}

async fn transfer(client: &ClientArguments, to: u64) -> Result<(), Failure> {
    change(client, Operation::Transfer { to }, &format!("transferred leadership to node {to}")).await?;
    let priorities = unequal_priorities(&client.connect()?).await;
    if let (Some(own), Some((best, highest))) =
        (priorities.get(&to), priorities.iter().max_by_key(|(_, priority)| **priority))
        && highest > own
    {
        print_error(format_args!(
            "node {best} has a higher leader priority ({highest}) than node {to} ({own}), so leadership will move on \
             automatically; to prevent that, change raft.leader_priority"
        ));
    }
    Ok(())
}
