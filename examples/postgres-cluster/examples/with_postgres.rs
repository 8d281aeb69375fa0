//! Runs a command while `D_ENGINE__STORAGE__OPTIONS__URL` names a private PostgreSQL server.

use std::process::{Command, ExitCode};

use postgres_cluster::server::Server;

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments.next().ok_or("usage: with_postgres PROGRAM [ARGUMENT]...")?;
    let server = Server::start()?;
    let status = Command::new(program).args(arguments).env("D_ENGINE__STORAGE__OPTIONS__URL", server.url()).status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
