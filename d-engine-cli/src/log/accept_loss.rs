//! `log accept-loss`: the operator's override for a log that is in doubt.

use std::path::Path;

use d_engine::Error;
use d_engine::file::FileStorageEngine;
use d_engine::internal::{is_copy, trust_copy};
use d_engine::storage::{LogStore as _, StorageEngine as _};

use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::print;
use crate::common::owner::{self, Archive};

const HELP: &str = "d-engine log accept-loss --help";

pub(super) async fn accept_loss(dir: &Path) -> Result<(), Failure> {
    owner::require(dir, Archive::None)?;
    let data_dir = dir.parent().filter(|_| dir.ends_with("log")).unwrap_or(dir);
    // A copy may have a damaged tail too. The node then stays in doubt, and asks for this command again.
    if is_copy(data_dir).or_try(HELP)? {
        trust_copy(data_dir).or_try(HELP)?;
        print(
            "the copy counts as the member from its next start; later writes are lost unless the next leader has them",
        );
        return Ok(());
    }
    let shown = dir.display();
    // Opening any other directory would create a log in it.
    if !dir.join("log_state").exists() {
        let why = format!("{shown} does not contain a log of the file or rocksdb engine");
        return Err(Failure::new(why).next(HELP));
    }
    let check = format!("d-engine log check {shown}");
    let log = match FileStorageEngine::open(dir) {
        Err(Error::Locked { .. }) => {
            return Err(Failure::new(format!("{shown} is in use by a running node; stop the node first"))
                .next("d-engine status"));
        }
        opened => opened.or_try(&check)?.log_store(),
    };
    if !log.is_in_doubt() {
        print(format!("the log in {shown} is not in doubt; there is no loss to accept"));
        return Ok(());
    }
    log.clear_doubt().await.or_try(&check)?;
    print(format!(
        "the node votes again from its next start; writes after entry {} are lost unless the next leader has them",
        log.last_index()
    ));
    Ok(())
}
