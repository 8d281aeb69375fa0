//! Looks for what would keep a node from starting. Starts nothing and changes nothing.

use std::path::Path;

use d_engine_core::Error;
use d_engine_file::vfs::{ReadOnlyDisk, Vfs as _};
use d_engine_raft::StartError;

use super::directory::engine_of;
use super::stores::engine_for;
use crate::builder::check_voter;
use crate::config::Engine;
use crate::util::fs::{io_error, parent};
use crate::{NodeConfig, StartupError};

/// A look at one thing.
type Look = fn(&NodeConfig) -> Result<(), StartupError>;

/// Checks whether a node could start with this configuration, without starting it or changing anything.
///
/// Returns the problems that can be detected before [`open`](crate::open()). The checks cover the configuration, the TLS files and listen
/// address of every port, and the data directory: its engine, its log, the node it belongs to and whether it is in use.
///
/// This reads the entire log.
pub async fn check_start(config: &NodeConfig) -> Vec<StartupError> {
    let config = config.clone();
    let look = move || {
        let looks: [Look; 3] = [|config| Ok(config.check()?), voter, directory];
        looks.iter().filter_map(|look| look(&config).err()).chain(ports(&config)).collect()
    };
    let looked = tokio::task::spawn_blocking(look).await;
    looked
        .unwrap_or_else(|error| vec![StartupError::system("running the startup checks")(std::io::Error::other(error))])
}

/// Whether a node on this engine may vote in its cluster.
pub(super) fn voter(config: &NodeConfig) -> Result<(), StartupError> {
    let made_with = engine_of(&config.node.data_dir).ok().flatten();
    match config.storage.engine.or(made_with) {
        Some(Engine::Mem) => check_voter(config, true, false),
        Some(Engine::Sled) => check_voter(config, false, false),
        _ => Ok(()),
    }
}

fn directory(config: &NodeConfig) -> Result<(), StartupError> {
    let dir = &config.node.data_dir;
    crate::lifecycle::marker::check(dir)?;
    if engine_for(dir, config.storage.engine)? == Engine::Mem {
        return Ok(());
    }
    is_writable(dir).map_err(StartupError::storage("creating the data directory"))?;
    let opening = StartupError::storage("opening the log");
    if engine_of(dir).map_err(StartupError::storage("opening the data directory"))?.is_none() {
        return Ok(());
    }
    let log = dir.join("log");
    if !log.join("wal").is_dir() {
        return is_free(&log).map_err(opening);
    }
    let mut found = match d_engine_file::inspect(&log) {
        Ok(found) => found,
        Err(error) => return Err(opening(error)),
    };
    if !found.damage.is_empty() {
        return Err(opening(found.damage.remove(0)));
    }
    match found.hard_state.and_then(|state| state.identity) {
        Some(identity) if identity.node != config.node.id => {
            Err(StartError::OtherNode { found: identity.node, expected: config.node.id }.into())
        }
        _ => Ok(()),
    }
}

/// Whether a directory can be written, or made.
fn is_writable(dir: &Path) -> Result<(), Error> {
    let mut there = dir;
    while !there.exists() {
        there = parent(there);
    }
    let is_directory = if there.is_dir() { Ok(()) } else { Err(std::io::ErrorKind::NotADirectory.into()) };
    is_directory.and_then(|()| may_write(there)).map_err(io_error("writing to", there))
}

#[cfg(unix)]
fn may_write(dir: &Path) -> std::io::Result<()> {
    use rustix::fs::{Access, access};
    Ok(access(dir, Access::WRITE_OK | Access::EXEC_OK)?)
}

#[cfg(not(unix))]
fn may_write(_: &Path) -> std::io::Result<()> {
    Ok(())
}

/// Whether no node has the log of another engine open.
fn is_free(log: &Path) -> Result<(), Error> {
    let lock = log.join("LOCK");
    match ReadOnlyDisk.try_lock(&lock) {
        Ok(None) => Err(Error::Locked { path: log.display().to_string() }),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error("reading", &lock)(error)),
        _ => Ok(()),
    }
}

#[cfg(feature = "server")]
fn ports(config: &NodeConfig) -> Vec<StartupError> {
    // The sockets stay open, so that two ports with the same address conflict as they would at startup.
    let (mut errors, mut sockets) = (Vec::new(), Vec::new());
    for mut port in config.listeners() {
        errors.extend(config.read_certificates(&mut port).err().map(|why| StartupError::Tls { why: why.to_string() }));
        match std::net::TcpListener::bind(&port.address) {
            Ok(socket) => sockets.push(socket),
            Err(source) => errors.push(StartupError::Listen { address: port.address, source }),
        }
    }
    errors
}

#[cfg(not(feature = "server"))]
fn ports(config: &NodeConfig) -> Option<StartupError> {
    crate::lifecycle::start::needs_network(config).map(|setting| StartupError::NoNetwork { setting })
}
