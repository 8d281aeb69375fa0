//! The result of a run, as a table or as JSON.

use std::collections::BTreeMap;

use serde_json::json;

/// A quarter of a run with fewer rounds says nothing about the growth of memory.
const QUARTER_MIN: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) nodes: u64,
    pub(crate) seed: u64,
    pub(crate) operations: u64,
    pub(crate) unknown: u64,
    pub(crate) refused: u64,
    pub(crate) keys: u64,
    pub(crate) events: u64,
    pub(crate) compacted: u64,
    pub(crate) rounds: u64,
    /// Faults that overlapped another one.
    pub(crate) overlaps: u64,
    /// Time until the cluster served again: of the latest round, and the longest of all.
    pub(crate) service_back_ms: u64,
    pub(crate) service_back_ms_max: u64,
    /// Highest resident memory of a node in each round, in bytes.
    pub(crate) resident: Vec<u64>,
    pub(crate) seconds: u64,
    /// By kind: faults that were injected, and those that the cluster refused.
    pub(crate) faults: BTreeMap<String, (u64, u64)>,
    /// Commands of one version that a node of another has carried out.
    pub(crate) commands: u64,
    /// Counts that only some workloads have, by their name in the table.
    pub(crate) counts: BTreeMap<String, u64>,
    /// How many corruptions had each outcome, by engine and kind of file.
    pub(crate) outcomes: BTreeMap<String, Vec<(&'static str, u64)>>,
    pub(crate) violations: Vec<String>,
    /// A checker has rejected the recorded history. Other violations may only mean that the run failed.
    pub(crate) is_history_wrong: bool,
}

impl Report {
    pub(crate) fn count(&mut self, what: &str, more: u64) {
        *self.counts.entry(what.to_owned()).or_default() += more;
    }

    /// Counts a fault; not `done`: the cluster has refused it.
    pub(crate) fn count_fault(&mut self, kind: String, done: bool) {
        let (injected, refused) = self.faults.entry(kind).or_default();
        *(if done { injected } else { refused }) += 1;
    }

    pub(crate) fn fault_count(&self) -> u64 {
        self.faults.values().map(|(done, _)| done).sum()
    }

    pub(crate) fn resident_mib_max(&self) -> u64 {
        self.resident.iter().max().map_or(0, |bytes| bytes >> 20)
    }

    /// Growth of resident memory from the third to the fourth quarter of the rounds; `None` with too few rounds.
    fn resident_growth_percent(&self) -> Option<f64> {
        let quarter = self.resident.len() / 4;
        let mean = |rounds: &[u64]| rounds.iter().sum::<u64>() as f64 / rounds.len() as f64;
        if quarter < QUARTER_MIN {
            return None;
        }
        let (rest, fourth) = self.resident.split_at(self.resident.len() - quarter);
        let third = &rest[rest.len() - quarter..];
        Some(((mean(fourth) / mean(third) - 1.0) * 1000.0).round() / 10.0)
    }

    fn resident(&self) -> String {
        let growth = self.resident_growth_percent();
        let growth = growth.map(|percent| format!(", {percent:+.1} % from the third to the fourth quarter"));
        format!("{} MiB at most{}", self.resident_mib_max(), growth.unwrap_or_default())
    }

    pub(crate) fn json(&self) -> String {
        let faults: BTreeMap<_, _> = self.faults.iter().map(|(kind, (done, _))| (kind, done)).collect();
        let mut json = json!({
            "ok": self.violations.is_empty(),
            "nodes": self.nodes,
            "seed": self.seed,
            "checked_operations": self.operations,
            "unknown_outcomes": self.unknown,
            "refused": self.refused,
            "keys": self.keys,
            "watch_events": self.events,
            "watches_compacted": self.compacted,
            "rounds_with_equal_digests": self.rounds,
            "faults": self.fault_count(),
            "overlapping_faults": self.overlaps,
            "faults_by_kind": faults,
            "service_back_ms_max": self.service_back_ms_max,
            "resident_mib_max": self.resident_mib_max(),
            "resident_growth_percent": self.resident_growth_percent(),
            "commands_across_versions": self.commands,
            "seconds": self.seconds,
            "violations": self.violations.iter().take(20).collect::<Vec<_>>(),
        });
        for (what, count) in &self.counts {
            json[what.replace(' ', "_")] = json!(count);
        }
        for (file, counts) in &self.outcomes {
            json["outcomes"][file] = counts.iter().map(|(name, count)| (name.replace(' ', "_"), *count)).collect();
        }
        json.to_string()
    }

    pub(crate) fn table(&self) -> String {
        let mut rows = vec![
            ("nodes, seed".to_owned(), format!("{}, {}", self.nodes, self.seed)),
            ("operations checked".to_owned(), self.operations.to_string()),
            ("  with unknown outcome".to_owned(), self.unknown.to_string()),
            ("operations refused, without effect".to_owned(), self.refused.to_string()),
            ("keys".to_owned(), self.keys.to_string()),
            ("watch events checked".to_owned(), self.events.to_string()),
            ("watches behind a compaction".to_owned(), self.compacted.to_string()),
            ("rounds, all replicas equal".to_owned(), self.rounds.to_string()),
            ("faults".to_owned(), self.fault_count().to_string()),
            ("  overlapping".to_owned(), self.overlaps.to_string()),
        ];
        rows.extend(self.faults.iter().map(|(kind, (done, refused))| {
            (format!("  {kind}"), if *refused > 0 { format!("{done}, {refused} refused") } else { done.to_string() })
        }));
        rows.extend(self.counts.iter().map(|(what, count)| (what.clone(), count.to_string())));
        rows.extend(self.outcomes.iter().map(|(file, counts)| {
            let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{count} {name}"));
            (format!("  {file}"), counts.collect::<Vec<_>>().join(", "))
        }));
        if self.commands > 0 {
            rows.push(("commands across versions".to_owned(), self.commands.to_string()));
        }
        rows.extend([
            ("time to recover after a round".to_owned(), format!("{} ms at most", self.service_back_ms_max)),
            ("memory of a node".to_owned(), self.resident()),
            ("time".to_owned(), format!("{} s", self.seconds)),
            ("violations".to_owned(), self.violations.len().to_string()),
        ]);
        rows.iter().map(|(what, found)| format!("{what:<36} {found}\n")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_that_from_the_third_to_the_fourth_quarter() {
        let report = |resident| Report { resident, ..Report::default() };
        let rounds = [vec![1; 8], vec![100; 4], vec![104; 4]].concat();
        assert_eq!(report(rounds).resident_growth_percent(), Some(4.0));
        assert_eq!(report(vec![7; 15]).resident_growth_percent(), None, "too few rounds");
    }
}
