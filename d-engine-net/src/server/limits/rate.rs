//! The optional limit on requests per second from one IP address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;

use tokio::time::Instant;

use crate::sync::lock;

/// Addresses after which those that have been silent for a second are forgotten.
const KNOWN_MAX: usize = 1024;

/// What each address may still ask for. A second's worth of requests may come at once.
pub(crate) struct Rates {
    /// 0: any number.
    per_s: u32,
    left: Mutex<HashMap<IpAddr, Left>>,
}

struct Left {
    requests: f64,
    at: Instant,
}

impl Rates {
    pub(crate) fn new(per_s: u32) -> Self {
        Self { per_s, left: Mutex::default() }
    }

    /// Counts one request; an error says why it is refused.
    pub(crate) fn take(&self, from: Option<IpAddr>) -> Result<(), String> {
        from.filter(|from| self.per_s > 0 && !from.is_unspecified())
            .map_or(Ok(()), |from| self.take_at(from, Instant::now()))
    }

    fn take_at(&self, from: IpAddr, now: Instant) -> Result<(), String> {
        let most = f64::from(self.per_s);
        let mut left = lock(&self.left);
        if left.len() >= KNOWN_MAX && !left.contains_key(&from) {
            left.retain(|_, left| (now - left.at).as_secs() == 0);
        }
        let left = left.entry(from).or_insert(Left { requests: most, at: now });
        left.requests = (left.requests + (now - left.at).as_secs_f64() * most).min(most);
        left.at = now;
        if left.requests < 1.0 {
            return Err(format!(
                "{from} exceeded this node's rate limit of {} requests per second (limits.max_requests_per_s)",
                self.per_s
            ));
        }
        left.requests -= 1.0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_address_has_its_own_rate() {
        let (rates, now) = (Rates::new(10), Instant::now());
        let count = |last, now| (0..100).filter(|_| rates.take_at([10, 0, 0, last].into(), now).is_ok()).count();
        assert_eq!([count(1, now), count(1, now), count(2, now)], [10, 0, 10]);
        assert_eq!(count(1, now + Duration::from_millis(500)), 5);
        assert!(Rates::new(0).take(Some([10, 0, 0, 1].into())).is_ok());
    }
}
