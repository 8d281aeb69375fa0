//! Starts the threads that call the store.

use std::io;
use std::thread::{Builder, JoinHandle};

use tokio::runtime::Handle;

/// Starts a thread within the caller's tokio runtime, if it has one, so that the store can use `Handle::current`.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let runtime = Handle::try_current().ok();
    Builder::new().name(name.to_owned()).spawn(move || {
        let _within = runtime.as_ref().map(Handle::enter);
        run()
    })
}
