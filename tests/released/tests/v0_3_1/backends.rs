//! One `Backend` serves the node, the laws and the command line.

use std::path::Path;
use std::process::ExitCode;

use d_engine::config::Engine;
use d_engine::file::Files;
use d_engine::storage::{BackendOptions, Result};
use d_engine::{Backend, Node, engine_of};
use d_engine_cli::Cli;
use d_engine_redb::Redb;

use crate::data::config;
use crate::reminders::Reminders;

/// The log in files, and the data in redb.
struct Mixed;

impl Backend for Mixed {
    const NAME: &'static str = "mixed";

    type Log = <Files as Backend>::Log;
    type Data = <Redb as Backend>::Data;

    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
        Files::open_log(dir, options)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data> {
        Redb::open_data(dir, options)
    }
}

/// Starts a node twice on `B`, and checks that the directory belongs to that backend.
async fn keeps_its_data<B: Backend>(name: &str) {
    let dir = tempfile::tempdir().unwrap();
    for revision in [1, 2] {
        let node = Node::builder(config(dir.path())).backend::<B>().start().await.unwrap();
        assert_eq!(node.put("k", "v").await.unwrap().revision, revision);
        node.shutdown().await.unwrap();
    }
    let engine = Engine::register::<B>();
    assert_eq!((engine.name(), engine_of(dir.path()).unwrap()), (name, Some(engine)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_runs_on_the_backend_that_the_builder_selects() {
    keeps_its_data::<Files>("file").await;
    keeps_its_data::<Redb>("redb").await;
    keeps_its_data::<d_engine::sled::Sled>("sled").await;
    keeps_its_data::<Mixed>("mixed").await;
}

/// `Cli::run` takes over the process, so this is only compiled.
const _: fn() -> ExitCode =
    || Cli::new().backend::<Mixed>().offer_backend::<Redb>().app::<Reminders>().node(|builder| builder).run();

/// The backends' own crates run the laws. Tests inside a constant are only compiled.
#[allow(dead_code, unnameable_test_items, reason = "it only has to compile")]
const _: () = {
    mod laws {
        d_engine_test_suite::backend_tests!(crate::backends::Mixed);
    }
};
