//! The connections of one store, which are opened on demand to the first host that accepts writes.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use d_engine_core::{Error, Result};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, TargetSessionAttrs};

use crate::connection::Connection;

/// The maximum number of concurrent reads. Queries are not pipelined, because a pooler can mix up their responses.
const READERS: usize = 3;
/// The time that each host gets, unless the connection string sets `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection on which no packet has been acknowledged for this long counts as lost.
const SILENCE: Duration = Duration::from_secs(10);

pub(crate) struct Pool {
    config: Config,
    /// The host that responded last is tried first.
    host: AtomicUsize,
    writer: Mutex<Option<Connection>>,
    writer_connects: AtomicU64,
    readers: [Mutex<Option<Connection>>; READERS],
    next_reader: AtomicUsize,
}

impl Pool {
    pub(crate) fn new(url: &str) -> Result<Self> {
        let invalid = |_| Error::invalid("storage.options.url is not a PostgreSQL connection string");
        Ok(Self {
            config: url.parse().map_err(invalid)?,
            host: AtomicUsize::new(0),
            writer: Mutex::default(),
            writer_connects: AtomicU64::new(0),
            readers: Default::default(),
            next_reader: AtomicUsize::new(0),
        })
    }

    /// Runs `work` on the only connection that writes.
    pub(crate) fn with_writer<T>(&self, work: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        let mut slot = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let connect = || {
            let connection = self.connect()?;
            self.writer_connects.fetch_add(1, Ordering::Relaxed);
            Ok(connection)
        };
        lend(&mut slot, connect, work)
    }

    pub(crate) fn with_reader<T>(&self, work: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        let idle = self.readers.iter().find_map(|slot| slot.try_lock().ok());
        let mut slot = idle.unwrap_or_else(|| {
            let next = self.next_reader.fetch_add(1, Ordering::Relaxed) % READERS;
            self.readers[next].lock().unwrap_or_else(PoisonError::into_inner)
        });
        lend(&mut slot, || self.connect(), work)
    }

    pub(crate) fn reconnects(&self) -> u64 {
        self.writer_connects.load(Ordering::Relaxed).saturating_sub(1)
    }

    /// Tries each host separately, because the client would wait forever for one that accepts the connection and stays silent.
    fn connect(&self) -> Result<Connection> {
        let timeout = self.config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
        let hosts = self.config.get_hosts().len().max(self.config.get_hostaddrs().len());
        let first = self.host.load(Ordering::Relaxed);
        let mut result = Err(Error::invalid("storage.options.url names no host"));
        for host in (first..hosts).chain(0..first) {
            let mut config = for_host(&self.config, host);
            // This leaves time for a second address of the same name.
            config.connect_timeout(timeout / 2);
            config.tcp_user_timeout(SILENCE).keepalives_idle(SILENCE / 2).keepalives_interval(SILENCE / 10);
            // A standby that lags would look like a server that has lost commits.
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
            result = Connection::open(config, timeout);
            if result.is_ok() {
                self.host.store(host, Ordering::Relaxed);
                break;
            }
        }
        result
    }
}

/// Runs `work` on the connection in `slot`. An error or a panic closes the connection, which rolls back its transaction.
fn lend<T>(
    slot: &mut Option<Connection>,
    connect: impl FnOnce() -> Result<Connection>,
    work: impl FnOnce(&Connection) -> Result<T>,
) -> Result<T> {
    let connection = slot.take().filter(|connection| !connection.is_closed()).map_or_else(connect, Ok)?;
    let output = work(&connection)?;
    *slot = Some(connection);
    Ok(output)
}

/// Copies the settings for one host. `Config` has no method that removes the others.
fn for_host(all: &Config, index: usize) -> Config {
    let mut one = Config::new();
    all.get_hosts().get(index).map(|host| match host {
        Host::Tcp(name) => one.host(name),
        Host::Unix(path) => one.host_path(path),
    });
    all.get_hostaddrs().get(index).map(|address| one.hostaddr(*address));
    all.get_ports().get(index).or(all.get_ports().first()).map(|port| one.port(*port));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_application_name().map(|name| one.application_name(name));
    one.ssl_mode(all.get_ssl_mode()).ssl_negotiation(all.get_ssl_negotiation());
    one.channel_binding(all.get_channel_binding()).keepalives(all.get_keepalives());
    one
}
