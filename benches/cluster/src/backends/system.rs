//! The systems that are compared, and how their clusters start.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use cluster_bench::name;
use cluster_bench::servers::Servers;
use d_engine_harness::processes::LocalCluster;
use three_nodes::Result;

use super::results::baseline_of;
use crate::processes::Processes;

#[derive(Clone)]
pub(super) struct System {
    pub(super) kind: Kind,
    pub(super) program: PathBuf,
    pub(super) variant: Variant,
    /// In addition to the benchmark's own.
    pub(super) settings: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    Plain,
    Baseline,
    LocalSnapshots,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Etcd,
    File,
    Mem,
    Rocksdb,
    Redb,
    Sled,
}

impl System {
    pub(super) fn name(&self) -> String {
        let kind = name(&self.kind);
        match self.variant {
            Variant::Plain => kind,
            Variant::Baseline => baseline_of(&kind),
            Variant::LocalSnapshots => format!("{kind}, local snapshots"),
        }
    }

    /// Starts three nodes that serve the etcd API, and therefore keep history.
    pub(super) async fn servers(&self, dir: &Path, cache_mib: u32) -> Result<Servers> {
        match self.kind {
            Kind::Etcd => Servers::of_etcd(&self.program, dir).await,
            _ => Servers::of_d_engine_with(&self.settings(cache_mib), &self.program, dir).await,
        }
    }

    /// Starts three nodes without history.
    pub(super) async fn processes(&self, dir: &Path, cache_mib: u32) -> Result<Processes> {
        let settings = self.settings(cache_mib);
        Processes::start(&self.program, dir, 3, &Vec::from_iter(settings.iter().map(String::as_str))).await
    }

    pub(super) fn settings(&self, cache_mib: u32) -> Vec<String> {
        let common = [
            format!("storage.engine={}", name(&self.kind)),
            format!("storage.cache_bytes={}", u64::from(cache_mib) << 20),
            format!("cluster.allow_unsafe_voters={}", self.kind == Kind::Mem),
            // A long pause should appear in the figures instead of ending the run.
            "limits.request_timeout_ms=600000".to_owned(),
            // The daily scrub first runs after a minute, and would be charged to whichever request is being measured then.
            "repair.scrub_interval_ms=0".to_owned(),
            // So would the hourly consistency check.
            "repair.check_interval_ms=0".to_owned(),
        ];
        let local = (self.variant == Variant::LocalSnapshots).then(|| "snapshot.checkpoints=true".to_owned());
        common.into_iter().chain(local).chain(self.settings.clone()).collect()
    }
}

impl Kind {
    /// Returns the message with which `program` refuses to serve on this backend, if it does. It starts no node.
    pub(super) fn refusal_by(self, program: &Path, dir: &Path) -> Result<Option<String>> {
        let dir = tempfile::tempdir_in(dir)?;
        let mut serve = LocalCluster::new(dir.path(), 1)?.serve(program, 1, false);
        let output = serve.args(["--check", "--engine", &name(&self)]).output()?;
        Ok((!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}
