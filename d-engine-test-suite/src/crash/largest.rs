//! Crashes during and after the largest write, which a store may split, or send down a path of its own.

use std::time::{Duration, Instant};

use super::Setup;
use super::outage::Outage;
use super::process::{SILENCE_MAX, report_progress, say_to_parent, wait_for_word};
use super::subject::Subject;
use crate::model::{Checked, is_quick};
use crate::suite::law::Why;
use crate::suite::show::Show;

/// The write is interrupted between this many equal parts of its duration.
const PARTS: u32 = 4;

/// The largest write is durable after a flush, and atomic if it is interrupted.
pub(super) async fn check<S: Subject>(setup: &Setup<'_, S>, outage: &mut Outage) -> Checked {
    if is_quick() {
        return Ok(());
    }
    let mut duration = Duration::ZERO;
    for round in 0..PARTS {
        let (dir, subject, state) = outage.new_store(setup, &format!("largest-{round}")).await?;
        let Some(call) = subject.largest(&state, setup.limits) else { return Ok(()) };
        let mut possible = vec![state.clone()];
        possible.extend(subject.effects(&state, &call));
        let mut writer = setup.job_writer("largest", &dir, &state, 0)?;
        // This write costs an unoptimised store seconds of CPU time, while other laws compete for the cores.
        writer.silence_max = 3 * SILENCE_MAX;
        writer.wait_for("end")?;
        report_progress("making the largest write");
        let started = Instant::now();
        writer.resume()?;
        let when = if round == 0 {
            writer.wait_for("end")?;
            duration = started.elapsed();
            possible.drain(..possible.len() - 1);
            format!("after the largest {}, flush() and a {}", call.show(), outage.name())
        } else {
            std::thread::sleep(duration * round / PARTS);
            format!("after a {} during the largest {} or its flush()", outage.name(), call.show())
        };
        outage.strike(setup, &mut writer)?;
        setup.expect_state(&subject, &possible, &when).await?;
        setup.remove(&dir)?;
    }
    Ok(())
}

/// The child's part.
pub(super) async fn write<S: Subject>(subject: &S, store: &S::Store, state: &S::State) -> Checked {
    let largest = subject.largest(state, subject.limits(store));
    say_to_parent(&["end"]);
    wait_for_word();
    for call in largest.into_iter().chain([subject.flush()]) {
        Why("").ok(&call.show(), subject.run(store, call).await)?;
        say_to_parent(&["returned"]);
    }
    say_to_parent(&["end"]);
    wait_for_word();
    Ok(())
}
