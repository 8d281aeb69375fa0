//! The typed application that wrote `releases/d2a2840/application.tar.zst`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use d_engine::app::{App, Caller, Context, Progress, Table, View};
use d_engine::cluster::{BootClock, Clock};
use d_engine::{Node, NodeBuilder, NodeConfig};
use serde::{Deserialize, Serialize};

pub const HOUR: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Adds an order, which expires after `hours`.
    Place {
        euros: u64,
        hours: u32,
    },
    Expire(u64),
    /// Sets a timer that panics in version 1.
    ScheduleAudit,
    Audit,
}

const LAST_ID: Table<(), u64> = Table::new("last-id");
/// The orders of version 1.
const EUROS: Table<u64, u64> = Table::new("euros");
/// The orders of version 2.
const CENTS: Table<u64, u64> = Table::new("cents");

/// With `STALLS`, the migration fails after its first step.
pub struct Orders<const VERSION: u32, const STALLS: bool = false>;

impl<const VERSION: u32, const STALLS: bool> App for Orders<VERSION, STALLS> {
    const NAME: &str = "orders";
    const VERSION: u32 = VERSION;
    type Command = Command;
    /// The highest order ID.
    type Output = u64;
    type Error = String;
    /// A cursor.
    type Query = Option<u64>;
    /// The ID and cents of each order after the cursor.
    type Answer = Vec<(u64, u64)>;
    type Event = String;

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<u64, String> {
        let (orders, scale) = if cx.version() == 1 { (EUROS, 1) } else { (CENTS, 100) };
        let mut last = cx.get(LAST_ID, &()).unwrap_or(0);
        match command {
            Command::Place { euros, hours } => {
                last += 1;
                cx.put(LAST_ID, &(), &last);
                cx.put(orders, &last, &(euros * scale));
                cx.schedule(&last.to_string(), cx.now() + hours * HOUR, Command::Expire(last));
                cx.emit(format!("placed {last}"));
            }
            Command::Expire(_) if *cx.caller() != Caller::Timer => return Err("only for timers".into()),
            Command::Expire(id) => {
                cx.remove(orders, &id);
                cx.emit(format!("expired {id}"));
            }
            Command::ScheduleAudit => cx.schedule("audit", cx.now(), Command::Audit),
            Command::Audit => {
                assert!(cx.version() > 1, "version 1 cannot audit");
                cx.emit("audited".into());
            }
        }
        Ok(last)
    }

    fn query(view: &View<'_>, cursor: Option<u64>) -> Vec<(u64, u64)> {
        view.scan(CENTS).after(cursor).take(100)
    }

    fn migrate(cx: &mut Context<'_, Self>, _: u32) -> Progress {
        let Some((id, euros)) = cx.scan(EUROS).take(1).pop() else { return Progress::Done };
        assert!(!STALLS || id == 1, "this build stalls");
        cx.remove(EUROS, &id);
        cx.put(CENTS, &id, &(euros * 100));
        Progress::More
    }
}

pub fn place(euros: u64, hours: u32) -> Command {
    Command::Place { euros, hours }
}

/// A node whose wall clock stands still, `elapsed` after the data was written. Idempotency keys would otherwise expire in a day.
pub fn node_at<A: App>(mut config: NodeConfig, elapsed: Duration) -> NodeBuilder {
    config.limits.app_command_timeout_ms = 60_000;
    let wall = SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_000_000) + elapsed;
    Node::builder(config).clock(Arc::new(Stopped(wall))).app::<A>()
}

struct Stopped(SystemTime);

impl Clock for Stopped {
    fn now(&self) -> Duration {
        BootClock.now()
    }

    fn wall(&self) -> SystemTime {
        self.0
    }
}
