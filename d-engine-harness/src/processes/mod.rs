//! Runs nodes as local processes: allocates ports, starts, kills and pauses nodes, and measures their resource usage.
//! [`LocalCluster`] holds the nodes of one cluster. This module knows only the command line of `d-engine serve`, and
//! starts any other program that runs a node in the same way.

mod cluster;
mod descriptors;
mod ports;
mod process;
mod sockets;
mod usage;

use std::fmt::Display;
use std::path::Path;
use std::process::Command;

pub use cluster::{LocalCluster, log_tails};
pub use ports::free_ports;
pub use process::{Lifetime, Process};
pub use sockets::socket_owner;
pub use usage::Usage;

/// `d-engine serve` of `program` for node `id`; the caller adds further flags.
#[must_use]
pub fn serve(program: &Path, id: u64, data: &Path, listen: &str) -> Command {
    let mut command = Command::new(program);
    command.args(["serve", "--data"]).arg(data).args(["--id", &id.to_string(), "--listen", listen]);
    // The secret in the user's shell belongs to another cluster.
    command.env_remove("D_ENGINE_SECRET").env_remove("D_ENGINE_SECRET_FILE");
    command
}

/// The members of a new cluster in the form that `--peers` takes.
pub fn peers<A: Display>(members: impl IntoIterator<Item = (u64, A)>) -> String {
    let each: Vec<String> = members.into_iter().map(|(id, address)| format!("{id}={address}")).collect();
    each.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_are_written_as_the_flag_takes_them() {
        assert_eq!(peers([(1, "a:1"), (2, "b:2")]), "1=a:1,2=b:2");
    }
}
