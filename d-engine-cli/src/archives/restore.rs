//! `snapshot restore`: creates one node of a new cluster from an archive.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use d_engine::config::Engine;
use d_engine::recovery::{NewCluster, RebuildError};
use d_engine::{Error, StartupError};
use serde_json::json;

use super::revisions::{RevisionArguments, print_note, warn_of_users};
use super::source::{self, Kind, Source};
use super::unusable;
use crate::common::engine::{available, engine};
use crate::common::failure::Failure;
use crate::common::input::{member, quoted};
use crate::common::output::{Format, print_error};
use crate::common::owner::{self, Archive};
use crate::common::settings::OptionArguments;
use crate::program;

/// Creates the data directory for one node of a new cluster from an archive or an etcd snapshot
///
/// Run this once for each member, with the same file, members and flags. The restored nodes form a cluster with a new id,
/// which nodes of the old cluster cannot join. Start all of them: none votes before it has heard from the others, or from a leader.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Archive file or etcd snapshot, or - for standard input
    file: PathBuf,
    /// ID of the node to restore
    #[arg(long, value_name = "N")]
    node_id: u64,
    /// All members of the new cluster, including this node
    #[arg(long, value_name = "1=HOST:PORT,…", value_delimiter = ',', required = true, value_parser = member)]
    members: Vec<(u64, String)>,
    /// Data directory to create; if it already exists, it must be empty
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Storage engine for the new data directory
    #[arg(long, value_parser = engine(), default_value = program::default_engine().name())]
    engine: Engine,
    #[command(flatten)]
    options: OptionArguments,
    /// Name that distinguishes this cluster from others restored from the same archive with the same members
    #[arg(long, value_name = "NAME", default_value = "")]
    cluster_name: String,
    /// Turns access control off in the new cluster; use this if all admin tokens are lost. Pass this flag for every member or for
    /// none
    #[arg(long)]
    access_off: bool,
    /// Restores an archive whose data is partly damaged, to salvage what is readable
    #[arg(long)]
    allow_damage: bool,
    #[command(flatten)]
    revisions: RevisionArguments,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) async fn restore(arguments: Restore) -> Result<(), Failure> {
    let Restore {
        file,
        node_id,
        members,
        dir,
        engine,
        options,
        cluster_name,
        access_off,
        allow_damage,
        revisions,
        output,
    } = arguments;
    let asked = revisions.revisions()?;
    available(engine)?;
    let open = program::stores(engine, options.load(engine)?);
    owner::require(&dir, Archive::Input(&file))?;
    let Source { archive, kind } = source::open(&file, &dir)?;
    let listen = members.iter().find(|(node, _)| *node == node_id).map(|(_, address)| address.clone());
    let request = d_engine::recovery::Restore::new(node_id, members).cluster_name(cluster_name).revisions(asked);
    let request = if access_off { request.access_off() } else { request };
    let request = if allow_damage { request.allow_damage() } else { request };
    let made = d_engine::recovery::restore(archive, &dir, request, open).await;
    let made = made.map_err(|error| refusal(&error))?;
    let NewCluster { cluster, at, revisions, is_unverified, .. } = made;
    let (index, term, shown) = (at.index, at.term, dir.display().to_string());
    output.print(
        format_args!(
            "restored node {node_id} in {shown} up to entry {index}, as a member of new cluster {cluster:032x}"
        ),
        format_args!("{node_id}\t{shown}\t{cluster:032x}\t{index}"),
        json!({ "node": node_id, "dir": shown, "cluster": format!("{cluster:032x}"), "index": index, "term": term }),
    );
    if output == Format::Table {
        let listen = listen.unwrap_or_default();
        print_start(&start_command(&dir, node_id, &listen));
    }
    print_note(asked, revisions);
    if is_unverified {
        print_error(match allow_damage {
            true => "warning: the restored data is damaged or was not checked",
            false => "warning: the restored data was not checked for damage; `snapshot inspect` says why",
        });
    }
    match kind {
        Kind::Archive => warn_of_users("the archive"),
        Kind::Etcd { is_protected } if is_protected && !access_off => print_error(format_args!(
            "note: access control is on, but users and roles are not restored from an etcd snapshot. Once the cluster \
             is running, create an admin on one member with: {}",
            program::own_command(&format!("d-engine access recover {}", quoted(&shown)))
        )),
        Kind::Etcd { .. } => print_error(
            "warning: users and roles are not restored from an etcd snapshot, and access control is off. To turn it \
             on, run `d-engine access on`",
        ),
    }
    Ok(())
}

/// The next command. Neither an archive nor a directory tells whether the nodes had certificates.
pub(super) fn print_start(command: &str) {
    let command = program::own_command(command);
    print_error(format_args!(
        "start it with: {command}\nadd --secret-file or the --tls-* flags if the old nodes used TLS"
    ));
}

/// The command that starts the node of a directory at its address in the membership. That may be a host name, on which a node
/// cannot listen.
pub(super) fn start_command(dir: &Path, node: u64, address: &str) -> String {
    let listen = match address.rsplit_once(':') {
        _ if address.parse::<SocketAddr>().is_ok() => address.to_owned(),
        Some(("localhost", port)) => format!("127.0.0.1:{port} --advertise {address}"),
        Some((_, port)) => format!("0.0.0.0:{port} --advertise {address}"),
        None => "IP:PORT".to_owned(),
    };
    format!("d-engine serve --data {} --id {node} --listen {listen}", quoted(&dir.display().to_string()))
}

fn refusal(error: &RebuildError) -> Failure {
    match error {
        RebuildError::Members { .. } => Failure::usage(error).next("d-engine snapshot restore --help"),
        RebuildError::NotEmpty { .. } | RebuildError::Startup(StartupError::HalfMade { .. }) => {
            Failure::new(error).next("d-engine snapshot restore FILE --dir EMPTY_DIR …")
        }
        RebuildError::Startup(StartupError::Storage { source: source @ Error::Corrupt { .. }, .. }) => unusable(source),
        RebuildError::Startup(StartupError::Storage { source: Error::Invalid { .. }, .. }) => {
            Failure::new(error).next("d-engine snapshot restore --help")
        }
        RebuildError::OtherMachine { .. } => Failure::new(error).next("d-engine snapshot inspect FILE"),
        RebuildError::TooNew { .. } => Failure::new(error).next("d-engine --version"),
        _ => Failure::new(error).next("d-engine snapshot restore again after you have fixed the error above"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_started_where_the_others_look_for_it() {
        let command = |address| start_command(Path::new("my data"), 2, address);
        let begin = "d-engine serve --data 'my data' --id 2 --listen ";
        assert_eq!(command("10.0.0.1:9081"), format!("{begin}10.0.0.1:9081"));
        assert_eq!(command("[::1]:9081"), format!("{begin}[::1]:9081"));
        assert_eq!(command("h1:9081"), format!("{begin}0.0.0.0:9081 --advertise h1:9081"));
        assert_eq!(command("localhost:9081"), format!("{begin}127.0.0.1:9081 --advertise localhost:9081"));
        assert_eq!(command(""), format!("{begin}IP:PORT"));
    }
}
