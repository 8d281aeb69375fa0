//! A bank as a state machine: transfers between accounts, and a total that never changes.
//!
//! The accounts are an in-memory map. The engine keeps the log, takes snapshots, and rebuilds the map after a restart.

mod command;

use std::collections::BTreeMap;

use d_engine::state_machine::{Bytes, CommandInfo, Error, InMemoryState, Reader, StateDigest};

pub use command::{Moved, Query, Transfer};

/// The account that holds all money at the beginning.
pub const VAULT: &str = "vault";
/// All money there is.
pub const TOTAL: u64 = 1_000_000;

/// The accounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bank(BTreeMap<String, u64>);

impl Default for Bank {
    fn default() -> Self {
        Self(BTreeMap::from([(VAULT.to_owned(), TOTAL)]))
    }
}

impl Bank {
    /// What a transfer does depends on the accounts and the command alone, so every replica does the same.
    fn transfer(&mut self, Transfer { from, to, amount }: Transfer) -> Moved {
        let Some(has) = self.0.get_mut(&from) else { return Moved::NoSuchAccount };
        let Some(left) = has.checked_sub(amount) else { return Moved::TooLittle { has: *has } };
        *has = left;
        // No sum can be more than the total.
        *self.0.entry(to).or_default() += amount;
        Moved::Done
    }
}

impl InMemoryState for Bank {
    /// # Panics
    /// On a transfer that only a later version can read: this replica stops, before it differs from those that can.
    fn apply(&mut self, command: &[u8]) -> Bytes {
        let transfer = Transfer::decode(command).unwrap_or_else(|error| panic!("{error}"));
        self.transfer(transfer).encode()
    }

    fn query(&self, question: &[u8]) -> Bytes {
        match Query::decode(question) {
            Ok(Query::Balance(account)) => {
                self.0.get(&account).map_or_else(Bytes::new, |balance| Query::answer(*balance))
            }
            Ok(Query::Total) => Query::answer(self.0.values().sum()),
            Err(_) => Bytes::new(),
        }
    }

    /// `balance u64 | length of the name u32 | name` of each account.
    fn save(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (account, balance) in &self.0 {
            out.extend_from_slice(&balance.to_le_bytes());
            out.extend_from_slice(&(account.len() as u32).to_le_bytes());
            out.extend_from_slice(account.as_bytes());
        }
        out
    }

    fn restore(saved: &[u8]) -> Result<Self, Error> {
        let mut reader = Reader::new(saved, "the bank");
        let mut accounts = BTreeMap::new();
        while !reader.rest().is_empty() {
            let balance = reader.u64()?;
            let account = str::from_utf8(reader.bytes()?).map_err(Error::backend)?;
            accounts.insert(account.to_owned(), balance);
        }
        Ok(Self(accounts))
    }

    /// The accounts are sorted, so equal banks save the same bytes.
    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest::of(1, &self.save()))
    }

    /// Keeps a malformed transfer out of the log, where it would stop every replica. A later kind of transfer would need a higher
    /// `MACHINE_VERSION`, and wait for every member to run it.
    fn describe_command(command: &[u8]) -> Result<CommandInfo, Error> {
        Transfer::decode(command).map(|_| CommandInfo::new().needing_version(1))
    }
}
