//! `recover`: creates a single-node cluster from a stopped node's directory after a permanent loss of quorum.

use std::io::{BufRead as _, IsTerminal as _};
use std::path::PathBuf;

use clap::Args;
use d_engine::StartupError;
use d_engine::recovery::{RebuildError, Recovered, Survivor};
use serde_json::json;

use super::restore::{print_start, start_command};
use super::revisions::{RevisionArguments, print_note, warn_of_users};
use super::stopped::{Purpose, SalvageArguments, as_json, open_stopped};
use crate::common::failure::Failure;
use crate::common::output::{Format, print_error};
use crate::common::owner::{self, Archive};

/// Creates a new single-node cluster from a stopped node's data directory after a permanent loss of quorum
///
/// Acknowledged writes that never reached this node are lost. If a majority of the voters can still be started, start them instead.
/// A damaged directory is salvaged as far as possible. The old data directory is kept.
#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR", required = true)]
    force_new_cluster: PathBuf,
    /// Skips the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Turns access control off in the new cluster; use this if all admin tokens are lost
    #[arg(long)]
    access_off: bool,
    #[command(flatten)]
    revisions: RevisionArguments,
    /// ID of the node; required only if its hard state is unreadable
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
    #[command(flatten)]
    salvage: SalvageArguments,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(crate) async fn recover(arguments: Recover) -> Result<(), Failure> {
    let Recover { force_new_cluster: dir, yes, access_off, revisions, id, salvage, output } = arguments;
    let asked = revisions.revisions()?;
    owner::require(&dir, Archive::None)?;
    let survivor = open_stopped(&dir, salvage, Purpose::Recovery { node: id }).await?;
    let again = |id| format!("d-engine recover --force-new-cluster {} --id {id}", dir.display());
    if survivor.node() == 0 {
        let why = "the hard state is unreadable, so the node's ID is unknown; pass it with --id. Nothing was changed";
        return Err(Failure::usage(why).next(again("ID".to_owned())));
    }
    if let Some(id) = id.filter(|id| *id != survivor.node()) {
        let why =
            format!("{} belongs to node {}, not to node {id}. Nothing was changed", dir.display(), survivor.node());
        return Err(Failure::usage(why).next(again(survivor.node().to_string())));
    }
    let salvaged = as_json(survivor.salvaged());
    warning(&survivor).iter().for_each(print_error);
    if !yes && !is_confirmed(&survivor)? {
        return Err(
            Failure::new("recovery cancelled; nothing was changed").next("d-engine status --endpoints ANOTHER_NODE")
        );
    }
    let node = survivor.node();
    let address = survivor.membership().member(node).map(|member| member.address.clone()).unwrap_or_default();
    let survivor = if access_off { survivor.access_off() } else { survivor };
    let recovered = survivor.revisions(asked).force_new_cluster().await.map_err(|error| refusal(&error))?;
    let start = start_command(&dir, node, &address);
    print_recovered(node, &dir.display().to_string(), (&recovered, salvaged), &start, output);
    print_note(asked, recovered.revisions);
    warn_of_users("this node's log");
    Ok(())
}

/// Which writes may be lost, which may become committed, and what else there is to do.
fn warning(survivor: &Survivor) -> Vec<String> {
    let (node, applied, last) = (survivor.node(), survivor.applied().index, survivor.last().index);
    let membership = survivor.membership();
    let others: Vec<String> =
        membership.members.iter().filter(|m| m.node != node).map(|m| format!("{} at {}", m.node, m.address)).collect();
    let others = match () {
        () if survivor.is_membership_lost() => "unknown, because no snapshot is left".to_owned(),
        () if others.is_empty() => "none".to_owned(),
        () => others.join(", "),
    };
    let cluster =
        survivor.cluster().map_or("its old one, whose ID is unknown".to_owned(), |id| format!("cluster {id:032x}"));
    let mut lines = vec![
        format!(
            "WARNING: node {node} will become the only member of a NEW cluster that replaces {cluster}. Other \
             members: {others}"
        ),
        format!(
            "  - LOST: all writes after entry {last} that the other members acknowledged. The number of lost writes \
             cannot be determined from this data directory."
        ),
    ];
    if last > applied {
        lines.push(format!(
            "  - WILL BE COMMITTED: entries {} to {last}, which are in this node's log but are not known to be \
             committed. Clients may not have received an acknowledgement for these writes.",
            applied + 1
        ));
    }
    if membership.member(node).is_some() && !membership.is_voter(node) {
        lines.push(format!(
            "  - Node {node} is a learner and may be far behind the voters. If a voter's data directory is still \
             available, recover from that directory instead."
        ));
    }
    lines.push(
        "  - The new cluster rejects the other members until they rejoin with empty data directories. \
         If a majority of the voters can still be restarted, restart them instead to avoid losing writes."
            .to_owned(),
    );
    lines.push(format!(
        "  - The old files will be kept in a new directory next to {}, or inside it if it is or has a mount point. A \
         database that does not move with the directory will be overwritten, after an archive has been saved.",
        survivor.dir().display()
    ));
    lines
}

fn is_confirmed(survivor: &Survivor) -> Result<bool, Failure> {
    if !std::io::stdin().is_terminal() {
        let again = format!("d-engine recover --force-new-cluster {} --yes", survivor.dir().display());
        return Err(Failure::usage(
            "cannot ask for confirmation because standard input is not a terminal. Nothing was changed",
        )
        .next(again));
    }
    print_error("Type `yes` to continue:");
    let mut answer = String::new();
    // An error is no confirmation.
    let _ = std::io::stdin().lock().read_line(&mut answer);
    Ok(answer.trim() == "yes")
}

fn print_recovered(
    node: u64,
    dir: &str,
    (recovered, salvaged): (&Recovered, serde_json::Value),
    start: &str,
    format: Format,
) {
    let Recovered { cluster, at, applied, old, archive, .. } = recovered;
    let archive = archive.as_ref().map(|path| path.display().to_string());
    if let Some(archive) = &archive {
        print_error(format_args!(
            "warning: the stores outside the directory were overwritten; their state was saved to {archive}"
        ));
    }
    let (cluster, index, old) = (format!("{cluster:032x}"), at.index, old.display().to_string());
    format.print(
        format_args!(
            "recovered node {node} in {dir} up to entry {index}, as the only member of new cluster {cluster}\nthe old \
             data directory was moved to {old}"
        ),
        format_args!("{node}\t{dir}\t{cluster}\t{index}\t{old}"),
        json!({ "node": node, "dir": dir, "cluster": cluster, "index": index, "applied": applied, "old": old,
            "salvaged": salvaged, "archive": archive }),
    );
    if format == Format::Table {
        print_start(start);
    }
}

/// Why a stopped node's directory is not read or changed, and what to do.
pub(super) fn refusal(error: &RebuildError) -> Failure {
    match error {
        RebuildError::Startup(StartupError::Locked { path, .. }) => {
            Failure::new(format!("{path} is in use by another process; stop the node first")).next("d-engine status")
        }
        RebuildError::NotInPlace { made, .. } => Failure::new(error).next(format!("d-engine serve --data {made} …")),
        RebuildError::Startup(StartupError::HalfMade { .. }) => {
            Failure::new(error).next("d-engine snapshot restore --help")
        }
        RebuildError::DamagedArchive { .. } => Failure::new(error).next("d-engine snapshot inspect ANOTHER_FILE"),
        RebuildError::Diverged { .. } => Failure::new(error).next("d-engine snapshot save --dir ANOTHER_DIR FILE"),
        _ => Failure::new(error).next("d-engine log inspect DIR"),
    }
}
