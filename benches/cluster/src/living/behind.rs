//! A follower is paused while the others write, and then catches up: the cost for the leader.

use std::path::Path;
use std::time::Instant;

use three_nodes::Result;

use super::{Living, NO_SNAPSHOTS};
use crate::processes::Processes;
use crate::report::{Row, at_least, at_most, stated};
use crate::samples::{Sampler, Samples};
use crate::writes;

const CALLERS: usize = 400;

pub(super) async fn measure(living: &Living, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut cluster = Processes::start(program, dir, 3, NO_SNAPSHOTS).await?;
    let (client, leader, follower) = (cluster.client.clone(), cluster.leader().await?, cluster.follower().await?);
    let entries = living.scaled(living.behind);
    let peak = living.closed_loop().run(writes::put(&client)).await?.median();
    let load = living.open_loop(writes::half(peak));

    eprintln!("  {entries} entries with all three nodes");
    let sampler = Sampler::start(&cluster);
    let rate_with_all = writes::append(&client, entries, CALLERS).await?;
    let load_before = load.run(writes::put(&client)).await?;
    let with_all = sampler.stop();

    eprintln!("  {entries} entries while a follower is paused");
    let sampler = Sampler::start(&cluster);
    cluster.nodes.pause(follower, true)?;
    let rate_while_behind = writes::append(&client, entries, CALLERS).await?;
    let while_behind = sampler.stop();

    eprintln!("  the follower catches up");
    let last = cluster.status(leader).await?.last;
    let sampler = Sampler::start(&cluster);
    cluster.nodes.pause(follower, false)?;
    let started = Instant::now();
    let caught_up = async {
        cluster.wait_until(follower, "has caught up", |status| status.applied >= last).await?;
        Ok(started.elapsed())
    };
    let (took, load_during) = writes::load_during(&load, &client, caught_up).await?;
    let while_catching_up = sampler.stop();
    if cluster.leader().await? != leader {
        return Err("leadership changed meanwhile: the figures are of two leaders".into());
    }

    let peak_mib = |samples: &Samples| samples.peak_mib(leader);
    Ok(vec![
        stated(&format!("a follower lags {entries} entries: seconds to catch up"), took.as_secs_f64()),
        at_most("the same: additional MiB of the leader", peak_mib(&while_behind) - peak_mib(&with_all), 16.0),
        // raft.max_inflight_bytes bounds what is in flight to a follower to 16 MiB, held as entries and as messages.
        at_most(
            "the same: additional MiB of the leader while it catches up",
            peak_mib(&while_catching_up) - peak_mib(&with_all),
            32.0,
        ),
        at_least(
            "the same: writes per second while it is paused ÷ with all nodes",
            rate_while_behind / rate_with_all,
            0.95,
        ),
        at_least(
            "the same: writes per second at half the peak while it catches up ÷ before",
            load_during.median() / load_before.median(),
            0.95,
        ),
    ])
}
