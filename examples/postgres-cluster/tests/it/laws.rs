//! The storage laws. A crash of the server stands in for a power cut.

use std::sync::LazyLock;

use d_engine_core::{BackendOptions, Result};
use d_engine_test_suite::{Exceptions, backend_tests};
use postgres_cluster::Postgres;
use postgres_cluster::server::Server;

/// Tells the suite's child processes where the server is.
const URL: &str = "POSTGRES_CLUSTER_LAWS_URL";
const SYNCHRONOUS_COMMIT: &str = "POSTGRES_CLUSTER_LAWS_COMMIT";

#[allow(unsafe_code, reason = "this program accesses the environment only through std, which locks it")]
static SERVER: LazyLock<Server> = LazyLock::new(|| {
    let server = Server::start().unwrap();
    unsafe { std::env::set_var(URL, server.url()) };
    server
});

struct OnServer;

impl Exceptions for OnServer {
    fn backend_options() -> BackendOptions {
        let url = std::env::var(URL).unwrap_or_else(|_| SERVER.url());
        let commit = std::env::var(SYNCHRONOUS_COMMIT).unwrap_or_else(|_| "on".to_owned());
        BackendOptions::default().with("url", format!("{url} options='-c synchronous_commit={commit}'"))
    }

    fn crash_server() -> Result<()> {
        Ok(SERVER.crash().and_then(|()| SERVER.restart())?)
    }
}

backend_tests!(Postgres, OnServer);

#[test]
fn the_laws_fail_without_synchronous_commit() {
    let mut laws = std::process::Command::new(std::env::current_exe().unwrap());
    let output = laws.arg("power_cut").env_remove(URL).env(SYNCHRONOUS_COMMIT, "off").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    println!("{report}");
    for suite in ["storage_engine_laws", "kv_store_laws"] {
        assert!(report.lines().any(|line| line.contains(suite) && line.ends_with("FAILED")), "{suite}");
    }
}
