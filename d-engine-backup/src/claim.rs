//! Distinguishes two clusters that were restored from the same archive.
//!
//! They have the same cluster id and the same incarnations, and their logs can be compared only until they are purged. So each member
//! draws a random number, and keeps it in the names of two empty files:
//!
//! ```text
//! DATA_DIR/backup-INCARNATION-RANDOM
//! CLUSTER/member/INCARNATION-RANDOM
//! ```
//!
//! A member that finds its incarnation in the store, but not its number, is not the one that wrote there.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use d_engine::Error;
use d_engine::config::Engine;
use ring::rand::SystemRandom;

use crate::member::Member;
use crate::{BackupError, blocking};

const FILE_PREFIX: &str = "backup-";

impl Member<'_> {
    /// Records this member's data directory in the store, unless another directory with the same incarnation is recorded there.
    pub(crate) async fn claim(&self, cluster: u128) -> Result<(), BackupError> {
        // Such a node cannot be restored, and has a new incarnation at every start.
        if self.node.config().storage.engine == Some(Engine::Mem) {
            return Ok(());
        }
        let (dir, prefix) = (self.node.data_directory(), format!("{:032x}-", self.node.status().incarnation));
        let mut stored = self.bucket.claims(cluster).await?;
        stored.retain(|claim| claim.starts_with(&prefix));
        let read = move || {
            let doing = || format!("recording the backup's member id in {}", dir.path().display());
            dir.within(|dir| own_claims(dir, &prefix).map_err(|error| Error::io(doing(), error)))
        };
        let own = blocking(read).await?;
        match own.first() {
            Some(claim) if stored.is_empty() => self.bucket.put_claim(cluster, claim).await,
            Some(_) if !own.iter().any(|claim| stored.contains(claim)) => {
                Err(BackupError::OtherRestore { url: self.bucket.url().to_owned(), node: self.node.id() })
            }
            _ => Ok(()),
        }
    }
}

/// Returns the claims in `dir` that begin with `prefix`, and durably creates one if there is none.
fn own_claims(dir: &Path, prefix: &str) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        // A node without a data directory was not restored.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut claims = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let claim = name.to_str().and_then(|name| name.strip_prefix(FILE_PREFIX));
        claims.extend(claim.filter(|claim| claim.starts_with(prefix)).map(str::to_owned));
    }
    if claims.is_empty() {
        let random = ring::rand::generate::<[u8; 16]>(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system has no random numbers"))?;
        let claim = format!("{prefix}{:032x}", u128::from_le_bytes(random.expose()));
        File::create(dir.join(format!("{FILE_PREFIX}{claim}")))?.sync_all()?;
        #[cfg(unix)]
        File::open(dir)?.sync_all()?;
        claims.push(claim);
    }
    Ok(claims)
}
