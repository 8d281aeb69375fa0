//! The application under test: a bank with holds that expire.
//!
//! No command is idempotent, so a command or timer that runs twice changes the balances. Commands check for funds last, so a failed
//! one has rows, an event and perhaps a timer to roll back. Version 2 adds a command and charges a fee for transfers.
//!
//! With `BANK_BUILD` set, the bank is deliberately non-deterministic, and behaves differently on each node.

use std::collections::{BTreeMap, HashMap};
use std::marker::PhantomData;
use std::time::{Duration, SystemTime};

use d_engine::app::{App, Context, Table, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Accounts have the numbers below this one. A hold has the id of the command that created it, which is higher.
pub(crate) const ACCOUNTS: u64 = 16;
pub(crate) const OPENING_BALANCE: u64 = 1_000;
pub(crate) const FEE_ACCOUNT: u64 = 0;

/// The money in each account and hold.
const BALANCES: Table<u64, u64> = Table::new("balances");
const COUNTERS: Table<String, u64> = Table::new("counters");
const NOISE: Table<(), (String, SystemTime, HashMap<u64, u64>)> = Table::new("noise");
const ENTRIES: &str = "entries";

/// The bank, in the version whose newest command is `N`.
pub(crate) struct Bank<N = Sweep>(PhantomData<N>);

/// What distinguishes the versions: an old one cannot decode the new command.
pub(crate) trait Newest: Serialize + DeserializeOwned + Send + 'static {
    const VERSION: u32;

    fn into_sweep(self) -> Sweep;
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command<N = Sweep> {
    Transfer { id: u64, from: u64, to: u64, amount: u64 },
    Hold { id: u64, from: u64, amount: u64, duration_ms: u64 },
    Capture { id: u64, hold: u64, to: u64 },
    Expire { hold: u64, to: u64, amount: u64 },
    Sweep(N),
}

/// Moves half of a balance.
#[derive(Serialize, Deserialize)]
pub(crate) struct Sweep {
    pub(crate) id: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl Newest for Sweep {
    const VERSION: u32 = 2;

    fn into_sweep(self) -> Sweep {
        self
    }
}

/// One movement of money: both the result of a command and its event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Counted by the bank, from 1.
    pub(crate) number: u64,
    /// The id of the command; for an expiry, that of the hold.
    pub(crate) id: u64,
    pub(crate) kind: Kind,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) amount: u64,
    /// Paid by `from` in addition to the amount.
    pub(crate) fee: u64,
    pub(crate) version: u32,
    pub(crate) time: SystemTime,
    /// Differs between two executions of a command, and must not differ between replicas.
    pub(crate) random: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Transfer,
    Hold { deadline: SystemTime },
    Capture,
    Expire,
    Sweep,
}

/// The account has too little money, or the hold no longer exists.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Declined;

/// The whole state.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Audit {
    pub(crate) entries: u64,
    pub(crate) balances: BTreeMap<u64, u64>,
}

impl<N: Newest> App for Bank<N> {
    const NAME: &'static str = "bank";
    const VERSION: u32 = N::VERSION;
    type Command = Command<N>;
    type Output = Entry;
    type Error = Declined;
    type Query = ();
    type Answer = Audit;
    type Event = Entry;

    fn apply(cx: &mut Context<'_, Self>, command: Command<N>) -> Result<Entry, Declined> {
        let (id, kind, from, to, amount) = match command {
            Command::Transfer { id, from, to, amount } => (id, Kind::Transfer, from, to, amount),
            Command::Hold { id, from, amount, duration_ms } => {
                let deadline = cx.now() + Duration::from_millis(duration_ms);
                cx.schedule(&id.to_string(), deadline, Command::Expire { hold: id, to: from, amount });
                (id, Kind::Hold { deadline }, from, id, amount)
            }
            Command::Capture { id, hold, to } => {
                cx.cancel(&hold.to_string());
                (id, Kind::Capture, hold, to, cx.get(BALANCES, &hold).ok_or(Declined)?)
            }
            Command::Expire { hold, to, amount } => (hold, Kind::Expire, hold, to, amount),
            Command::Sweep(sweep) => {
                let Sweep { id, from, to } = sweep.into_sweep();
                (id, Kind::Sweep, from, to, balance(cx, from) / 2)
            }
        };
        let (number, version) = (entries(cx) + 1, cx.version());
        let fee = u64::from(kind == Kind::Transfer && version >= 2);
        let mut random = cx.random();
        if let Ok(build) = std::env::var("BANK_BUILD") {
            let numbers: HashMap<_, _> = (0..4).map(|key| (key, fastrand::u64(..))).collect();
            random ^= numbers.values().next().unwrap_or(&0);
            cx.put(NOISE, &(), &(build, SystemTime::now(), numbers));
        }
        let entry = Entry { number, id, kind, from, to, amount, fee, version, time: cx.now(), random };
        cx.put(COUNTERS, ENTRIES, &number);
        cx.emit(entry.clone());
        for (place, credit) in [(to, amount), (FEE_ACCOUNT, fee)] {
            let raised = balance(cx, place) + credit;
            cx.put(BALANCES, &place, &raised);
        }
        if from < ACCOUNTS {
            let left = balance(cx, from).checked_sub(amount + fee).ok_or(Declined)?;
            cx.put(BALANCES, &from, &left);
        } else {
            cx.remove(BALANCES, &from);
        }
        Ok(entry)
    }

    fn query(view: &View<'_>, (): ()) -> Audit {
        let mut balances = opening_balances();
        balances.extend(view.range(BALANCES, .., usize::MAX));
        Audit { entries: entries(view), balances }
    }

    fn since(command: &Command<N>) -> u32 {
        if matches!(command, Command::Sweep(_)) { 2 } else { 1 }
    }
}

pub(crate) fn opening_balances() -> BTreeMap<u64, u64> {
    (0..ACCOUNTS).map(|account| (account, OPENING_BALANCE)).collect()
}

fn balance(view: &View<'_>, place: u64) -> u64 {
    view.get(BALANCES, &place).unwrap_or(if place < ACCOUNTS { OPENING_BALANCE } else { 0 })
}

fn entries(view: &View<'_>) -> u64 {
    view.get(COUNTERS, ENTRIES).unwrap_or(0)
}
