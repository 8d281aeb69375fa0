//! A node's threads, which are named, joined with a timeout, and have their panics caught.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::task::JoinError;

/// The interval between checks of whether a thread has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Runs `work`; a panic becomes its message. The caller does not use any more what the work was changing.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| message(&*panic))
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "unknown".to_owned())
}

/// Starts a thread within the caller's runtime, so that a store can use `Handle::current`. If `run` panics, `on_panic` gets the reason.
pub(crate) fn spawn(
    name: String,
    run: impl FnOnce() + Send + 'static,
    on_panic: impl FnOnce(String) + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let runtime = Handle::try_current().ok();
    std::thread::Builder::new().name(name.clone()).spawn(move || {
        let _within = runtime.as_ref().map(Handle::enter);
        if let Err(what) = catch(run) {
            tracing::error!(thread = name, what, "a node thread panicked");
            on_panic(format!("its thread {name} panicked: {what}"));
        }
    })
}

tokio::task_local! {
    /// Each [`spawn_blocking`] holds a clone until its result is taken or dropped.
    pub(crate) static BLOCKING_WORK: std::sync::Arc<()>;
}

/// Runs `work` on tokio's blocking pool. It starts at once, and continues if the future is dropped.
///
/// tokio compiles its task machinery again for each type of closure and result, so both are boxed.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let held = BLOCKING_WORK.try_with(Clone::clone).ok();
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new((work(), held)));
    let task = tokio::task::spawn_blocking(work);
    async move {
        Ok(task.await?.downcast::<(T, Option<std::sync::Arc<()>>)>().expect("the task returns the result of `work`").0)
    }
}

/// Joins the threads that end in time; returns the names of the others. Polls, because a join cannot be given up, not even by the
/// end of the application's runtime.
pub(crate) async fn join_all(threads: Vec<JoinHandle<()>>, within: Duration) -> Vec<String> {
    let until = Instant::now() + within;
    while !threads.iter().all(JoinHandle::is_finished) && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    join_all_blocking(threads, Duration::ZERO)
}

/// [`join_all`] for where nothing can be awaited.
pub(crate) fn join_all_blocking(threads: Vec<JoinHandle<()>>, within: Duration) -> Vec<String> {
    let until = Instant::now() + within;
    while !threads.iter().all(JoinHandle::is_finished) && Instant::now() < until {
        std::thread::sleep(POLL_INTERVAL / 5);
    }
    let (finished, hanging): (Vec<_>, _) = threads.into_iter().partition(JoinHandle::is_finished);
    // A panic was caught and reported inside.
    finished.into_iter().for_each(|thread| drop(thread.join()));
    hanging.iter().map(|thread| thread.thread().name().unwrap_or("unnamed").to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thread_that_hangs_is_named_and_not_waited_for() {
        let (release, hangs) = std::sync::mpsc::channel::<()>();
        let threads = vec![
            spawn("hangs".into(), move || while hangs.recv().is_ok() {}, |_| ()).unwrap(),
            spawn("ends".into(), || (), |_| ()).unwrap(),
        ];
        while !threads[1].is_finished() {
            tokio::task::yield_now().await;
        }
        assert_eq!(join_all(threads, Duration::from_millis(20)).await, ["hangs"]);
        drop(release);
    }
}
