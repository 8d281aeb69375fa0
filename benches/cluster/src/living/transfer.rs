//! Leadership is transferred under load: the longest time in which no write is acknowledged.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use d_engine::Operation;
use d_engine_harness::load::{Load, Spread};
use three_nodes::Result;
use tokio::time::sleep;

use super::{Living, OPEN_CLIENTS, milliseconds};
use crate::processes::Processes;
use crate::report::{Row, at_most, stated};
use crate::writes;

/// One call in each millisecond, far below the peak.
const CALLS_PER_SECOND: u64 = 1000;
/// Load before and after each transfer.
const MARGIN: Duration = Duration::from_millis(500);

/// When writes were acknowledged.
type Times = Arc<Mutex<Vec<Instant>>>;

pub(super) async fn measure(living: &Living, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut cluster = Processes::start(program, dir, 3, &[]).await?;
    let client = cluster.client.clone();
    let put = writes::put(&client);
    living.closed_loop().round(put.clone()).await?;
    let times = Times::default();
    let into = Arc::clone(&times);
    let put = move |random| {
        let (put, into) = (put.clone(), Arc::clone(&into));
        async move {
            put(random).await?;
            if let Ok(mut times) = into.lock() {
                times.push(Instant::now());
            }
            Ok::<(), String>(())
        }
    };
    let transfers = living.scaled(living.transfers).max(2);
    let load = Load { clients: OPEN_CLIENTS, rate: Some(CALLS_PER_SECOND), round: MARGIN * 2, rounds: 1 };
    let (mut gaps, mut usual_gaps, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..transfers {
        let to = cluster.follower().await?;
        take(&times);
        load.round(put.clone()).await?;
        usual_gaps.push(milliseconds(longest_gap(&take(&times))));
        let transfer = async {
            sleep(MARGIN).await;
            client.operate(Operation::Transfer { to }).await
        };
        let (round, transferred) = tokio::join!(load.round(put.clone()), transfer);
        transferred?;
        gaps.push(milliseconds(longest_gap(&take(&times))));
        errors.extend(round?.first_error().map(str::to_owned));
        if cluster.leader().await? != to {
            return Err(format!("leadership was transferred to node {to}, which does not lead").into());
        }
    }
    let spread = |gaps: &[f64]| Spread::of(gaps.iter().copied()).unwrap_or_default();
    let (gap, usual) = (spread(&gaps), spread(&usual_gaps).median);
    let what = |which| format!("leadership is transferred {transfers} times: longest ms without a write, {which}");
    Ok(vec![
        stated("without a transfer: longest ms without a write within a second, median", usual),
        at_most(&what("median"), gap.median, 50.0),
        at_most(&what("worst"), gap.highest, 50.0),
        at_most("the same: rounds with writes that failed", errors.len() as f64, 0.0),
    ])
}

fn take(times: &Times) -> Vec<Instant> {
    times.lock().map(|mut times| std::mem::take(&mut *times)).unwrap_or_default()
}

fn longest_gap(times: &[Instant]) -> Duration {
    let gaps = times.windows(2).map(|pair| pair[1].saturating_duration_since(pair[0]));
    gaps.max().unwrap_or(Duration::MAX)
}
