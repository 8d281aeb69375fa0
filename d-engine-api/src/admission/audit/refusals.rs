//! Rate limiting of refusals in the audit log. Each source has its own allowance, so that a flood cannot hide other refusals.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use d_engine_core::sync::lock;

use super::{Action, Event};

const WINDOW: Duration = Duration::from_secs(60);
/// The number of refusals per source and window that are all logged. After that, only the 16th, the 32nd and so on are, so that the log
/// shows the size of a flood without a timer.
const LOGGED_MAX: u64 = 8;
/// Once a window has this many sources, further ones are told apart by user only. At twice as many, they share one allowance.
const SOURCES_MAX: usize = 256;

/// An address, and the user if the caller is authenticated.
type Source = (Option<IpAddr>, Option<String>);

/// The refusals of one port in the current window.
#[derive(Default)]
pub(in crate::admission) struct Refusals(Mutex<Window>);

#[derive(Default)]
struct Window {
    ends: Option<Instant>,
    counts: HashMap<Source, Count>,
}

#[derive(Default)]
struct Count {
    total: u64,
    /// Since the last line of this source.
    suppressed: u64,
}

impl Refusals {
    pub(super) fn log(&self, event: &Event, reason: &str) {
        let source = (event.from.map(|from| from.ip()), event.who.clone());
        let due = lock(&self.0).count(source, Instant::now());
        if let Some(suppressed) = due {
            event.log("refused", Some(reason), (suppressed > 0).then_some(suppressed));
        }
    }
}

impl Window {
    /// Counts a refusal. If it is to be logged, returns how many were suppressed before it.
    fn count(&mut self, mut source: Source, now: Instant) -> Option<u64> {
        if self.ends.is_none_or(|ends| now >= ends) {
            self.close();
            self.ends = Some(now + WINDOW);
        }
        if self.counts.len() >= SOURCES_MAX && !self.counts.contains_key(&source) {
            source.0 = None;
        }
        if self.counts.len() >= 2 * SOURCES_MAX && !self.counts.contains_key(&source) {
            source.1 = None;
        }
        let count = self.counts.entry(source).or_default();
        count.total += 1;
        if count.total <= LOGGED_MAX || count.total.is_power_of_two() {
            return Some(std::mem::take(&mut count.suppressed));
        }
        count.suppressed += 1;
        None
    }

    /// Logs the counts that no line has reported yet.
    fn close(&mut self) {
        for ((ip, who), count) in self.counts.drain().filter(|(_, count)| count.suppressed > 0) {
            let from = ip.map(|ip| SocketAddr::new(ip, 0));
            Event { who, auth: "any", from, action: Action::new("summary") }.log(
                "refused",
                None,
                Some(count.suppressed),
            );
        }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(address: u32, user: Option<&str>) -> Source {
        (Some(IpAddr::from(address.to_be_bytes())), user.map(str::to_owned))
    }

    #[test]
    fn a_flood_is_counted_in_few_lines_and_hides_no_other_source() {
        let (mut window, now) = (Window::default(), Instant::now());
        let lines: Vec<_> = (0..1_024).filter_map(|_| window.count(source(1, None), now)).collect();
        assert_eq!((lines.len(), lines.iter().sum::<u64>()), (15, 1_024 - 15));
        assert_eq!(window.count(source(1, None), now), None);
        assert_eq!(window.count(source(2, None), now), Some(0));
        assert_eq!(window.count(source(1, Some("app")), now), Some(0));
        assert_eq!(window.count(source(1, None), now + WINDOW), Some(0));
    }

    #[test]
    fn many_addresses_take_bounded_memory_and_hide_no_user() {
        let (mut window, now) = (Window::default(), Instant::now());
        let lines = (0..100_000).filter_map(|address| window.count(source(address, None), now)).count();
        assert!(window.counts.len() == SOURCES_MAX + 1 && lines < SOURCES_MAX + 30, "{lines}");
        assert_eq!(window.count(source(u32::MAX, Some("app")), now), Some(0));
    }
}
