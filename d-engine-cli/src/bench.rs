//! `bench`: measures the throughput and latency of a running cluster through one client, in a closed or open loop.
//!
//! All its keys have one prefix and are removed at the end. Do not use it on a cluster that others depend on.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use d_engine_harness::load::{Figures, Load};
use d_engine_harness::plot::{Bar, Group, Page, bars};
use d_engine_net::{Client, ClientError, ClientOptions, Delete, ReadMode};
use serde_json::json;

use crate::common::client::ClientArguments;
use crate::common::failure::{Exit, Failure, OrFail as _};
use crate::common::input::{quoted, seconds};
use crate::common::output::{Format, make_room_for, print, print_error, write_report};
use crate::common::signals::interrupted;
use crate::common::text::counted;

/// Concurrent writes before the measurement.
const FILL_TASKS: u32 = 200;

#[derive(Debug, Args)]
pub(crate) struct Bench {
    /// Comma-separated list of workloads; each workload is measured in a separate run
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Work::Put, Work::Get])]
    works: Vec<Work>,
    /// Comma-separated list of concurrent client counts; each count is measured in a separate run
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [1, 10, 100])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: Vec<u32>,
    /// Fixed rate in requests per second (open loop). By default, each client waits for a response before sending its next request
    /// (closed loop)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    rate: Option<u64>,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    value_size: u32,
    /// Number of keys to write before measuring
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// Prefix for the benchmark's keys; every key with this prefix is deleted at the end
    #[arg(long, default_value = "d-engine-bench/", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: String,
    /// Duration of each round in seconds
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds(0.1, 3600.0))]
    duration: Duration,
    /// Number of rounds per run, not counting one warm-up round
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Also writes an HTML report with plots to this file; use - to write the report to standard output and the results to standard
    /// error
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArguments,
}

/// One kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Work {
    /// Overwrites an existing key
    Put,
    /// Linearizable read
    Get,
    /// Lease read, if the nodes have lease reads enabled
    GetLease,
    /// Local read on a single node
    GetLocal,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::GetLease => "get-lease",
            Self::GetLocal => "get-local",
        }
    }
}

/// Makes the calls.
struct Caller {
    client: Client,
    prefix: String,
    keys: u32,
    value: Bytes,
}

impl Caller {
    async fn call(&self, work: Work, random: u64) -> Result<(), ClientError> {
        let key = format!("{}{:08}", self.prefix, random % u64::from(self.keys));
        match work {
            Work::Put => self.client.put(key, self.value.clone()).await.map(drop),
            Work::Get => self.client.get(key).await.map(drop),
            Work::GetLease => self.client.get_in_mode(key, ReadMode::Lease).await.map(drop),
            Work::GetLocal => self.client.get_local(key).await.map(drop),
        }
    }

    async fn fill(self: &Arc<Self>) -> Result<(), ClientError> {
        for first in (0..self.keys).step_by(FILL_TASKS as usize) {
            let last = self.keys.min(first.saturating_add(FILL_TASKS));
            let mut puts = tokio::task::JoinSet::new();
            for key in first..last {
                let caller = Arc::clone(self);
                puts.spawn(async move { caller.call(Work::Put, key.into()).await });
            }
            while let Some(put) = puts.join_next().await {
                put.unwrap_or(Err(ClientError::Unknown))?;
            }
        }
        Ok(())
    }
}

/// Loads the cluster, and removes what it wrote, interrupted or not.
pub(crate) async fn bench(arguments: Bench) -> Result<(), Failure> {
    make_room_for(arguments.report.as_deref());
    let client = arguments.client.connect_with(ClientOptions::default())?;
    let caller = Arc::new(Caller {
        client: client.clone(),
        prefix: arguments.prefix.clone(),
        keys: arguments.keys,
        value: vec![b'v'; arguments.value_size as usize].into(),
    });
    let found = tokio::select! {
        found = measure(&arguments, &caller) => found,
        () = interrupted() => Err(Failure::new("interrupted").next("d-engine bench")),
    };
    let removed = client.delete_range(Delete::prefix(arguments.prefix.clone())).await;
    // Otherwise the nodes keep the session until it expires.
    let _ = client.close_session().await;
    // The figures are shown even if the keys could not be removed.
    show(&arguments, &found?)?;
    removed.map(drop).map_err(|error| {
        let check = format!("d-engine delete --prefix {}", quoted(&arguments.prefix));
        Failure {
            exit: Exit::Unknown,
            ..Failure::new(format!("cannot delete the benchmark's keys: {error}")).next(check)
        }
    })
}

async fn measure(arguments: &Bench, caller: &Arc<Caller>) -> Result<Vec<Figures>, Failure> {
    let filled = caller.fill().await.map_err(|error| format!("cannot write the benchmark's keys: {error}"));
    filled.or_try("d-engine status")?;
    if arguments.client.output == Format::Table {
        print(Figures::HEADINGS);
    }
    let mut all = Vec::new();
    for &work in &arguments.works {
        for &clients in &arguments.clients {
            let load = Load {
                clients: clients as usize,
                rate: arguments.rate,
                round: arguments.duration,
                rounds: arguments.rounds as usize,
            };
            let caller = Arc::clone(caller);
            let run = load.run(move |random| {
                let caller = Arc::clone(&caller);
                async move { caller.call(work, random).await }
            });
            let figures = run.await.map_err(Failure::new)?.named("client", work.name());
            if arguments.client.output == Format::Table {
                print(figures.line());
            }
            all.push(figures);
        }
    }
    Ok(all)
}

fn show(arguments: &Bench, found: &[Figures]) -> Result<(), Failure> {
    match arguments.client.output {
        // Printed as it was measured.
        Format::Table => {}
        Format::Json => print(json!({ "bench": found.iter().map(Figures::json).collect::<Vec<_>>() })),
        Format::Plain => {
            for figures in found {
                let (p50, p99) = figures.latencies_ns();
                let (work, clients) = (figures.work(), figures.clients());
                print(format_args!("{work}\t{clients}\t{:.0}\t{p50}\t{p99}", figures.median()));
            }
        }
    }
    if let Some(path) = &arguments.report {
        write_report(path, &page(arguments, found)).map_err(Failure::new)?;
    }
    if let Some(error) = found.iter().find_map(Figures::first_error) {
        print_error(format_args!("some requests failed; first error: {error}"));
    }
    Ok(())
}

fn page(arguments: &Bench, found: &[Figures]) -> String {
    let mut page = Page::new("d-engine cluster benchmark");
    page.paragraph(&format!(
        "{}, {}-byte values, {} of {} s per run. All requests share one client instance, connected to {}.",
        counted(arguments.keys.into(), "key"),
        arguments.value_size,
        counted(arguments.rounds.into(), "round"),
        arguments.duration.as_secs_f64(),
        arguments.client.endpoints.join(", ")
    ));
    let groups = |bar: &dyn Fn(&Figures, &str) -> Bar| -> Vec<Group> {
        let of_work = |work: &Work| {
            let mine = found.iter().filter(|figures| figures.work() == work.name());
            let bars = mine.map(|figures| bar(figures, &counted(figures.clients() as u64, "client")));
            Group { name: work.name().to_owned(), bars: bars.collect() }
        };
        arguments.works.iter().map(of_work).collect()
    };
    let rates = groups(&|figures, label| {
        let (min, max) = figures.extremes();
        Bar::new(label, figures.median()).range(min, max)
    });
    page.plot(&bars("Throughput (thin lines show the range across rounds)", "requests/s", &rates));
    let latencies = groups(&|figures, label| {
        let (p50, p99) = figures.latencies_ns();
        #[allow(clippy::cast_precision_loss, reason = "a bar for people")]
        let micros = |nanos: u64| nanos as f64 / 1e3;
        Bar::new(label, micros(p50)).range(micros(p50), micros(p99))
    });
    page.plot(&bars("Latency (thin lines extend to the 99th percentile)", "µs, median", &latencies));
    page.html()
}
