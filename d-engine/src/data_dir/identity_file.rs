//! The cluster that a node must belong to, according to `cluster.id` or `node.identity_file`.
//!
//! The file holds the ID as one line of text. It is outside the data volume, so it tells a lost directory from a new node.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use d_engine_core::Error;

use super::second_cluster;
use crate::config::parse_cluster_id;
use crate::util::fs::{io_error, make_dir_all, parent, replace};
use crate::{NodeConfig, StartupError};

/// The cluster that a node expects. Such a node never founds one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expected {
    pub(crate) cluster: u128,
    /// The file that names the cluster, unless `cluster.id` does.
    file: Option<PathBuf>,
}

impl Expected {
    /// `cluster.id` takes precedence. A volatile node ignores the file, because it is empty at every start.
    pub(crate) fn of(config: &NodeConfig, is_volatile: bool) -> Result<Option<Self>, StartupError> {
        if let Some(cluster) = config.cluster_id() {
            return Ok(Some(Self { cluster, file: None }));
        }
        let Some(file) = config.node.identity_file.as_ref().filter(|_| !is_volatile) else { return Ok(None) };
        let cluster = read(file).map_err(StartupError::storage("reading node.identity_file"))?;
        Ok(cluster.map(|cluster| Self { cluster, file: Some(file.clone()) }))
    }

    /// Returns whether the operator has named the cluster, as opposed to the node having recorded it.
    pub(crate) fn is_declared(&self) -> bool {
        self.file.is_none()
    }

    /// Refuses a data directory that belongs to the cluster `found`, unless that is the expected one or none.
    fn check(&self, dir: &Path, found: u128) -> Result<(), StartupError> {
        if found == 0 || found == self.cluster {
            return Ok(());
        }
        let remedy = self.remedy(format!("set cluster.id to {found:032x}"));
        Err(StartupError::OtherCluster {
            why: format!(
                "{} belongs to cluster {found:032x}, but {}. Check node.data_dir, and that the right volume is mounted. \
                 If the directory is the right one, for example after a restore or recovery, {remedy} and start the \
                 node again",
                dir.display(),
                self.claim()
            ),
        })
    }

    /// Explains why a node with an empty data directory is waiting.
    pub(crate) fn waiting(&self, dir: &Path) -> String {
        let remedy = self.remedy("remove cluster.id".to_owned());
        format!(
            "{} is empty, but {}, so this node waits for that cluster instead of bootstrapping one. Mount the node's \
             volume, or start the other members. To start over, or to join a restored or recovered cluster, {remedy} and \
             restart the node",
            dir.display(),
            self.claim()
        )
    }

    fn claim(&self) -> String {
        let source = self.file.as_ref().map_or("cluster.id".to_owned(), |file| file.display().to_string());
        format!("{source} names cluster {:032x}", self.cluster)
    }

    fn remedy(&self, if_declared: String) -> String {
        self.file.as_ref().map_or(if_declared, |file| format!("run `rm {}`", file.display()))
    }
}

/// Refuses a data directory of the cluster `found` if another one is expected, or if it is marked as a second cluster that the
/// operator has not decided to keep. Writes nothing.
pub(crate) fn check_cluster(dir: &Path, found: u128, expected: Option<&Expected>) -> Result<(), StartupError> {
    expected.map_or(Ok(()), |expected| expected.check(dir, found))?;
    if expected.is_some_and(Expected::is_declared) { Ok(()) } else { second_cluster::check(dir, found) }
}

/// Records `cluster` atomically and durably, unless the file already names it.
pub(crate) fn record(file: &Path, cluster: u128) -> Result<(), Error> {
    if read(file).is_ok_and(|found| found == Some(cluster)) {
        return Ok(());
    }
    make_dir_all(parent(file))?;
    replace(file, &format!("{cluster:032x}\n"))
}

fn read(file: &Path) -> Result<Option<u128>, Error> {
    let bytes = match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(io_error("reading", file))?,
    };
    parse_cluster_id(&String::from_utf8_lossy(&bytes)).map(Some).ok_or_else(|| {
        Error::invalid(format!(
            "{0} does not contain a cluster ID. Check node.identity_file. If the path is right and the node's volume is \
             mounted, run `rm {0}` and start the node again",
            file.display()
        ))
    })
}
