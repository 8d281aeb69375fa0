//! Compares replicated SQLite: `d-engine-sqlite`, a state machine that is written by hand, and hiqlite with and without its fsync.
//!
//! Each system has three processes, its members (`sqlite/member.rs`). The callers run inside one of them, as in a program that embeds
//! the system. hiqlite's members are a separate program (`../hiqlite`), because it links another version of SQLite.

use std::path::Path;

use clap::ValueEnum;
use cluster_bench::{Work, name};

use crate::Result;
use crate::alternate::{self, Rounds};
use crate::cluster::Data;
use crate::subject::Measure;
use members::{Members, Program};
pub use workload::Workload;

mod by_hand;
mod items;
mod member;
mod members;
pub mod ours;
pub mod with_crate;
mod workload;

/// The member in which the callers run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Place {
    Leader,
    Follower,
}

/// In the order of the report.
pub const WITH_HIQLITE: &[&str] = &["sqlite-defaults", "hiqlite-fsync", "hiqlite-default"];
/// The systems that show the cost of IDs.
pub const WITH_AND_WITHOUT_IDS: &[&str] = &["sqlite", "sqlite-keys", "sqlite-random-keys", "sqlite-no-ids"];
/// The systems that show the cost of `d-engine-sqlite`, compared with `OnDisk` by hand.
pub const WITH_AND_WITHOUT_CRATE: &[&str] = &["sqlite-statements", "sqlite-typed", "sqlite-no-ids"];

/// What a comparison measures.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The kinds of calls with `--sqlite`
    #[arg(long, value_delimiter = ',', default_value = "put,get", requires = "sqlite")]
    works: Vec<Work>,
    /// With `--sqlite`, what the calls do; each workload gets new clusters
    #[arg(long, value_delimiter = ',', default_value = "items", requires = "sqlite", conflicts_with_all = ["ids", "of_crate"])]
    workloads: Vec<Workload>,
}

/// Prints a table for each workload. A system's name has the form `SYSTEM/PLACE/WORKLOAD`.
pub fn measure(
    dir: &Path,
    data: Data,
    place: Place,
    systems: &[&str],
    calls: &Selection,
    rounds: &Rounds,
) -> Result<()> {
    let works: Vec<_> = calls.works.iter().map(|work| (*work, rounds.clients.clone())).collect();
    for workload in calls.workloads.iter().map(name) {
        println!("\nworkload: {workload}");
        let names = Vec::from_iter(systems.iter().map(|system| format!("{system}/{}/{workload}", name(&place))));
        alternate::measure(&Vec::from_iter(names.iter().map(String::as_str)), dir, data, &works, rounds)?;
    }
    Ok(())
}

/// Starts the system with this name below `dir`; `None` if there is no such system.
pub fn start(name: &str, dir: &Path, data: Data) -> Option<Result<Vec<Box<dyn Measure>>>> {
    let mut parts = name.split('/');
    let system = parts.next()?;
    let place = Place::from_str(parts.next()?, false).ok()?;
    let workload = Workload::from_str(parts.next()?, false).ok()?;
    let acknowledged = "synced on a majority";
    let ours = |mode, name| Program { name, acknowledged, file: "d-engine-peers", mode };
    let hiqlite = |mode, name, acknowledged| Program { name, acknowledged, file: "hiqlite-member", mode };
    let program = match system {
        "sqlite-defaults" => ours("sqlite-member-with-defaults", "d-engine on SQLite"),
        "sqlite" => ours("sqlite-member", "d-engine with IDs"),
        "sqlite-keys" => ours("sqlite-member-with-keys", "d-engine with keys"),
        "sqlite-random-keys" => ours("sqlite-member-with-random-keys", "d-engine + random keys"),
        "sqlite-no-ids" => ours("sqlite-member-without-ids", "SQLite without IDs"),
        "sqlite-statements" => ours("sqlite-member-with-statements", "d-engine + statements"),
        "sqlite-typed" => ours("sqlite-member-with-commands", "d-engine + typed"),
        "hiqlite-fsync" => hiqlite("fsync", "hiqlite, fsync", acknowledged),
        "hiqlite-default" => hiqlite("default", "hiqlite, default", "before it is synced"),
        _ => return None,
    };
    let members = Members::start(&program, dir, workload, data.keys, place);
    Some(members.map(|members| vec![Box::new(members) as Box<dyn Measure>]))
}
