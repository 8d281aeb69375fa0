//! The live requests that bulk work must not stall: puts, the events of a watch, and the handover of a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine::command::KvChange;
use d_engine::key_value::{Watch, Watched};
use d_engine::{Client, ClientOptions};
use three_nodes::Result;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, sleep_until, timeout};

use super::meter::WRITE_INTERVAL;

const KEY: &str = "live";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a waiter gets to join the queue.
const LOCK_HELD_FOR: Duration = Duration::from_millis(50);

/// Each list is sorted, and not empty.
pub(super) struct Latencies {
    pub(super) puts: Vec<Duration>,
    /// From the time at which a put was due until its event arrives.
    pub(super) events: Vec<Duration>,
    /// From the start of a release until the waiter has the lock.
    pub(super) handovers: Vec<Duration>,
}

/// Measures a client of the node at `address` while `work` runs. It has its own thread, so that the client of `work` cannot delay it.
pub(super) async fn during(address: &str, work: impl Future<Output = Result<()>>) -> Result<Latencies> {
    let address = address.to_owned();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let (ready, is_ready) = oneshot::channel();
    let measured = spawn_blocking(move || {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
        runtime.block_on(measure(address, ready, &stopped)).map_err(|why| format!("a live request failed: {why}"))
    });
    let worked = if is_ready.await.is_ok() { work.await } else { Ok(()) };
    stop.store(true, Ordering::Relaxed);
    let latencies = measured.await?;
    worked?;
    Ok(latencies?)
}

async fn measure(address: String, ready: oneshot::Sender<()>, stop: &AtomicBool) -> Result<Latencies> {
    let client = Client::with_options([address], ClientOptions::default().timeout(TIMEOUT))?;
    let revision = client.put(KEY, "").await?.revision;
    let mut watcher = client.watch(Watch::key(KEY).since(revision + 1)).await?;
    let _ = ready.send(());
    let started = Instant::now();
    let listen = async {
        let mut latencies = Vec::new();
        loop {
            let Watched::Changes { changes, .. } = timeout(TIMEOUT, watcher.next()).await?? else { continue };
            for change in changes {
                let KvChange::Put { record, .. } = change else { return Result::Ok(latencies) };
                let number = u32::from_le_bytes(record.value[..].try_into()?);
                latencies.push((started + WRITE_INTERVAL * number).elapsed());
            }
        }
    };
    let (mut puts, mut events, mut handovers) =
        tokio::try_join!(write(&client, started, stop), listen, hand_over(&client, stop))?;
    if events.len() != puts.len() {
        return Err(format!("{} puts caused {} events", puts.len(), events.len()).into());
    }
    [&mut puts, &mut events, &mut handovers].into_iter().for_each(|latencies| latencies.sort_unstable());
    Ok(Latencies { puts, events, handovers })
}

/// Starts numbered puts at a fixed rate, and finally deletes the key.
async fn write(client: &Client, started: Instant, stop: &AtomicBool) -> Result<Vec<Duration>> {
    let mut puts = JoinSet::new();
    for number in (0u32..).take_while(|number| *number == 0 || !stop.load(Ordering::Relaxed)) {
        let due = started + WRITE_INTERVAL * number;
        sleep_until(due.into()).await;
        let client = client.clone();
        puts.spawn(async move { client.put(KEY, number.to_le_bytes().to_vec()).await.map(|_| due.elapsed()) });
    }
    let latencies: std::result::Result<Vec<_>, _> = puts.join_all().await.into_iter().collect();
    client.delete(KEY).await?;
    Ok(latencies?)
}

async fn hand_over(client: &Client, stop: &AtomicBool) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    let mut held = client.lock("lock", TIMEOUT).await?;
    while latencies.is_empty() || !stop.load(Ordering::Relaxed) {
        let release_at = Instant::now() + LOCK_HELD_FOR;
        let release = async move {
            sleep(LOCK_HELD_FOR).await;
            held.release().await
        };
        let (next, released) = tokio::join!(timeout(TIMEOUT, client.lock("lock", TIMEOUT)), release);
        released?;
        held = next??;
        latencies.push(release_at.elapsed());
    }
    held.release().await?;
    Ok(latencies)
}
