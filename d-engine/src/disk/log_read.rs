//! Reads old log entries for consensus, and guarantees a reply whatever happens.

use std::ops::RangeInclusive;
use std::sync::Arc;

use d_engine_core::{Entry, Error, LogStore};
use d_engine_raft::Event;
use tokio::runtime::Handle;

use crate::event_loop::EventLoop;

/// A read that consensus waits for.
pub(crate) struct LogRead {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) range: RangeInclusive<u64>,
    pub(crate) max_bytes: usize,
    pub(crate) reply: ReadReply,
}

impl LogRead {
    /// Reads and replies, blocking the thread. Returns the error if the entries are damaged.
    pub(crate) fn run(self, runtime: &Handle) -> Option<Error> {
        let Self { log, range, max_bytes, reply } = self;
        let read = runtime.block_on(log.read_limited(range.clone(), max_bytes));
        // Released before the reply: a shutdown waits for both.
        drop(log);
        match read {
            Ok(entries) => reply.send(Ok(entries)),
            Err(error) => {
                reply.send(Err(error.to_string()));
                if matches!(error, Error::Corrupt { .. }) {
                    return Some(error);
                }
                tracing::warn!(%error, first = range.start(), last = range.end(), "failed to read log entries");
            }
        }
        None
    }
}

/// Sends the reply to consensus. Dropped without one, by a panic or by the end of the application's runtime, it reports that: a message
/// that waits for the entries would hold back all later ones.
pub(crate) struct ReadReply {
    events: Arc<EventLoop>,
    ticket: Option<u64>,
}

impl ReadReply {
    pub(crate) fn new(events: Arc<EventLoop>, ticket: u64) -> Self {
        Self { events, ticket: Some(ticket) }
    }

    fn send(mut self, entries: Result<Vec<Entry>, String>) {
        if let Some(ticket) = self.ticket.take() {
            self.events.report(Event::LogRead { ticket, entries });
        }
    }
}

impl Drop for ReadReply {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            tracing::warn!(ticket, "a log read was interrupted");
            self.events.report(Event::LogRead { ticket, entries: Err("the read was interrupted".into()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use d_engine_core::LogId;

    use crate::event_loop::{Bounds, Event as LoopEvent};

    /// Fails with the error of the test.
    struct Sick(fn() -> Error);

    #[async_trait]
    impl LogStore for Sick {
        async fn persist_entries(&self, _: Vec<Entry>) -> Result<(), Error> {
            Err(self.0())
        }
        async fn entry(&self, _: u64) -> Result<Option<Entry>, Error> {
            Err(self.0())
        }
        async fn get_entries(&self, _: RangeInclusive<u64>) -> Result<Vec<Entry>, Error> {
            Err(self.0())
        }
        async fn purge(&self, _: LogId) -> Result<(), Error> {
            Err(self.0())
        }
        async fn truncate(&self, _: u64) -> Result<(), Error> {
            Err(self.0())
        }
        async fn flush(&self) -> Result<(), Error> {
            Err(self.0())
        }
        async fn reset(&self) -> Result<(), Error> {
            Err(self.0())
        }
        fn last_index(&self) -> u64 {
            9
        }
        fn purged(&self) -> LogId {
            LogId::default()
        }
    }

    /// What consensus gets for a read of such a log, and the damage that the read found.
    fn heard(fault: fn() -> Error) -> (Vec<Event>, Option<Error>) {
        let events = Arc::new(EventLoop::new(Bounds { calls: 1, bytes: 1, messages: 1 }));
        let reply = ReadReply::new(Arc::clone(&events), 7);
        let read = LogRead { log: Arc::new(Sick(fault)), range: 1..=9, max_bytes: 100, reply };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let handle = runtime.handle().clone();
        let damage = runtime.block_on(runtime.spawn_blocking(move || read.run(&handle))).unwrap_or(None);
        let mut taken = Vec::new();
        events.take_events(&mut taken);
        let event = |inbound| match inbound {
            LoopEvent::Core(event) => *event,
            _ => panic!("no event"),
        };
        (taken.into_iter().map(event).collect(), damage)
    }

    #[test]
    fn a_read_that_panics_is_answered() {
        let (events, _) = heard(|| panic!("the head of the drive has landed"));
        assert!(matches!(&events[..], [Event::LogRead { ticket: 7, entries: Err(_) }]), "{events:?}");
    }

    #[test]
    fn a_failed_read_is_answered_and_only_corruption_counts_as_damage() {
        let (events, damage) = heard(|| Error::corrupt("segment 4"));
        assert!(matches!(&events[..], [Event::LogRead { ticket: 7, entries: Err(_) }]), "{events:?}");
        assert!(damage.unwrap().to_string().contains("segment 4"));
        let (events, damage) = heard(|| Error::Compacted { first: 5 });
        assert!(matches!(&events[..], [Event::LogRead { ticket: 7, entries: Err(_) }]), "{events:?}");
        assert!(damage.is_none());
    }
}
