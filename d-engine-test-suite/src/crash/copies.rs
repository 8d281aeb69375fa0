//! Copies the directory of a briefly stopped process, which yields what a kill would have left at a fraction of the cost.

use std::time::Duration;

use d_engine_core::Error;
use tempfile::TempDir;

use super::process::writer::FOR_EVER;
use super::{CrashLaw, NO_DIRECTORY, Setup};
use crate::crash::files::copy_dir;
use crate::crash::subject::Subject;
use crate::suite::law::{Early, Outcome, held, not_checked};

const COPIES: u32 = 40;
/// Calls per process: a history that only grows makes slower copies.
const COPIES_PER_PROCESS: u32 = 10;

/// Each copy opens in a state after some prefix of the calls, with everything that was said to be durable.
pub(crate) async fn copies<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::new(law).await?;
    if cfg!(windows) {
        return not_checked("this law pauses a process, which requires Unix");
    }
    let mut random = fastrand::Rng::with_seed(2);
    for process in 0..COPIES / COPIES_PER_PROCESS {
        let dir = why.ok("creating a temporary directory", TempDir::new().map_err(Error::from))?;
        let Some(subject) = setup.subject.at(dir.path()) else { return not_checked(NO_DIRECTORY) };
        let state = setup.open_and_read(&subject, "on first use").await?;
        let seed = random.u64(..);
        let mut writer = setup.open_writer(dir.path(), &state, seed, FOR_EVER)?;
        for copy in 0..COPIES_PER_PROCESS {
            writer.let_run(random.u32(0..8), Duration::from_millis(60))?;
            std::thread::sleep(Duration::from_micros(random.u64(0..1000)));
            why.ok("pausing the writer process", writer.process.stop().map_err(Error::from))?;
            writer.drain()?;
            let copied = why.ok("creating a temporary directory", TempDir::new().map_err(Error::from))?;
            why.ok("copying the directory", copy_dir(dir.path(), copied.path()).map_err(Error::from))?;
            let possible = writer.possible();
            why.ok("resuming the writer process", writer.process.go_on().map_err(Error::from))?;
            let Some(copy_of) = setup.subject.at(copied.path()) else { return not_checked(NO_DIRECTORY) };
            let when = format!(
                "in copy {copy} of the directory, taken while writer process {process} was paused \
                (workload seed {seed})"
            );
            setup.expect_state(&copy_of, &possible, &when).await?;
        }
        writer.kill()?;
    }
    held()
}
