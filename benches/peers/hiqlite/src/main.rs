//! One member of a hiqlite cluster: `hiqlite-member fsync|default ID DIR PORT...`. Its other settings are hiqlite's defaults.

use std::error::Error;

use hiqlite::{Client, LogSync, Node, NodeConfig, Param};

#[path = "../../src/sqlite/member.rs"]
mod member;
#[path = "../../src/sqlite/workload.rs"]
mod workload;

use member::{Called, Member, SECRET, Seat, State};
use workload::{Call, Request, SCHEMA, Statement, Value};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (mode, rest) = arguments.split_first().ok_or("expected a mode")?;
    let seat = Seat::parse(rest)?;
    let node = |id| Node { id, addr_raft: seat.address(id, 0), addr_api: seat.address(id, 1) };
    let mut config = NodeConfig {
        node_id: seat.id,
        nodes: (1..=3).map(node).collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: seat.dir.display().to_string().into(),
        secret_raft: SECRET.into(),
        secret_api: SECRET.into(),
        ..NodeConfig::default()
    };
    match mode.as_str() {
        "fsync" => config.wal_sync = LogSync::Immediate,
        "default" => {}
        _ => return Err(format!("unknown mode {mode}; expected fsync or default").into()),
    }
    member::serve(async {
        let client = hiqlite::start_node(config).await?;
        client.wait_until_healthy_db().await;
        Ok(Hiqlite(client))
    })
}

struct Hiqlite(Client);

impl Member for Hiqlite {
    async fn prepare(&self) -> Called {
        self.0.txn(SCHEMA.map(|sql| (sql, Vec::new()))).await.map(drop).map_err(text)
    }

    async fn call(&self, call: Call) -> Called {
        match call.request() {
            Request::Write(mut all) if all.len() == 1 => {
                let (sql, params) = bound(all.remove(0));
                self.0.execute(sql, params).await.map(drop).map_err(text)
            }
            Request::Write(all) => {
                let results = self.0.txn(Vec::from_iter(all.into_iter().map(bound))).await.map_err(text)?;
                results.into_iter().try_for_each(|result| result.map(drop).map_err(text))
            }
            Request::Read(query) => {
                let (sql, params) = bound(query);
                member::found(!self.0.query_consistent(sql, params).await.map_err(text)?.is_empty())
            }
        }
    }

    async fn state(&self) -> State {
        let Ok(metrics) = self.0.metrics_db().await else { return State::default() };
        let voters = metrics.membership_config.membership().voter_ids().count();
        let leader = metrics.current_leader.filter(|_| voters == 3);
        State { is_leader: leader == Some(metrics.id), leader }
    }
}

fn bound((sql, values): Statement) -> (&'static str, Vec<Param>) {
    let param = |value| match value {
        Value::Integer(number) => Param::Integer(number),
        Value::Text(text) => Param::Text(text),
        Value::Blob(bytes) => Param::Blob(bytes),
    };
    (sql, values.into_iter().map(param).collect())
}

fn text(error: hiqlite::Error) -> String {
    error.to_string()
}
