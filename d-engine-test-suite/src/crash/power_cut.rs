//! Power cuts: a file system on a loop device that is shut down without writing what was not synced.

use std::time::Duration;

use super::process::writer::FOR_EVER;
use super::{CrashLaw, Setup};
use crate::crash::mount::Ext4;
use crate::crash::subject::{Style, Subject};
use crate::suite::law::{Early, Outcome, held, missing};

const CUTS: u64 = 8;

const REMEDY: &str = "run the tests as root on Linux with ext4 and loop device support (in a container, use \
    --privileged and install e2fsprogs and mount)";

/// After a power cut the store holds everything that was said to be durable, and whole calls only.
pub(crate) async fn power_cut<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::new(law).await?;
    let (mut disk, subject) = setup.on_a_disk()?;
    let mut random = fastrand::Rng::with_seed(3);
    let mut state = setup.open_and_read(&subject, "on first use").await?;
    for cut in 0..CUTS {
        let seed = random.u64(..);
        let mut writer = setup.open_writer(disk.dir(), &state, seed, FOR_EVER)?;
        writer.let_run(random.u32(0..30), Duration::from_millis(150))?;
        writer.loses_power()?;
        why.ok("cutting the power", disk.cut())?;
        writer.kill()?;
        why.ok("remounting the file system", disk.remount())?;
        let when = format!("after power cut {cut} (workload seed {seed}, {} durable calls)", writer.durable());
        state = setup.expect_state(&subject, &writer.possible(), &when).await?;
    }
    held()
}

/// What a store shows after it was killed and opened is there after a power cut.
pub(crate) async fn open_is_durable<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::new(law).await?;
    let (mut disk, subject) = setup.on_a_disk()?;
    let mut random = fastrand::Rng::with_seed(4);
    let mut state = setup.open_and_read(&subject, "on first use").await?;
    for cut in 0..CUTS {
        let seed = random.u64(..);
        let phases = [(Style::Flush, 1), (Style::Unflushed, random.u64(1..12))];
        let mut writer = setup.open_writer(disk.dir(), &state, seed, &phases)?;
        writer.wait_for("end")?;
        writer.next_phase()?;
        writer.kill()?;
        for (style, calls) in phases {
            (0..calls).for_each(|_| drop(writer.history.step(style)));
        }
        let mut second = setup.writer(disk.dir(), &state, seed, &[(Style::Mixed, 0)], &[])?;
        let shown = second.wait_for("open")?;
        second.wait_for("end")?;
        why.ok("cutting the power", disk.cut())?;
        second.kill()?;
        why.ok("remounting the file system", disk.remount())?;
        let when =
            format!("after power cut {cut}, which immediately followed recovery from kill -9 (writer seed {seed})");
        state = setup.expect_state(&subject, &writer.history.possible, &when).await?;
        why.equal(&format!("{when}, the store's state"), setup.subject.describe(&state), shown)?;
    }
    held()
}

impl<S: Subject> Setup<'_, S> {
    /// A disk whose power can be cut, and the store on it.
    fn on_a_disk(&self) -> Result<(Ext4, S), Early> {
        self.expect_to_survive_power_loss()?;
        let disk = Ext4::make().map_err(|what| Early::from(missing(self.why, &what, REMEDY)))?;
        let subject = self.at(disk.dir())?;
        Ok((disk, subject))
    }
}
