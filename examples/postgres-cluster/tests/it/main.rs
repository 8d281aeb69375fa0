//! Tests against private PostgreSQL servers.

#![allow(clippy::unwrap_used, reason = "tests")]

mod cleanup;
mod cluster;
#[path = "../../../../tests/data/unpack.rs"]
mod data;
mod laws;
mod released;
mod store;

use postgres_cluster::server::Server;

fn sql(server: &Server, statements: &str) {
    server
        .run(&format!("psql -X -h \"$PWD\" -p 5432 -U postgres -v ON_ERROR_STOP=1 <<'END'\n{statements}\nEND"))
        .unwrap();
}

fn assert_schemas(server: &Server, expected: usize) {
    let count = "(SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'd_engine%')";
    sql(server, &format!("DO $$ BEGIN ASSERT {count} = {expected}, {count} || ' schemas'; END $$"));
}
