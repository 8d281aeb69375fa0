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
use tokio_postgres::error::Severity;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, NoTls, Row};

static RUNTIME: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).thread_name("postgres").enable_all().build());

pub(crate) type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// A connection without session state, because a pooler may run each transaction in another session.
pub(crate) struct Connection(Client);

impl Connection {
    pub(crate) fn open(config: Config, timeout: Duration) -> Result<Self> {
        let runtime = RUNTIME.as_ref().map_err(Error::backend)?;
        let connecting = runtime.spawn(async move { tokio::time::timeout(timeout, config.connect(NoTls)).await });
        let connected = wait(connecting).map_err(Error::backend)?;
        let (client, socket) = connected.map_err(|late| Error::unavailable("PostgreSQL", late))?.map_err(classify)?;
        runtime.spawn(socket);
        Ok(Self(client))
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
    let Some(response) = error.as_db_error() else {
        let text = error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
        let is_away = error.is_closed() || error.source().is_some_and(|cause| cause.is::<std::io::Error>());
        return if is_away {
            Error::unavailable("PostgreSQL", text)
        } else {
            Error::backend(format!("PostgreSQL: {text}"))
        };
    };
    // The response's detail is left out, because it can quote a row.
    let text = response.message();
    match response.code().code() {
        // A damaged page or index.
        "XX001" | "XX002" => Error::corrupt(format!("PostgreSQL: {text}")),
        // If a full disk stops the whole server instead, the outcome is unknown.
        "53100" if response.parsed_severity() == Some(Severity::Error) => {
            Error::NoSpace { doing: "writing to PostgreSQL".into() }
        }
        // The timeout of a lock or of an idle transaction.
        "55P03" | "25P03" => Error::unavailable("PostgreSQL", text),
        // A lost connection, a rollback, a lack of resources, or a server that is stopping or starting.
        code if matches!(code.get(..2), Some("08" | "40" | "53" | "57")) => Error::unavailable("PostgreSQL", text),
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
