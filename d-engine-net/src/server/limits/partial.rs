//! Limits partially received requests: their total size, and how long each may take to arrive.
//!
//! A request that arrives in one piece, as nearly all do, is not counted. When the others hold too many bytes, the
//! oldest is rejected, so a deliberately slow client cannot crowd out the rest.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::api::ServerLimits;
use crate::sync::lock;

/// What a call takes besides its bytes: a task, and the buffers of the gRPC library.
pub(crate) const CALL_BYTES: usize = 8 << 10;
/// Between two looks for requests that take too long.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The requests of all clients that have arrived in part.
pub(crate) struct Partials {
    bytes_max: usize,
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By number, so the first one began first.
    requests: BTreeMap<u64, Partial>,
    next: u64,
    /// Of all that are not refused.
    bytes: usize,
}

struct Partial {
    since: Instant,
    bytes: usize,
    refused: Option<Refused>,
    waker: Option<Waker>,
}

/// Why the rest of a request is not waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    /// It took longer than the timeout.
    Slow,
    /// It was the oldest when all together held too many bytes.
    NoRoom,
}

impl Partials {
    pub(crate) fn new(limits: &ServerLimits) -> Self {
        Self { bytes_max: limits.partial_bytes, timeout: limits.receive_timeout, state: Mutex::default() }
    }

    /// Begins to count a request; returns its number.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = lock(&self.state);
        let number = state.next;
        state.next += 1;
        state.requests.insert(number, Partial { since: Instant::now(), bytes: 0, refused: None, waker: None });
        drop(state);
        self.add(number, CALL_BYTES);
        number
    }

    /// More bytes of a request have arrived.
    pub(crate) fn add(&self, number: u64, bytes: usize) {
        let mut state = lock(&self.state);
        let Some(request) = state.requests.get_mut(&number).filter(|request| request.refused.is_none()) else { return };
        request.bytes += bytes;
        state.bytes += bytes;
        if state.bytes <= self.bytes_max {
            return;
        }
        let State { requests, bytes, .. } = &mut *state;
        for oldest in requests.values_mut() {
            *bytes -= oldest.refuse(Refused::NoRoom);
            if *bytes <= self.bytes_max {
                break;
            }
        }
    }

    /// Whether the request is refused; otherwise its task is woken when it is.
    pub(crate) fn poll_refused(&self, number: u64, context: &Context<'_>) -> Poll<Refused> {
        let mut state = lock(&self.state);
        let Some(request) = state.requests.get_mut(&number) else { return Poll::Pending };
        match request.refused {
            Some(refused) => Poll::Ready(refused),
            None => {
                request.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// The request has arrived, or its call has ended.
    pub(crate) fn end(&self, number: u64) {
        let mut state = lock(&self.state);
        if let Some(request) = state.requests.remove(&number) {
            state.bytes -= request.bytes;
        }
    }

    /// Refuses requests that take too long; never returns.
    pub(crate) async fn refuse_slow_ones(&self) -> Infallible {
        let mut ticks = interval(SWEEP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.refuse_slower_than_allowed(ticks.tick().await);
        }
    }

    fn refuse_slower_than_allowed(&self, now: Instant) {
        let State { requests, bytes, .. } = &mut *lock(&self.state);
        for request in requests.values_mut().take_while(|request| now - request.since > self.timeout) {
            *bytes -= request.refuse(Refused::Slow);
        }
    }
}

impl Partial {
    /// The bytes that no longer count: its task frees them next.
    fn refuse(&mut self, why: Refused) -> usize {
        self.refused.get_or_insert(why);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        std::mem::take(&mut self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partials(partial_bytes: usize) -> Partials {
        Partials::new(&crate::wire::filled!(ServerLimits { partial_bytes }))
    }

    fn refused(partials: &Partials, number: u64) -> Option<Refused> {
        match partials.poll_refused(number, &Context::from_waker(Waker::noop())) {
            Poll::Ready(refused) => Some(refused),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_request_that_began_first_makes_room_for_the_others() {
        let partials = partials(100 + 3 * CALL_BYTES);
        let requests = [(); 3].map(|()| partials.begin());
        partials.add(requests[0], 60);
        partials.add(requests[2], 40);
        assert_eq!(requests.map(|number| refused(&partials, number)), [None; 3]);
        partials.add(requests[2], 1);
        assert_eq!(requests.map(|number| refused(&partials, number)), [Some(Refused::NoRoom), None, None]);
        partials.add(requests[0], 1000);
        requests.into_iter().for_each(|number| partials.end(number));
        assert_eq!(lock(&partials.state).bytes, 0);
    }

    #[test]
    fn a_request_that_takes_too_long_is_refused() {
        let partials = partials(1 << 20);
        let number = partials.begin();
        let now = Instant::now();
        partials.refuse_slower_than_allowed(now + partials.timeout / 2);
        assert_eq!(refused(&partials, number), None);
        partials.refuse_slower_than_allowed(now + partials.timeout * 2);
        assert_eq!(refused(&partials, number), Some(Refused::Slow));
    }
}
