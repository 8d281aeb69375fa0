//! Process metrics from the operating system. Fewer are available on systems other than Linux.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use d_engine_api::metrics::{Metric, Reporter};

use crate::host::{files_open, memory};
use crate::util::clock::{BootClock, Clock as _};
use crate::util::os;

/// In which the kernel gives times to programs, whatever its own ticks are.
const TICKS_PER_SECOND: f64 = 100.0;

static BUILD: Metric =
    Metric::count("d_engine_process_build_info", "always 1; the labels give the version and platform of this build");
static START: Metric = Metric::seconds(
    "d_engine_process_start_time_seconds",
    "start time of the process, in seconds since the Unix epoch",
);
static PROCESSOR: Metric = Metric::seconds("d_engine_process_cpu_seconds_total", "CPU time used, in whole seconds");
static MEMORY: Metric = Metric::bytes("d_engine_process_resident_memory_bytes", "resident memory size");
static OPEN_FILES: Metric = Metric::count("d_engine_process_open_fds", "open file descriptors");
static MAX_FILES: Metric = Metric::count("d_engine_process_max_fds", "maximum number of open file descriptors");

/// Reports what the nodes of this process have in common.
pub(crate) fn report_process() {
    let mut reporter = Reporter::of_process();
    let platform =
        [("version", env!("CARGO_PKG_VERSION")), ("os", std::env::consts::OS), ("arch", std::env::consts::ARCH)];
    reporter.gauge(&BUILD, &platform, 1.0);
    if let Some(used) = os::cpu_seconds() {
        reporter.counter(&PROCESSOR, &[]).absolute(used);
    }
    let limit = os::open_files_max();
    reporter.gauge(&MAX_FILES, &[], limit.map_or(f64::INFINITY, |limit| limit as f64));
    let [resident, files] = [memory::resident_and_swapped()[0], files_open()].map(|value| Some(value? as f64));
    for (metric, value) in [(&START, started_at()), (&MEMORY, resident), (&OPEN_FILES, files)] {
        if let Some(value) = value {
            reporter.gauge(metric, &[], value);
        }
    }
}

/// In seconds since 1970.
fn started_at() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The name in brackets may contain anything; the start is the 20th number behind it, in ticks since the system started.
    let ticks: f64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
    let booted = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.checked_sub(BootClock.now())?;
    Some(booted.as_secs_f64() + ticks / TICKS_PER_SECOND)
}
