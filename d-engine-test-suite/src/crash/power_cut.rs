//! Power cuts: a file system on a loop device that is shut down without writing what was not synced. If the data
//! is outside the directory, its server loses power instead, or at least crashes.

use std::time::Duration;

use super::outage::Outage;
use super::process::writer::FOR_EVER;
use super::{CrashLaw, Setup, largest, raced};
use crate::crash::subject::{Style, Subject};
use crate::model::is_quick;
use crate::suite::law::{Early, Outcome};

const CUTS: u64 = 8;
const QUICK_CUTS: u64 = 2;

fn cuts() -> u64 {
    if is_quick() { QUICK_CUTS } else { CUTS }
}

/// After a power cut the store holds everything that was said to be durable, and whole calls only.
pub(crate) async fn power_cut<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let setup = Setup::local_or_external(law).await?;
    let mut outage = Outage::of_power(&setup).await?;
    let mut random = fastrand::Rng::with_seed(3);
    let (dir, subject, mut state) = outage.new_store(&setup, "cut").await?;
    for cut in 0..cuts() {
        let seed = random.u64(..);
        let mut writer = setup.open_writer(&dir, &state, seed, FOR_EVER)?;
        writer.let_run(random.u32(0..30), Duration::from_millis(150))?;
        outage.strike(&setup, &mut writer)?;
        let when = format!("after {} {cut} (workload seed {seed}, {} durable calls)", outage.name(), writer.durable());
        state = setup.expect_state(&subject, &writer.possible(), &when).await?;
    }
    raced::check(&setup, &mut outage).await?;
    largest::check(&setup, &mut outage).await?;
    outage.outcome()
}

/// What a store shows after it was killed and opened is there after a power cut.
pub(crate) async fn open_is_durable<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::local_or_external(law).await?;
    let mut outage = Outage::of_power(&setup).await?;
    let mut random = fastrand::Rng::with_seed(4);
    let (dir, subject, mut state) = outage.new_store(&setup, "cut").await?;
    for cut in 0..cuts() {
        let seed = random.u64(..);
        let phases = [(Style::Flush, 1), (Style::Unflushed, random.u64(1..12))];
        let mut writer = setup.open_writer(&dir, &state, seed, &phases)?;
        writer.wait_for("end")?;
        writer.next_phase()?;
        writer.kill()?;
        for (style, calls) in phases {
            (0..calls).for_each(|_| drop(writer.history.step(style)));
        }
        let mut second = setup.writer(&dir, &state, seed, &[(Style::Mixed, 0)], &[])?;
        let shown = second.wait_for("open")?;
        second.wait_for("end")?;
        outage.strike(&setup, &mut second)?;
        let when = format!(
            "after {} {cut}, which immediately followed recovery from kill -9 (writer seed {seed})",
            outage.name()
        );
        state = setup.expect_state(&subject, &writer.history.possible, &when).await?;
        why.equal(&format!("{when}, the store's state"), setup.subject.describe(&state), shown)?;
    }
    outage.outcome()
}
