//! Runs an async client from synchronous methods, which may be called on any thread, within a tokio runtime or not.
//!
//! The connections live on a private runtime, so they make progress even if the caller's runtime is blocked.

use std::error::Error as _;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use d_engine_core::{Error, Result};
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, NoTls, Row};

/// A server that has been silent for this long counts as gone.
const TIMEOUT: Duration = Duration::from_secs(10);

static RUNTIME: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).thread_name("postgres").enable_all().build());

pub(crate) type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// A session in one schema. Concurrent queries are pipelined.
pub(crate) struct Connection(Client);

impl Connection {
    pub(crate) fn open(config: &Config, schema: &str) -> Result<Self> {
        let runtime = RUNTIME.as_ref().map_err(Error::backend)?;
        let mut config = config.clone();
        config.tcp_user_timeout(TIMEOUT).keepalives_idle(TIMEOUT / 2).keepalives_interval(TIMEOUT / 10);
        let connecting = runtime.spawn(async move { tokio::time::timeout(TIMEOUT, config.connect(NoTls)).await });
        let connected = wait(connecting).map_err(Error::backend)?;
        let (client, socket) = connected.map_err(|late| Error::unavailable("PostgreSQL", late))?.map_err(classify)?;
        runtime.spawn(socket);
        let this = Self(client);
        // The keepalives make the server release the lock of a client that has vanished.
        let setup = "SELECT set_config('search_path', $1, false), set_config('lock_timeout', '2s', false),
            set_config('tcp_keepalives_idle', '5', false), set_config('tcp_keepalives_interval', '1', false)";
        this.query(setup, &[(&schema, Type::TEXT)])?;
        Ok(this)
    }

    /// Runs a statement in one round trip.
    pub(crate) fn query(&self, sql: &str, parameters: &Parameters<'_>) -> Result<Vec<Row>> {
        wait(self.0.query_typed(sql, parameters)).map_err(classify)
    }

    /// Runs statements that have no parameters.
    pub(crate) fn execute(&self, sql: &str) -> Result<()> {
        wait(self.0.batch_execute(sql)).map_err(classify)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// Tells the node whether to retry. Every statement of this backend is safe to repeat.
fn classify(error: tokio_postgres::Error) -> Error {
    let text = error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
    match error.code().map(|state| state.code()) {
        Some("XX001" | "XX002") => Error::corrupt(format!("PostgreSQL: {text}")),
        Some("55P03") => Error::unavailable("PostgreSQL", "another session holds a lock on this store"),
        // A lost connection, a rollback, a lack of resources, or a server that is stopping or starting.
        Some(code) if matches!(code.get(..2), Some("08" | "40" | "53" | "57")) => {
            Error::unavailable("PostgreSQL", text)
        }
        None if error.is_closed() || error.source().is_some_and(|cause| cause.is::<std::io::Error>()) => {
            Error::unavailable("PostgreSQL", text)
        }
        _ => Error::backend(format!("PostgreSQL: {text}")),
    }
}

/// Blocks on a future. tokio's own `block_on` would panic within a runtime.
fn wait<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = std::pin::pin!(tokio::task::coop::unconstrained(future));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
