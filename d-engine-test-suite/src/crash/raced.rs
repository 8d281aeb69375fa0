//! Races that end in a power cut. A clean close would hide a flush that has skipped a concurrent write.

use std::sync::mpsc;
use std::time::Duration;

use super::Setup;
use super::outage::Outage;
use super::process::{say_to_parent, wait_for_word};
use super::subject::{History, Style, Subject};
use crate::model::races::{WHY, blocking, detach};
use crate::model::{Checked, is_quick};
use crate::suite::show::Show;

const ROUNDS: u64 = 12;
const QUICK_ROUNDS: u64 = 2;
/// The first call gives the other thread work, and the second overlaps that work.
const CALLS: [Style; 3] = [Style::Growing, Style::Unflushed, Style::Flush];

/// A write that overlaps another thread's call is durable directly after the next flush.
pub(super) async fn check<S: Subject>(setup: &Setup<'_, S>, outage: &mut Outage) -> Checked {
    // A server soon syncs in the background, so only some crashes show that a flush has not waited for it.
    let is_sample = is_quick() && matches!(outage, Outage::PowerCut(_));
    for round in 0..if is_sample { QUICK_ROUNDS } else { ROUNDS } {
        let (dir, subject, state) = outage.new_store(setup, &format!("raced-{round}")).await?;
        let mut writer = setup.job_writer("raced", &dir, &state, round)?;
        writer.wait_for("end")?;
        outage.strike(setup, &mut writer)?;
        for style in CALLS {
            writer.history.step(style);
        }
        let when = format!("after a write during {}, flush() and a {} (round {round})", S::OVERLAPPING, outage.name());
        setup.expect_state(&subject, &[writer.history.state], &when).await?;
        setup.remove(&dir)?;
    }
    Ok(())
}

/// The child's part. In odd rounds, the last flush overlaps the other thread's call too.
pub(super) async fn write<S: Subject>(subject: &S, store: &S::Store, state: S::State, round: u64) -> Checked {
    let mut history = History::new(subject, state, round, false);
    let [before, during, flush] = CALLS.map(|style| history.step(style).0);
    let run = async |call: S::Call| WHY.ok(&call.show(), subject.run(store, call).await);
    run(before).await?;
    let (overlapping, (start, started)) = (subject.overlapping(store), mpsc::channel::<()>());
    let other = detach(move || {
        drop(start);
        WHY.ok(S::OVERLAPPING, overlapping())
    });
    let joined = blocking(move || other.recv().expect("the thread always sends its result"));
    started.recv().expect_err("the thread only drops the sender");
    std::thread::sleep(Duration::from_micros(50 << (round / 2)));
    run(during).await?;
    if round.is_multiple_of(2) {
        joined.await?;
        run(flush).await?;
    } else {
        run(flush).await?;
        joined.await?;
    }
    say_to_parent(&["end"]);
    wait_for_word();
    Ok(())
}
