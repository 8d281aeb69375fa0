//! Repeatedly kills a writer with kill -9 at a random moment, reopens and checks the store, and continues.

use std::time::Duration;

use super::outage::Outage;
use super::process::writer::FOR_EVER;
use super::{CrashLaw, Setup, largest};
use crate::crash::subject::{Style, Subject};
use crate::model::is_quick;
use crate::suite::law::{Early, Outcome, Violation, held};

const ROUNDS: u64 = 12;
const QUICK_ROUNDS: u64 = 8;
const FLUSHED_ROUNDS: usize = 6;

/// The state after a kill is the one after some prefix of the calls, with everything that was said to be durable; a
/// second open shows the same, and the next life goes on from there.
pub(crate) async fn kill<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::local_or_external(law).await?;
    let mut random = fastrand::Rng::with_seed(1);
    let mut state = setup.open_and_read(&setup.subject, "on first use").await?;
    let mut durable = 0;
    for round in 0..if is_quick() { QUICK_ROUNDS } else { ROUNDS } {
        let seed = random.u64(..);
        let mut writer = setup.open_writer(setup.dir(), &state, seed, FOR_EVER)?;
        writer.let_run(random.u32(0..40), Duration::from_millis(300))?;
        std::thread::sleep(Duration::from_micros(random.u64(0..2000)));
        writer.kill()?;
        let when = format!("after kill -9 in round {round} (workload seed {seed}, {} durable calls)", writer.durable());
        state = setup.expect_state(&setup.subject, &writer.possible(), &when).await?;
        durable += writer.durable();
        if round % 3 == 0 {
            let again = setup.open_and_read(&setup.subject, "on the second restart after kill -9").await?;
            let shown = setup.subject.describe(&again);
            why.equal("on the second restart after kill -9, the store's state", shown, setup.subject.describe(&state))?;
        }
    }
    why.holds(
        "the writer processes complete at least one durable call",
        durable > 0,
        "no durable call completed in any round",
    )?;
    for flushes in 1..=FLUSHED_ROUNDS {
        let seed = random.u64(..);
        state = kill_after_flush(&setup, &state, seed, flushes).await?;
    }
    largest::check(&setup, &mut Outage::Kill).await?;
    held()
}

/// Kills a process that waits after `flushes` flushes: what was flushed must not be in its memory alone, however rarely a kill
/// at random would show it.
async fn kill_after_flush<S: Subject>(
    setup: &Setup<'_, S>,
    state: &S::State,
    seed: u64,
    flushes: usize,
) -> Result<S::State, Violation> {
    let phases = [(Style::Unflushed, 1), (Style::Flush, 1)].repeat(flushes);
    let mut writer = setup.open_writer(setup.dir(), state, seed, &phases)?;
    writer.wait_for("end")?;
    for _ in 1..phases.len() {
        writer.next_phase()?;
    }
    writer.kill()?;
    for (style, _) in phases {
        writer.history.step(style);
    }
    writer.history.settle();
    let when = format!("after flush #{flushes} and a kill -9 (workload seed {seed})");
    setup.expect_state(&setup.subject, &writer.history.possible, &when).await
}
