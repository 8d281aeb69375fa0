//! `lease`: manages leases, which delete their keys when they expire unless a client keeps them alive.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use d_engine_net::{Client, ClientError, Reason};
use serde_json::json;

use super::records::print_keys;
use crate::common::client::ClientArguments;
use crate::common::failure::Failure;
use crate::common::input::ttl;
use crate::common::output::{Format, json_keys, print, print_error};
use crate::common::signals::until_interrupted;
use crate::common::streams;
use crate::common::text::{counted, readable};

/// Between two attempts to reach a node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longer than it takes to elect a leader; a new one gives every lease its whole time again.
const ELECTION: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub(crate) enum Lease {
    /// Creates a lease
    Grant {
        /// Time to live (TTL) in seconds; the lease expires unless a keep-alive renews it within this time
        #[arg(value_name = "SECONDS", value_parser = ttl)]
        ttl: Duration,
        /// ID for the lease; assigned automatically by default
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: Option<u64>,
        #[command(flatten)]
        client: ClientArguments,
    },
    /// Revokes a lease and deletes its keys
    Revoke(OfLease),
    /// Renews a lease for its full TTL
    KeepAlive {
        /// Keeps renewing the lease until you press Ctrl-C, or until the lease expires or is revoked
        #[arg(long)]
        forever: bool,
        #[command(flatten)]
        lease: OfLease,
    },
    /// Shows the remaining TTL of a lease
    Ttl {
        /// Also lists the keys attached to the lease
        #[arg(long)]
        keys: bool,
        #[command(flatten)]
        lease: OfLease,
    },
    /// Lists all leases
    List(ClientArguments),
}

#[derive(Debug, Args)]
pub(crate) struct OfLease {
    /// ID of the lease
    id: u64,
    #[command(flatten)]
    client: ClientArguments,
}

pub(crate) async fn lease(command: Lease) -> Result<(), Failure> {
    match command {
        Lease::Grant { ttl, id, client } => {
            let granted = client.connect()?.lease_grant_as(id.unwrap_or(0), ttl).await.map_err(failed)?;
            let (id, seconds) = (granted.id, granted.ttl.as_secs_f64());
            let json =
                json!({ "id": id, "ttl_ms": ms(granted.ttl), "revision": granted.revision, "index": granted.index });
            client.output.print(format_args!("granted lease {id} with a TTL of {seconds} s"), id, json);
            Ok(())
        }
        Lease::Revoke(OfLease { id, client }) => {
            let revoked = client.connect()?.lease_revoke(id).await.map_err(failed)?;
            let (keys, revision) = (revoked.keys, revoked.revision);
            let json = json!({ "keys": keys, "revision": revision, "index": revoked.index });
            client.output.print(
                format_args!("revoked lease {id} and deleted {}, revision {revision}", counted(keys, "key")),
                keys,
                json,
            );
            Ok(())
        }
        Lease::KeepAlive { lease, forever } => until_interrupted(keep_alive(lease, forever)).await,
        Lease::Ttl { lease, keys } => time_to_live(lease, keys).await,
        Lease::List(client) => {
            let ids = all_ids(&client.connect()?).await.map_err(failed)?;
            let rows: Vec<_> = ids.iter().map(|id| vec![id.to_string()]).collect();
            client.output.print_rows(&["LEASE"], &rows, || json!({ "ids": ids }));
            Ok(())
        }
    }
}

async fn keep_alive(OfLease { id, client }: OfLease, forever: bool) -> Result<(), Failure> {
    let connection = client.connect()?;
    let (mut printed, mut ends_at) = (None, None);
    loop {
        let pause = match connection.lease_keep_alive(id).await {
            Ok(kept) => {
                printed = None;
                ends_at = Instant::now().checked_add(kept.ttl + ELECTION);
                let seconds = kept.ttl.as_secs_f64();
                let json = json!({ "id": id, "ttl_ms": ms(kept.ttl), "revision": kept.revision, "index": kept.index });
                client.output.print(format_args!("renewed lease {id} for {seconds} s"), seconds, json);
                kept.ttl / 3
            }
            // An election passes: until the lease ends, it has time left.
            Err(error)
                if !matches!(error, ClientError::Rejected { .. })
                    && ends_at.is_some_and(|end| Instant::now() < end) =>
            {
                if printed.as_ref() != Some(&error) {
                    print_error(format_args!("{error}. Retrying until the lease expires"));
                    printed = Some(error);
                }
                RETRY_PAUSE
            }
            Err(error) => return Err(failed(error)),
        };
        if !forever || !streams::is_open() {
            return Ok(());
        }
        tokio::time::sleep(pause).await;
    }
}

async fn time_to_live(OfLease { id, client }: OfLease, keys: bool) -> Result<(), Failure> {
    let found = client.connect()?.lease_time_to_live(id, keys).await.map_err(failed)?;
    let lease = found.lease.ok_or_else(|| failed(Reason::LeaseNotFound { id }.into()))?;
    let seconds = |ms: u64| Duration::from_millis(ms).as_secs_f64();
    let (left, whole, count, renewals) =
        (seconds(lease.remaining_ms), seconds(lease.ttl_ms), lease.key_count, lease.renewals);
    let json = json!({
        "id": lease.id, "ttl_ms": lease.ttl_ms, "remaining_ms": lease.remaining_ms, "renewals": renewals,
        "key_count": count, "keys": json_keys(&lease.keys), "revision": found.revision, "index": found.index,
    });
    let people = format!(
        "{left} s of {whole} s remaining, {} attached, renewed {}",
        counted(count, "key"),
        counted(renewals, "time")
    );
    client.output.print(people, left, json);
    match client.output {
        Format::Table => lease.keys.iter().for_each(|key| print(format_args!("  {}", readable(key)))),
        Format::Plain => print_keys(&lease.keys),
        Format::Json => {}
    }
    Ok(())
}

async fn all_ids(connection: &Client) -> Result<Vec<u64>, ClientError> {
    let mut ids = Vec::new();
    loop {
        let page = connection.lease_list(ids.last().copied().unwrap_or(0), 0).await?;
        let is_last = !page.more || page.ids.is_empty();
        ids.extend(page.ids);
        if is_last {
            return Ok(ids);
        }
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: ClientError) -> Failure {
    Failure::of_request(&error, "d-engine lease list")
}
