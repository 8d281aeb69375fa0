//! The service before it is replicated: one SQLite file, and nothing of d-engine.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use inventory::items::{self, Change, Outcome};
use rusqlite::Connection;

use crate::Failure;
use crate::http::{self, Problem, Store};

struct Single(Arc<Mutex<Connection>>);

#[tokio::main]
pub(crate) async fn serve(file: &Path, address: &str) -> Result<(), Failure> {
    let database = Connection::open(file)?;
    if database.table_exists(None, "d_engine")? {
        return Err(format!("{} is replicated, so only its node may change it; use `serve`", file.display()).into());
    }
    if !database.table_exists(None, "items")? {
        database.execute_batch(items::SCHEMA)?;
    }
    http::serve(address, Single(Arc::new(Mutex::new(database))), interrupted()?).await
}

impl Store for Single {
    async fn change(&self, _id: Option<String>, change: Change) -> Result<Outcome, Problem> {
        self.read(move |database| items::change(database, &change)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Problem> {
        let database = Arc::clone(&self.0);
        let result =
            tokio::task::spawn_blocking(move || query(&database.lock().unwrap_or_else(PoisonError::into_inner)));
        result.await.map_err(Problem::internal)?.map_err(Problem::internal)
    }
}

/// Returns a future that completes at Ctrl-C or SIGTERM.
fn interrupted() -> std::io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_close()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            Ok(()) = tokio::signal::ctrl_c() => {}
        }
    })
}
