//! `store`: the commands for stores on a server, and for copies.

mod prune;
mod take_over;

use clap::Subcommand;

use crate::common::failure::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum Store {
    /// Lists the stores on a server, and discards those that you name, unless a member needs them
    ///
    /// Every member must be running. A member needs its open stores, and those that its data directory names, including the files that
    /// repairs have set aside. If the command is interrupted, list the stores again.
    Prune(Box<prune::Prune>),
    /// Lets a copy of a data directory replace its original
    ///
    /// Run this if a node refuses to start on a copy: at another address, or with stores on a server. Stop the original first, and never
    /// start it again. For an independent copy, use `snapshot save` and `snapshot restore`.
    TakeOver(take_over::TakeOver),
}

pub(crate) async fn store(command: Store) -> Result<(), Failure> {
    match command {
        Store::Prune(arguments) => prune::prune(*arguments).await,
        Store::TakeOver(arguments) => take_over::take_over(&arguments),
    }
}
