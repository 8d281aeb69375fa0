//! The d-engine CLI with the manual's counter of bytes, for the Python client's check of custom commands.

use std::process::ExitCode;
use std::sync::Arc;

use d_engine::state_machine::{Bytes, Error, InMemory, InMemoryState, Result};
use d_engine_cli::Cli;

fn main() -> ExitCode {
    Cli::new().node(|node| node.state_machine(Arc::new(InMemory::new(Counter(0))))).run()
}

struct Counter(u64);

impl InMemoryState for Counter {
    const MACHINE_NAME: &'static str = "counter";

    fn check(command: &[u8]) -> Result<()> {
        if command.is_empty() { Err(Error::invalid("the command is empty")) } else { Ok(()) }
    }

    fn apply(&mut self, command: &[u8]) -> Bytes {
        self.0 += command.len() as u64;
        self.query(b"")
    }

    fn query(&self, _question: &[u8]) -> Bytes {
        self.0.to_string().into()
    }

    fn save(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn restore(saved: &[u8]) -> Result<Self> {
        saved.try_into().map(|count| Self(u64::from_le_bytes(count))).map_err(Error::backend)
    }
}
