//! Reads the repair marker of a data directory at startup.

use crate::damage::{Damage, Marker, Stage};
use crate::error::StartupStep;
use crate::{NodeConfig, StartupError};

/// Refuses a directory whose marker demands a repair that the configuration does not allow. Writes nothing.
pub(crate) fn check_allowed(config: &NodeConfig) -> Result<(), StartupError> {
    match read_marker(config)? {
        Some(Marker { stage: Stage::Found(Damage::Diverged | Damage::Lost), why, .. }) if !config.repair.automatic => {
            let (dir, id) =
                (config.node.data_dir.display(), config.given_id().map_or("ID".to_owned(), |id| id.to_string()));
            let why = format!(
                "{dir} is marked for repair: {why}. Start the node with repair.automatic = true, or start it with an \
                 empty data directory and run `d-engine member replace {id} {id} ADDRESS`"
            );
            Err(StartupError::Damaged { why })
        }
        _ => Ok(()),
    }
}

pub(crate) fn read_marker(config: &NodeConfig) -> Result<Option<Marker>, StartupError> {
    Marker::read(&config.node.data_dir).map_err(StartupStep::OpeningDirectory.failed())
}
