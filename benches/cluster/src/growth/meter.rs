//! Measures a call: its time, the growth of the node's memory, and the latency of another client's writes meanwhile.

use std::cell::RefCell;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine::Client;
use d_engine_harness::processes::Usage;
use three_nodes::Result;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use crate::processes::settle;
use crate::report::mib;

/// The writer starts a put this often, whether or not the earlier ones have completed, so that a stall counts in full.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_millis(4);
/// A call that can be repeated is repeated for this long.
const REPEAT_FOR: Duration = Duration::from_millis(100);

pub(super) struct Meter {
    pid: u32,
    writer: Client,
    /// The writer has its own thread, so that decoding a large response does not delay it. `None` only while dropping.
    runtime: Option<Runtime>,
    rows: RefCell<Vec<Row>>,
}

pub(super) struct Row {
    pub(super) name: String,
    pub(super) cost: std::result::Result<Cost, String>,
}

pub(super) struct Cost {
    /// The median, if the call was repeated.
    time: Duration,
    /// The peak of the resident memory, minus its size before the call.
    memory_bytes: u64,
    writer_p99: Duration,
}

impl Meter {
    pub(super) fn new(pid: u32, writer: Client) -> Result<Self> {
        let runtime = Some(Builder::new_multi_thread().worker_threads(1).enable_all().build()?);
        Ok(Self { pid, writer, runtime, rows: RefCell::default() })
    }

    /// Measures a call that is repeated if it is quick, and returns its time in seconds.
    pub(super) async fn repeat<T, E: Display>(
        &self,
        name: &str,
        call: impl AsyncFn() -> std::result::Result<T, E>,
    ) -> f64 {
        let repeated = async {
            let (started, mut times) = (Instant::now(), Vec::new());
            while times.is_empty() || started.elapsed() < REPEAT_FOR {
                times.push(time(call()).await?);
            }
            times.sort_unstable();
            Ok(times[times.len() / 2])
        };
        self.measure(name, repeated).await
    }

    pub(super) async fn once<T, E: Display>(&self, name: &str, call: impl Future<Output = std::result::Result<T, E>>) {
        self.measure(name, time(call)).await;
    }

    async fn measure(&self, name: &str, timed: impl Future<Output = std::result::Result<Duration, String>>) -> f64 {
        let (before, stop) = (self.resident_bytes(), Arc::new(AtomicBool::new(false)));
        let runtime = self.runtime.as_ref().expect("the meter has not been dropped");
        let writer = runtime.spawn(write(self.writer.clone(), self.pid, Arc::clone(&stop)));
        let time = timed.await;
        stop.store(true, Ordering::Relaxed);
        let written = writer.await.unwrap_or_else(|error| Err(error.to_string()));
        let cost = time.and_then(|time| {
            let (writer_p99, peak) = written.map_err(|why| format!("the concurrent writer failed: {why}"))?;
            Ok(Cost { time, memory_bytes: peak.saturating_sub(before), writer_p99 })
        });
        let seconds = cost.as_ref().map_or(f64::NAN, |cost| cost.time.as_secs_f64());
        let row = Row { name: name.to_owned(), cost };
        eprintln!("| {name} |{} {}", row.cells(), row.cost.as_ref().err().map_or("", String::as_str));
        self.rows.borrow_mut().push(row);
        seconds
    }

    /// Waits until the node uses less than a quarter of a core, for at most 10 s: on a slow machine, the writer alone uses more.
    pub(super) async fn settle(&self) -> Result<()> {
        settle(&[self.pid], Duration::from_secs(10)).await.map(drop)
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        resident_bytes(self.pid)
    }

    pub(super) fn into_rows(self) -> Vec<Row> {
        self.rows.take()
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        // A runtime cannot be dropped inside another one.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Row {
    /// The three figures as cells of a Markdown table.
    pub(super) fn cells(&self) -> String {
        let Ok(Cost { time, memory_bytes, writer_p99 }) = &self.cost else { return " failed | | |".to_owned() };
        let ms = |time: &Duration| time.as_secs_f64() * 1e3;
        format!(" {:.1} | {:.0} | {:.0} |", ms(time), mib(*memory_bytes), ms(writer_p99))
    }
}

async fn time<T, E: Display>(
    call: impl Future<Output = std::result::Result<T, E>>,
) -> std::result::Result<Duration, String> {
    const LIMIT: Duration = Duration::from_secs(60);
    let started = Instant::now();
    let result = tokio::time::timeout(LIMIT, call).await.map_err(|_| "no result within a minute")?;
    result.map(|_| started.elapsed()).map_err(|error| error.to_string())
}

/// Writes until `stop` is set. Returns the 99th percentile of the latency, and the node's peak resident memory.
async fn write(client: Client, pid: u32, stop: Arc<AtomicBool>) -> std::result::Result<(Duration, u64), String> {
    let (mut puts, mut due, mut peak) = (JoinSet::new(), Instant::now(), 0);
    while puts.is_empty() || !stop.load(Ordering::Relaxed) {
        let client = client.clone();
        puts.spawn(async move { client.put("writer", "").await.map(|_| due.elapsed()) });
        due += WRITE_INTERVAL;
        sleep_until(due.into()).await;
        peak = peak.max(resident_bytes(pid));
    }
    let latencies: std::result::Result<Vec<_>, _> = puts.join_all().await.into_iter().collect();
    let mut latencies = latencies.map_err(|error| error.to_string())?;
    latencies.sort_unstable();
    Ok((latencies[latencies.len() * 99 / 100], peak))
}

fn resident_bytes(pid: u32) -> u64 {
    Usage::of(pid).map_or(0, |usage| usage.resident_bytes)
}
