//! The ways in which a writer is interrupted: kill -9, a power cut, or a crash of its database server.

use std::path::{Path, PathBuf};

use d_engine_core::Error;
use d_engine_core::directory::create_durably;

use super::location::{OUTSIDE, is_external};
use super::mount::Ext4;
use super::process::is_child;
use super::process::writer::Writer;
use super::subject::Subject;
use super::{NO_AT, Setup};
use crate::suite::law::{Early, Outcome, Violation, held, missing, not_checked};
use crate::suite::turns::Alone;

const REMEDY: &str = "run the tests as root on Linux with ext4 and loop device support (in a container, use \
    --privileged and install e2fsprogs and mount)";

pub(crate) const ONLY_KILLED: &str = "nothing was lost when the server was killed, but that does not show that it \
    calls fsync; implement `ServerControl::cut_power`";

pub(super) enum Outage {
    Kill,
    PowerCut(Ext4),
    ServerCrash { _turn: Alone },
    ServerPowerCut { _turn: Alone },
}

impl Outage {
    /// Returns the outage that loses whatever the store has not made durable.
    pub(super) async fn of_power<S: Subject>(setup: &Setup<'_, S>) -> Result<Self, Early> {
        setup.expect_to_survive_power_loss()?;
        if !is_external(&setup.subject).await {
            return Ext4::for_laws().map(Self::PowerCut).map_err(|what| missing(setup.why, &what, REMEDY).into());
        }
        // A child cannot make the laws in its parent wait.
        if is_child() {
            return Err(not_checked(format!("{OUTSIDE}, and {NO_AT}")).into());
        }
        let _turn = Alone::wait();
        match setup.subject.cut_server_power() {
            Err(Error::Unsupported { .. }) => {}
            cut => return Ok(setup.why.ok("cut_power()", cut).map(|()| Self::ServerPowerCut { _turn })?),
        }
        match setup.subject.crash_server() {
            Err(Error::Unsupported { .. }) => {
                Err(not_checked(format!("{OUTSIDE}; implement `server_control()` with `cut_power`")).into())
            }
            crashed => {
                Ok(setup.why.ok("crashing and restarting the server", crashed).map(|()| Self::ServerCrash { _turn })?)
            }
        }
    }

    /// The outcome of a power-cut law that has found no fault with this outage.
    pub(super) fn outcome(&self) -> Result<Outcome, Early> {
        if let Self::ServerCrash { .. } = self { not_checked(ONLY_KILLED) } else { held() }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Kill => "kill -9",
            Self::PowerCut(_) => "power cut",
            Self::ServerCrash { .. } => "server crash",
            Self::ServerPowerCut { .. } => "power cut of the server",
        }
    }

    /// Creates a store that this outage affects, and returns its directory and state.
    pub(super) async fn new_store<S: Subject>(
        &self,
        setup: &Setup<'_, S>,
        name: &str,
    ) -> Result<(PathBuf, S, S::State), Violation> {
        let parent: &Path = if let Self::PowerCut(disk) = self { disk.dir() } else { setup.dir() };
        let dir = parent.join(name);
        setup.why.ok("creating a directory", create_durably(&dir).map_err(Error::from))?;
        let subject = setup.at(&dir)?;
        let state = setup.open_and_read(&subject, "on first use").await?;
        Ok((dir, subject, state))
    }

    /// Interrupts and kills the writer. Afterwards, the store can be opened again.
    pub(super) fn strike<S: Subject>(
        &mut self,
        setup: &Setup<'_, S>,
        writer: &mut Writer<'_, S>,
    ) -> Result<(), Violation> {
        match self {
            Self::Kill => writer.kill(),
            Self::PowerCut(disk) => {
                writer.loses_power()?;
                setup.why.ok("cutting the power", disk.cut())?;
                writer.kill()?;
                setup.why.ok("remounting the file system", disk.remount())
            }
            Self::ServerPowerCut { .. } => {
                // The writer stops first, because an fsync that overlaps a simulated cut can succeed without effect.
                writer.kill()?;
                setup.why.ok("cut_power()", setup.subject.cut_server_power())
            }
            Self::ServerCrash { .. } => {
                setup.why.ok("crashing and restarting the server", setup.subject.crash_server())?;
                writer.kill()
            }
        }
    }
}
