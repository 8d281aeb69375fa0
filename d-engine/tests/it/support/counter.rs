//! An in-memory state machine that counts commands, and panics on every query that it does not know.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use d_engine::state_machine::{Bytes, Error, InMemory, InMemoryState, Result};

/// `NAME` selects its name: none, `tally` or `meter`.
pub struct Counter<const NAME: usize> {
    count: u64,
    unknown_queries: Arc<AtomicUsize>,
}

pub type Unnamed = Counter<0>;
pub type Tally = Counter<1>;
pub type Meter = Counter<2>;

impl<const NAME: usize> Counter<NAME> {
    pub fn machine() -> Arc<InMemory<Self>> {
        Self::counting_unknown_queries(Arc::default())
    }

    pub fn counting_unknown_queries(unknown_queries: Arc<AtomicUsize>) -> Arc<InMemory<Self>> {
        Arc::new(InMemory::new(Self { count: 0, unknown_queries }))
    }
}

impl<const NAME: usize> InMemoryState for Counter<NAME> {
    const MACHINE_NAME: &'static str = ["custom", "tally", "meter"][NAME];

    fn apply(&mut self, _command: &[u8]) -> Bytes {
        self.count += 1;
        self.query(b"count")
    }

    fn query(&self, question: &[u8]) -> Bytes {
        if question != b"count" {
            self.unknown_queries.fetch_add(1, Ordering::Relaxed);
            panic!("no such query");
        }
        self.count.to_string().into()
    }

    fn check(command: &[u8]) -> Result<()> {
        assert_ne!(command, b"panic", "no such command");
        Ok(())
    }

    fn save(&self) -> Vec<u8> {
        assert_ne!(self.count, 13, "an unlucky count");
        self.count.to_le_bytes().to_vec()
    }

    fn restore(saved: &[u8]) -> Result<Self> {
        let count = u64::from_le_bytes(saved.try_into().map_err(Error::backend)?);
        assert_ne!(count, 7, "an unreadable count");
        Ok(Self { count, unknown_queries: Arc::default() })
    }
}
