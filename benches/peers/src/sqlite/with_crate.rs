//! A member on `d-engine-sqlite`.

use d_engine_sqlite::rusqlite::types::{ToSqlOutput, Value as Column, ValueRef};
use d_engine_sqlite::rusqlite::{self, Connection, Row, ToSql};
use d_engine_sqlite::{Command, Db, NodeConfig, Sqlite, Statements};

use super::items::{self, Receive, Stock};
use super::member::{self, Called, Member, SECRET, Seat, State};
use super::ours::{baseline_config, text};
use super::workload::{Call, Request, SCHEMA, Value};
use crate::Result;

const RECEIVE: &str =
    "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET quantity = quantity + ?2 RETURNING quantity";

/// What a member runs.
#[derive(Debug, Clone, Copy)]
pub enum Mode {
    /// The workload's SQL, with the configuration that the manual shows for three nodes.
    Defaults,
    /// Statements that have the effect and the result of the baseline's commands.
    Statements,
    /// Commands that run the same code as the baseline.
    Typed,
}

/// Runs one member in this process.
pub fn serve(mode: Mode, arguments: &[String]) -> Result<()> {
    let seat = Seat::parse(arguments)?;
    let seeds = [1, 2, 3].map(|id| seat.address(id, 0));
    let config = match mode {
        Mode::Defaults => NodeConfig::for_dir(&seat.dir).listen(seat.address(seat.id, 0)).seeds(seeds).secret(SECRET),
        Mode::Statements | Mode::Typed => baseline_config(&seat),
    };
    member::serve(async {
        let db = Sqlite::new(SCHEMA).commands::<Receive>().start(config).await?;
        Ok(WithCrate { db, mode })
    })
}

struct WithCrate {
    db: Db<Receive>,
    mode: Mode,
}

impl Member for WithCrate {
    async fn prepare(&self) -> Called {
        Ok(())
    }

    async fn call(&self, call: Call) -> Called {
        let db = &self.db;
        match self.mode {
            Mode::Defaults => self.run(call.request()).await,
            _ if !call.writes => {
                let item = db.read(move |sql| items::get(sql, &call.sku())).await.map_err(text)?;
                member::found(item.is_some())
            }
            Mode::Statements => db.execute(RECEIVE, (call.sku(), call.quantity())).await.map(drop).map_err(text),
            Mode::Typed => db.call(Receive::from(call)).await.map(drop).map_err(text),
        }
    }

    async fn state(&self) -> State {
        State::from(&self.db.node())
    }
}

impl WithCrate {
    async fn run(&self, request: Request) -> Called {
        match request {
            Request::Write(all) => {
                let all = all.into_iter().fold(Statements::new(), |all, (sql, values)| all.execute(sql, values));
                self.db.transaction(all).await.map(drop).map_err(text)
            }
            Request::Read((sql, values)) => {
                let rows = self.db.query(sql, values, columns).await.map_err(text)?;
                member::found(!rows.is_empty())
            }
        }
    }
}

/// Copies every column, as hiqlite does.
fn columns(row: &Row<'_>) -> rusqlite::Result<Vec<Column>> {
    (0..row.as_ref().column_count()).map(|column| row.get(column)).collect()
}

impl Command for Receive {
    type Output = Stock;

    fn apply(self, sql: &Connection) -> rusqlite::Result<Stock> {
        items::receive(sql, &self)
    }
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Self::Integer(number) => ValueRef::Integer(*number),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }))
    }
}
