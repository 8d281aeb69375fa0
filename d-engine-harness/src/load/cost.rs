//! CPU time and context switches of processes.

use std::fs;
use std::ops::AddAssign;
use std::time::Duration;

use crate::processes::Usage;
#[cfg(unix)]
use rustix::time::{ClockId, clock_gettime};

/// Processor time and context switches.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// User and system time.
    pub processor: Duration,
    /// Context switches of the threads that exist, voluntary or not; 0 without `/proc`.
    pub switches: u64,
}

impl Cost {
    /// Of this process, since its start.
    #[must_use]
    #[cfg(unix)]
    pub fn of_this_process() -> Self {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        let processor = Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0));
        Self { processor, switches: switches("self") }
    }

    /// Returns zero, because the cost is not measured on Windows.
    #[must_use]
    #[cfg(windows)]
    pub fn of_this_process() -> Self {
        Self::default()
    }

    /// Of another process, since its start; zero if it has ended.
    #[must_use]
    pub fn of(process: u32) -> Self {
        let processor = Usage::of(process).map(|usage| usage.cpu).unwrap_or_default();
        Self { processor, switches: switches(&process.to_string()) }
    }

    /// The difference to an earlier measurement.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            processor: self.processor.saturating_sub(before.processor),
            // The count can fall: it does not include threads that have ended.
            switches: self.switches.saturating_sub(before.switches),
        }
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.processor += other.processor;
        self.switches += other.switches;
    }
}

fn switches(process: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let counts = |status: String| -> u64 {
        let lines = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
        lines.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
    };
    threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok()).map(counts).sum()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn the_cost_of_this_process_is_the_same_by_its_clock_and_by_proc() {
        let wait = || std::thread::sleep(Duration::from_millis(1));
        let before = (Cost::of_this_process(), Cost::of(std::process::id()));
        let begun = std::time::Instant::now();
        while begun.elapsed() < Duration::from_millis(200) {
            std::hint::black_box(0);
        }
        // When the thread of another test exits, its switches leave the count. A thousand outweigh those.
        (0..1000).for_each(|_| wait());
        let (within, without) = (Cost::of_this_process().since(before.0), Cost::of(std::process::id()).since(before.1));
        assert!(within.switches >= 20 && without.switches >= 20, "{within:?} {without:?}");
        assert!(within.processor.abs_diff(without.processor) < Duration::from_millis(500), "{within:?} {without:?}");
    }
}
