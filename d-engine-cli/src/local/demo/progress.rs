//! The demo's progress on standard error: a bar on a terminal, plain lines elsewhere.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;

use crate::common::output::{print_error, progress_bar};
use crate::common::text::thousands;

/// Number of plain lines per step.
const PLAIN_PARTS: u64 = 4;

/// Counts the requests of one step; clones share the count.
#[derive(Clone)]
pub(super) struct Progress {
    step: &'static str,
    total: u64,
    done: Arc<AtomicU64>,
    bar: Option<ProgressBar>,
}

impl Progress {
    pub(super) fn new(step: &'static str, total: u64) -> Self {
        let bar = progress_bar(total, "{msg:<6} {bar:40} {human_pos}/{human_len}  {per_sec}");
        Self { step, total, done: Arc::default(), bar: bar.map(|bar| bar.with_message(step)) }
    }

    pub(super) fn add(&self, count: u64) {
        let done = self.done.fetch_add(count, Ordering::Relaxed) + count;
        let part = |done: u64| done * PLAIN_PARTS / self.total.max(1);
        if let Some(bar) = &self.bar {
            bar.set_position(done);
        } else if done < self.total && part(done) > part(done - count) {
            print_error(format_args!("{}: {} of {}", self.step, thousands(done), thousands(self.total)));
        }
    }

    pub(super) fn finish(&self, took: Duration) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        let done = self.done.load(Ordering::Relaxed);
        let (count, rate, seconds) = (thousands(done), thousands(super::rate(done, took)), took.as_secs_f64());
        print_error(format_args!("{}: {count} in {seconds:.1} s, {rate} requests/s", self.step));
    }
}
