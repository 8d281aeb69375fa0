//! The latest results of commands that other nodes proposed, in case the proposer's disk is too slow for it to apply them.

use std::collections::VecDeque;

use bytes::Bytes;
use d_engine_core::LogId;

/// Limits on the retained results. A write whose result has been dropped waits for the proposer's own disk.
const RESULTS_MAX: usize = 1 << 14;
const BYTES_MAX: usize = 8 << 20;

/// Results in log order. The oldest are dropped first.
#[derive(Default)]
pub(crate) struct RecentResults {
    results: VecDeque<(LogId, Bytes)>,
    bytes: usize,
}

impl RecentResults {
    pub(crate) fn push(&mut self, at: LogId, response: Bytes) {
        self.bytes += response.len();
        while (self.results.len() >= RESULTS_MAX || self.bytes > BYTES_MAX)
            && let Some((_, oldest)) = self.results.pop_front()
        {
            self.bytes -= oldest.len();
        }
        self.results.push_back((at, response));
    }

    /// Returns the retained results of entries `first..=last`, as runs of consecutive entries from one term.
    pub(crate) fn runs(&self, first: u64, last: u64) -> Vec<(LogId, Vec<Bytes>)> {
        let start = self.results.partition_point(|(at, _)| at.index < first);
        let mut runs: Vec<(LogId, Vec<Bytes>)> = Vec::new();
        for (at, response) in self.results.range(start..).take_while(|(at, _)| at.index <= last) {
            match runs.last_mut() {
                Some((run, responses)) if *at == LogId::new(run.term, run.index + responses.len() as u64) => {
                    responses.push(response.clone());
                }
                _ => runs.push((*at, vec![response.clone()])),
            }
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(recent: &RecentResults, first: u64, last: u64) -> Vec<(u64, u64, usize)> {
        recent.runs(first, last).iter().map(|(at, responses)| (at.term, at.index, responses.len())).collect()
    }

    #[test]
    fn a_run_ends_at_a_gap_or_a_new_term() {
        let mut recent = RecentResults::default();
        for (term, index) in [(1, 2), (1, 3), (1, 4), (1, 6), (2, 7), (2, 8)] {
            recent.push(LogId::new(term, index), Bytes::new());
        }
        assert_eq!(shape(&recent, 3, 7), [(1, 3, 2), (1, 6, 1), (2, 7, 1)]);
        assert_eq!(shape(&recent, 9, 3), []);
    }

    #[test]
    fn the_oldest_results_are_dropped_at_either_limit() {
        let mut recent = RecentResults::default();
        let last = RESULTS_MAX as u64 + 10;
        (1..=last).for_each(|index| recent.push(LogId::new(1, index), Bytes::from_static(b"x")));
        assert_eq!(shape(&recent, 0, u64::MAX), [(1, 11, RESULTS_MAX)]);
        recent.push(LogId::new(1, last + 1), vec![0; BYTES_MAX - 1].into());
        assert_eq!(shape(&recent, 0, u64::MAX), [(1, last, 2)]);
    }
}
