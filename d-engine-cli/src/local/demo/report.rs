//! The demo's results: one table, one JSON object, or one HTML page.

use std::path::Path;

use d_engine::NodeConfig;
use d_engine_harness::plot::Page;
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::common::output::{print, print_table, write_report};
use crate::common::text::{counted, thousands};
use crate::local::cluster::LocalCluster;

/// Everything that was measured and checked so far; in JSON, the fields have these names.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    nodes: u64,
    /// Storage engine of the nodes.
    pub(super) engine: String,
    pub(super) acked_writes: u64,
    pub(super) unknown_writes: u64,
    pub(super) lost_writes: u64,
    pub(super) wrong_reads: u64,
    pub(super) writes_per_s: u64,
    pub(super) reads_per_s: Option<u64>,
    pub(super) failover_ms: Option<u64>,
    pub(super) caught_up_ms: Option<u64>,
    pub(super) digests_equal: bool,
    /// From the restart of the node with corrupted files until it votes again.
    pub(super) repaired_ms: Option<u64>,
    pub(super) equal_after_repair: bool,
    /// Per node.
    #[serde(serialize_with = "tenths")]
    pub(super) idle_cpu_percent: Vec<f64>,
    /// Per node.
    pub(super) rss_mib: Vec<u64>,
    /// Changes that every watch has received; `None`: not checked.
    pub(super) watched_events: Option<u64>,
    /// Changes that a watch has received twice, not at all, or out of order.
    pub(super) wrong_events: u64,
    /// Operations of the checked history; `None`: not checked.
    pub(super) history_operations: Option<u64>,
    /// Answers that no order of the operations explains.
    pub(super) not_linearizable: u64,
    /// Rate and latency of writes during the failover, as SVG.
    #[serde(skip)]
    pub(super) plots: Vec<String>,
    /// The cluster that --keep leaves running.
    pub(super) kept: Option<Kept>,
    /// Some of the lost writes, wrong reads and wrong events in words.
    #[serde(skip)]
    pub(super) examples: Vec<String>,
    #[serde(skip)]
    failure: Option<String>,
}

impl Report {
    pub(super) fn new(nodes: u64) -> Self {
        Self { nodes, ..Self::default() }
    }

    /// The demo has ended early.
    pub(super) fn fail(&mut self, why: String) {
        self.failure = Some(why);
    }

    /// Whether everything is right. Times and rates do not count: they depend on the machine.
    pub(super) fn ok(&self) -> bool {
        self.failure.is_none()
            && self.lost_writes == 0
            && self.wrong_reads == 0
            && self.watched_events.is_some()
            && self.wrong_events == 0
            && self.history_operations.is_some()
            && self.not_linearizable == 0
            && self.digests_equal
            && self.equal_after_repair
    }

    /// Why it is not [`ok`](Report::ok).
    pub(super) fn reasons(&self) -> String {
        let mut reasons: Vec<String> = self.failure.iter().cloned().collect();
        if self.lost_writes > 0 {
            reasons.push(format!("lost acknowledged writes: {}", self.lost_writes));
        }
        if self.wrong_reads > 0 {
            reasons.push(format!("reads that returned an incorrect value: {}", self.wrong_reads));
        }
        if self.not_linearizable > 0 {
            reasons.push(format!("the history is not linearizable: {}", counted(self.not_linearizable, "violation")));
        }
        if self.wrong_events > 0 {
            reasons.push(format!("missing, duplicated or out-of-order watch events: {}", self.wrong_events));
        }
        if !self.digests_equal && self.failure.is_none() {
            reasons.push("the nodes have different states".to_owned());
        }
        if !self.equal_after_repair && self.failure.is_none() {
            reasons.push("the check after the repair did not find all replicas equal".to_owned());
        }
        reasons.extend(self.examples.iter().cloned());
        reasons.join("; ")
    }

    pub(super) fn print_json(&self) {
        let mut json = json!(self);
        json["election_timeout_max_ms"] = election_timeout_max_ms().into();
        json["ok"] = self.ok().into();
        json["failure"] = (!self.ok()).then(|| self.reasons()).into();
        print(json);
    }

    pub(super) fn print_table(&self) {
        print("");
        print_table(&["MEASUREMENT", "RESULT"], &self.rows());
    }

    /// Writes the table and the plots as HTML; the error says why that failed.
    pub(super) fn write_page(&self, path: &Path) -> Result<(), String> {
        let mut page = Page::new("d-engine demo");
        page.paragraph(
            "Three nodes run on one machine under load. The leader is killed, a follower's files are corrupted, and \
             every response is verified. The plots show the writes before and after the kill, in 50 ms intervals.",
        );
        self.plots.iter().for_each(|plot| page.plot(plot));
        page.table(&["measurement".to_owned(), "result".to_owned()], &self.rows());
        if !self.ok() {
            page.paragraph(&self.reasons());
        }
        write_report(path, &page.html())
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let millis = |time: Option<u64>| time.map_or("-".to_owned(), |time| format!("{} ms", thousands(time)));
        let rows = [
            ("nodes", format!("{} processes, {} storage, fsync before every acknowledgement", self.nodes, self.engine)),
            ("acknowledged writes", thousands(self.acked_writes)),
            ("lost writes", thousands(self.lost_writes)),
            ("incorrect reads", thousands(self.wrong_reads)),
            ("writes with unknown outcome", thousands(self.unknown_writes)),
            ("write throughput", format!("{} requests/s", thousands(self.writes_per_s))),
            (
                "linearizable read throughput",
                self.reads_per_s.map_or("-".to_owned(), |rate| format!("{} requests/s", thousands(rate))),
            ),
            (
                "failover time (from kill -9 to the next write)",
                format!("{} (election timeout up to {} ms)", millis(self.failover_ms), election_timeout_max_ms()),
            ),
            ("time for the restarted node to catch up", millis(self.caught_up_ms)),
            ("time for a corrupted node to repair itself", millis(self.repaired_ms)),
            ("watches during the failover", self.watches()),
            ("concurrent clients on the same keys", self.linearizability()),
            (
                "state on all three nodes",
                if self.digests_equal && self.equal_after_repair { "identical" } else { "DIFFERENT OR NOT CHECKED" }
                    .to_owned(),
            ),
            ("idle CPU per node", self.idle_cpu()),
            ("memory per node", self.rss()),
            ("result", if self.ok() { "all checks passed" } else { "FAILED" }.to_owned()),
        ];
        rows.map(|(what, found)| vec![what.to_owned(), found]).into()
    }

    fn linearizability(&self) -> String {
        match self.history_operations {
            None => "NOT CHECKED".to_owned(),
            Some(operations) if self.not_linearizable == 0 => {
                format!("{} operations, linearizable", thousands(operations))
            }
            Some(_) => "NOT LINEARIZABLE".to_owned(),
        }
    }

    fn watches(&self) -> String {
        match self.watched_events {
            None => "NOT CHECKED".to_owned(),
            Some(received) if self.wrong_events == 0 => {
                format!("one watch per node; each received {} changes exactly once and in order", thousands(received))
            }
            Some(_) => format!("FAILED: {}", counted(self.wrong_events, "incorrect event")),
        }
    }

    pub(super) fn idle_cpu(&self) -> String {
        let shown: Vec<String> = self.idle_cpu_percent.iter().map(|percent| format!("{percent:.1}%")).collect();
        if shown.is_empty() { "-".to_owned() } else { shown.join(", ") }
    }

    pub(super) fn rss(&self) -> String {
        let shown: Vec<String> = self.rss_mib.iter().map(|mib| format!("{mib} MiB")).collect();
        if shown.is_empty() { "-".to_owned() } else { shown.join(", ") }
    }
}

/// The cluster that --keep leaves running.
#[derive(Debug, Serialize)]
pub(super) struct Kept {
    endpoints: String,
    directory: String,
    pids: Vec<u32>,
    /// The lines that let a shell's commands ask it.
    #[serde(skip)]
    exports: Vec<String>,
    /// The flag that starts it with TLS again.
    #[serde(skip)]
    tls: &'static str,
}

impl Kept {
    pub(super) fn of(cluster: &LocalCluster) -> Self {
        Self {
            endpoints: cluster.addresses().join(","),
            directory: cluster.directory().display().to_string(),
            pids: cluster.pids().into_values().collect(),
            exports: cluster.exports(),
            tls: cluster.flag(),
        }
    }

    /// The commands to use it, to end it, and to start it again.
    pub(super) fn how_to_go_on(&self) -> Vec<String> {
        let pids: Vec<String> = self.pids.iter().map(u32::to_string).collect();
        let mut lines = vec![String::new(), "the cluster is still running; to use it:".to_owned()];
        lines.extend(self.exports.iter().map(|line| format!("  {line}")));
        lines.extend([
            "  d-engine status".to_owned(),
            "  d-engine put colour blue && d-engine get colour".to_owned(),
            "to stop it:".to_owned(),
            format!("  kill {}", pids.join(" ")),
            "to restart the stopped cluster, or to delete its data:".to_owned(),
            format!("  d-engine up --data {}{}", self.directory, self.tls),
            format!("  rm -r {}", self.directory),
        ]);
        lines
    }
}

fn tenths<S: Serializer>(percents: &[f64], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(percents.iter().map(|percent| (percent * 10.0).round() / 10.0))
}

/// The demo's nodes use the default.
fn election_timeout_max_ms() -> u64 {
    NodeConfig::default().raft.election_timeout_max_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_correctness_decides() {
        let right = || Report {
            digests_equal: true,
            equal_after_repair: true,
            watched_events: Some(1),
            history_operations: Some(1),
            failover_ms: Some(60_000),
            ..Report::new(3)
        };
        assert!(right().ok());
        assert!(!Report { equal_after_repair: false, ..right() }.ok());
        assert!(!Report { lost_writes: 1, ..right() }.ok());
        assert!(!Report { wrong_reads: 1, ..right() }.ok());
        assert!(!Report { wrong_events: 1, ..right() }.ok());
        assert!(!Report { watched_events: None, ..right() }.ok());
        assert!(!Report { not_linearizable: 1, ..right() }.ok());
        assert!(!Report { history_operations: None, ..right() }.ok());
        assert!(Report::new(3).reasons().contains("different states"));
        let mut cut_short = right();
        cut_short.fail("interrupted".to_owned());
        assert_eq!((cut_short.ok(), cut_short.reasons().as_str()), (false, "interrupted"));
    }
}
