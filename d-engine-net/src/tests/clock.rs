//! Timeouts that are reliable on a busy machine.

use std::time::Duration;

use tokio::task::spawn_blocking;

/// The time limit for anything that must not hang.
pub(crate) const HANG_GUARD: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(10);

/// Runs `work` with tokio's clock paused, and panics if it needs more than `limit` on that clock.
///
/// The clock advances by one tick at a time, no faster than real time, and the runtime polls its sockets and tasks between
/// ticks. A stalled thread or a slow build therefore uses up neither `limit` nor any timeout inside `work`. Requires a
/// current-thread runtime whose clock is not paused yet.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> T {
    tokio::time::pause();
    // While a blocking task runs, tokio does not skip ahead to the next timer.
    let (hold, held) = std::sync::mpsc::channel::<()>();
    spawn_blocking(move || held.recv());
    let clock = async {
        for _ in 0..limit.as_millis() / TICK.as_millis() {
            spawn_blocking(|| std::thread::sleep(TICK)).await.unwrap();
            tokio::time::advance(TICK).await;
        }
    };
    let output = tokio::select! {
        biased;
        output = work => output,
        () = clock => panic!("not finished within {limit:?}"),
    };
    tokio::time::resume();
    drop(hold);
    output
}

/// Runs `work`, which must not sleep, with tokio's clock stopped, so that even a timeout of a few ticks cannot expire.
pub(crate) async fn frozen<T>(work: impl Future<Output = T>) -> T {
    tokio::time::pause();
    let (hold, held) = std::sync::mpsc::channel::<()>();
    let output = tokio::select! {
        output = work => output,
        _ = spawn_blocking(move || held.recv_timeout(HANG_GUARD)) => panic!("not finished within {HANG_GUARD:?}"),
    };
    tokio::time::resume();
    drop(hold);
    output
}

/// Runs `work` on the clock of [`within`], for tests in which a short timeout must not expire.
pub(crate) async fn steadily<T>(work: impl Future<Output = T>) -> T {
    within(HANG_GUARD, work).await
}
