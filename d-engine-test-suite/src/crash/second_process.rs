//! Two processes on one directory.

use d_engine_core::Error;

use super::{CrashLaw, Setup};
use crate::crash::subject::{Style, Subject};
use crate::suite::law::{Early, Outcome, held};

/// A store that another process has open is locked; when that process is killed, it is not.
pub(crate) async fn second_process<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let why = law.why;
    let setup = Setup::local_or_external(law).await?;
    let state = setup.open_and_read(&setup.subject, "on first use").await?;
    let mut other = setup.open_writer(setup.dir(), &state, 41, &[(Style::Mixed, 0)])?;
    other.wait_for("end")?;
    let opened = setup.subject.open().await;
    let is_locked = |error: &Error| matches!(error, Error::Locked { .. });
    why.refused("opening a store that another process has open", opened.map(drop), "Locked", is_locked)?;
    other.kill()?;
    setup.expect_state(&setup.subject, &[state], "after killing the process that had the store open").await?;
    held()
}
