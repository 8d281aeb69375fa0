//! Damage to a majority. It must end in a refusal, never in a wrong answer or a new, empty cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::{StreamExt as _, stream};

use super::small::Small;
use super::{cannot_damage, files};
use crate::faults::RECOVERY_TIMEOUT;
use crate::network::Id;
use crate::node_logs::Event;
use crate::report::Report;

/// How long a damaged cluster is watched in each phase: about twice as long as a rejoin takes.
const WATCHED: Duration = Duration::from_secs(6);

/// What happens to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It is intact and keeps running.
    Stays,
    /// It is intact, but down until the others have had time to form a cluster without it.
    Returns,
    Emptied,
    /// Its log and hard state are unreadable.
    Ruined,
}

/// The fates of the leader and its two followers.
const CASES: [[Fate; 3]; 7] = {
    use Fate::{Emptied, Returns, Ruined, Stays};
    [
        [Stays, Emptied, Emptied],
        [Stays, Ruined, Ruined],
        [Stays, Emptied, Ruined],
        [Emptied, Emptied, Returns],
        [Ruined, Emptied, Returns],
        [Ruined, Emptied, Emptied],
        [Ruined, Ruined, Ruined],
    ]
};

/// Runs each case in a cluster of its own.
pub(crate) async fn check(program: &Path, engine: Option<&String>, directory: &Path, report: &mut Report) {
    let cases = CASES.iter().enumerate().map(async |(number, fates)| {
        let name = format!("majority-{number}");
        let small = Small::start(program, engine, &directory.join(&name)).await?;
        refuses(small, *fates).await.map_err(|why| format!("{name}, {fates:?}: {why}"))
    });
    for ended in stream::iter(cases).buffer_unordered(4).collect::<Vec<_>>().await {
        report.count("damaged majorities that refused", ended.is_ok().into());
        report.violations.extend(ended.err());
    }
}

async fn refuses(mut small: Small, fates: [Fate; 3]) -> Result<(), String> {
    small.write(10, &mut Rng::with_seed(0)).await?;
    let cluster = &mut small.cluster;
    cluster.until_caught_up().await?;
    let position = cluster.nodes.check_logs()?;
    let leader = cluster.leader().await.map_or(1, |(id, _)| id);
    let nodes: Vec<(Id, Fate)> = std::iter::successors(Some(leader), |id| Some(cluster.next(*id))).zip(fates).collect();
    let mut ruined = Vec::new();
    for &(node, fate) in &nodes {
        match fate {
            Fate::Stays => {}
            Fate::Returns => cluster.nodes.processes.kill(node)?,
            Fate::Emptied => cluster.nodes.processes.wipe(node)?,
            Fate::Ruined => {
                cluster.nodes.processes.kill(node)?;
                let data = cluster.nodes.processes.data(node);
                ruined.push((files::ruin(&data).and_then(|()| files::ruined(&data)).map_err(cannot_damage)?, data));
            }
        }
    }
    for (node, _) in nodes.iter().filter(|(_, fate)| *fate != Fate::Returns) {
        cluster.nodes.start(*node, false, &cluster.network)?;
    }
    serves_nothing(&mut small).await?;
    let cluster = &mut small.cluster;
    cluster.start_all()?;
    let started = Instant::now();
    while !cluster.nodes.logs.since(position).iter().any(|line| line.event == Event::Refusal) {
        cluster.keep_waiting(started, RECOVERY_TIMEOUT, "a node that says why it refuses").await?;
        cluster.nodes.read_logs();
    }
    serves_nothing(&mut small).await?;
    for (count, data) in ruined {
        if files::ruined(&data).map_err(cannot_damage)? < count {
            return Err(format!("damaged files in {} were deleted", data.display()));
        }
    }
    small.cluster.nodes.panics().into_iter().next().map_or(Ok(()), Err)
}

/// Fails if a node acknowledges a write, serves a linearizable read, or pretends in a local read that the store is empty.
async fn serves_nothing(small: &mut Small) -> Result<(), String> {
    let started = Instant::now();
    while started.elapsed() < WATCHED {
        for node in small.cluster.nodes.ids() {
            let client = small.client_of(node)?;
            let key = Small::key(0);
            let (put, get, local) = tokio::join!(client.put("new", ""), client.get(key.clone()), client.get_local(key));
            if put.is_ok() || get.is_ok() || local.as_ref().is_ok_and(|found| found.value.is_none()) {
                return Err(format!("node {node} answered: put {put:?}, get {get:?}, local get {local:?}"));
            }
        }
        small.cluster.keep_waiting(started, Duration::MAX, "").await?;
    }
    Ok(())
}
