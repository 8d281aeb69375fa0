//! What a put costs each process while the leader has one processor to itself. Followers and load share the others.

use std::path::Path;
use std::process::Command;

use d_engine_harness::load::{Cost, Spread};
use three_nodes::Result;

use super::Scale;
use crate::processes::Processes;
use crate::report::{Row, stated};
use crate::writes;

pub(super) async fn measure(scale: &Scale, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let allowed = Allowed::now()?;
    let (own, shared) = match &allowed.0[..] {
        [own, shared @ ..] if !shared.is_empty() => (&[*own][..], shared),
        _ => return Err("it takes two processors".into()),
    };
    let mut processes = Processes::start(program, dir, 3, &[]).await?;
    let (leader, follower) = (processes.leader().await?, processes.follower().await?);
    let pids = processes.nodes.pids();
    for (id, pid) in &pids {
        pin(*pid, if *id == leader { own } else { shared })?;
    }
    pin(std::process::id(), shared)?;
    let measured = [("leader", pids[&leader]), ("follower", pids[&follower]), ("load", std::process::id())];
    let put = writes::put(&processes.client_of(leader)?);
    let mut rows = Vec::new();
    for callers in [100, 1000] {
        let load = scale.load(callers);
        load.round(put.clone()).await?;
        let (mut rates, mut times) = (Vec::new(), measured.map(|_| Vec::new()));
        for _ in 0..load.rounds {
            let before = measured.map(|(_, pid)| (pid, Cost::of(pid)));
            let round = load.round(put.clone()).await?;
            for (times, (pid, before)) in times.iter_mut().zip(before) {
                times.push(Cost::of(pid).since(before).processor.as_secs_f64() * 1e6 / round.answered().max(1) as f64);
            }
            rates.push(round.per_second());
        }
        let row = |what: &str, rounds: Vec<f64>| {
            let median = Spread::of(rounds).unwrap_or_default().median;
            stated(&format!("pinned, {callers} callers: {what}"), median)
        };
        rows.push(row("puts per second", rates));
        rows.extend(measured.iter().zip(times).map(|((who, _), times)| row(&format!("µs per put, {who}"), times)));
    }
    Ok(rows)
}

/// The processors of this process. It gets all of them back when this is dropped.
struct Allowed(Vec<u32>);

impl Allowed {
    fn now() -> Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status")?;
        let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        let mut processors = Vec::new();
        for range in list.ok_or("/proc names no processors")?.trim().split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            processors.extend(first.parse::<u32>()?..=last.parse()?);
        }
        Ok(Self(processors))
    }
}

impl Drop for Allowed {
    fn drop(&mut self) {
        // If this fails, pinning has failed as well.
        let _ = pin(std::process::id(), &self.0);
    }
}

fn pin(pid: u32, processors: &[u32]) -> Result<()> {
    let list = processors.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let output = Command::new("taskset").args(["--all-tasks", "--cpu-list", "--pid", &list, &pid.to_string()]).output();
    let output = output.map_err(|error| format!("could not start taskset, which util-linux has: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}
