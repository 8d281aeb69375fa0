//! The storage laws. A crash of the server stands in for a power cut.

use std::sync::LazyLock;

use d_engine_core::{BackendOptions, Result};
use d_engine_test_suite::{Exceptions, backend_tests};
use postgres_cluster::Postgres;
use postgres_cluster::server::Server;

/// Tells the suite's child processes where the server is.
const URL: &str = "POSTGRES_CLUSTER_LAWS_URL";

#[allow(unsafe_code, reason = "this program accesses the environment only through std, which locks it")]
static SERVER: LazyLock<Server> = LazyLock::new(|| {
    let server = Server::start().unwrap();
    // The store must not rely on the server's defaults.
    crate::sql(&server, "ALTER ROLE postgres SET synchronous_commit = off; CREATE PUBLICATION changes FOR ALL TABLES");
    unsafe { std::env::set_var(URL, server.url()) };
    server
});

struct OnServer;

impl Exceptions for OnServer {
    fn backend_options() -> BackendOptions {
        let url = std::env::var(URL).unwrap_or_else(|_| SERVER.url());
        BackendOptions::default().with("url", url)
    }

    fn crash_server() -> Result<()> {
        Ok(SERVER.crash().and_then(|()| SERVER.restart())?)
    }
}

backend_tests!(Postgres, OnServer);

#[test]
fn the_stores_match_the_model_behind_a_pooler() {
    let server = Server::start().unwrap();
    let mut laws = std::process::Command::new(std::env::current_exe().unwrap());
    laws.args(["::random_histories_match_the_model", "::concurrent_calls_match_the_model"]);
    let output = laws.env(URL, server.start_pooler().unwrap()).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 4 passed"), "{report}");
}
