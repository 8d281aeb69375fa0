//! Replaces `commands.rs` in a build without the feature `backup`, and refuses everything.

use d_engine::{Node, NodeConfig};

use super::Backup;
use crate::common::failure::Failure;

pub(crate) async fn backup(_: Backup) -> Result<(), Failure> {
    Err(absent("this command is not available"))
}

pub(crate) struct Uploader;

impl Uploader {
    pub(crate) fn new(config: &NodeConfig) -> Result<Self, Failure> {
        if config.backup.url.is_some() { Err(absent("backup.url cannot be used")) } else { Ok(Self) }
    }

    pub(crate) fn url(&self) -> Option<&str> {
        None
    }

    pub(crate) async fn run(&self, _: &Node) -> std::convert::Infallible {
        std::future::pending().await
    }
}

fn absent(what: &str) -> Failure {
    let why = format!(
        "{what}, because this program was built without continuous backup; rebuild it with the backup feature of \
         d-engine-cli"
    );
    Failure::usage(why).next("cargo install --locked --path d-engine-cli --features backup")
}
