//! Samples the resident memory of all nodes in the background.

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_harness::processes::Usage;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::processes::Processes;
use crate::report::mib;

const INTERVAL: Duration = Duration::from_millis(20);

/// Samples until it is stopped.
pub(crate) struct Sampler {
    task: JoinHandle<()>,
    samples: watch::Receiver<Samples>,
}

/// The peak resident memory of each node, in bytes.
#[derive(Debug, Default, Clone)]
pub(crate) struct Samples(BTreeMap<u64, u64>);

impl Sampler {
    pub(crate) fn start(cluster: &Processes) -> Self {
        let (pids, (sender, samples)) = (cluster.nodes.pids(), watch::channel(Samples::default()));
        let task = tokio::spawn(async move {
            loop {
                for (id, usage) in pids.iter().filter_map(|(id, pid)| Some((*id, Usage::of(*pid)?))) {
                    sender.send_modify(|samples| samples.add(id, usage.resident_bytes));
                }
                sleep(INTERVAL).await;
            }
        });
        Self { task, samples }
    }

    pub(crate) fn stop(self) -> Samples {
        self.task.abort();
        self.samples.borrow().clone()
    }
}

impl Samples {
    fn add(&mut self, id: u64, bytes: u64) {
        let peak = self.0.entry(id).or_default();
        *peak = bytes.max(*peak);
    }

    /// Returns NaN if the node has no sample.
    pub(crate) fn peak_mib(&self, id: u64) -> f64 {
        self.0.get(&id).map_or(f64::NAN, |bytes| mib(*bytes))
    }
}
