//! What the nodes log about consistency checks, damage and repairs. Without injected damage, all of it but a passed check is a
//! false alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

use d_engine_harness::processes::LocalCluster;

use crate::network::Id;

/// The events in the logs of all nodes.
#[derive(Default)]
pub(crate) struct NodeLogs {
    /// How many bytes of each log have been read.
    offsets: BTreeMap<Id, u64>,
    lines: Vec<Line>,
    /// The number of lines that [`NodeLogs::false_alarms`] has judged.
    judged: usize,
    /// The nodes whose directories may hold injected damage.
    pub(crate) damaged: BTreeSet<Id>,
    /// Checks up to this index may have found injected damage. A restarted node logs their verdicts again.
    pub(crate) excused_through: u64,
}

pub(crate) struct Line {
    pub(crate) node: Id,
    pub(crate) event: Event,
    pub(crate) text: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A consistency check has found no difference. Unless `is_complete`, a replica was unchecked.
    Passed { index: u64, is_complete: bool },
    /// A consistency check has found a difference.
    Failed { index: u64 },
    /// The node has found damage, or has heard of it.
    Damage,
    /// A repair has reached this step.
    Step(String),
    /// A repair has ended, with this method.
    Repaired(String),
    /// The node waits, because a repair would not be safe.
    Refusal,
}

impl NodeLogs {
    /// Reads the complete lines that the nodes have appended. Returns the position for [`NodeLogs::since`].
    pub(crate) fn read(&mut self, processes: &LocalCluster) -> usize {
        for node in processes.ids() {
            let (offset, mut bytes) = (self.offsets.entry(node).or_default(), Vec::new());
            // A node that has never run has no log.
            let _ = File::open(processes.log(node))
                .and_then(|mut file| file.seek(SeekFrom::Start(*offset)).and_then(|_| file.read_to_end(&mut bytes)));
            bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
            *offset += bytes.len() as u64;
            self.add(node, &String::from_utf8_lossy(&bytes));
        }
        self.lines.len()
    }

    fn add(&mut self, node: Id, text: &str) {
        self.lines.extend(text.lines().filter_map(|text| Some(Line { node, event: event(text)?, text: text.into() })));
    }

    pub(crate) fn since(&self, position: usize) -> &[Line] {
        &self.lines[position..]
    }

    /// The lines since the last call that no injected damage explains.
    pub(crate) fn false_alarms(&mut self) -> Vec<String> {
        let judged = std::mem::replace(&mut self.judged, self.lines.len());
        let is_false = |line: &&Line| match line.event {
            Event::Passed { .. } | Event::Refusal => false,
            Event::Failed { index } => index > self.excused_through,
            Event::Damage => self.damaged.is_empty(),
            Event::Step(_) | Event::Repaired(_) => !self.damaged.contains(&line.node),
        };
        let lines = self.since(judged).iter().filter(is_false);
        lines.map(|line| format!("false alarm on node {}: {}", line.node, line.text)).collect()
    }

    /// The indexes of the checks that found no difference, and either included all replicas or did not.
    pub(crate) fn passed(&self, complete: bool) -> BTreeSet<u64> {
        let index = |line: &Line| match line.event {
            Event::Passed { index, is_complete } if is_complete == complete => Some(index),
            _ => None,
        };
        self.lines.iter().filter_map(index).collect()
    }
}

fn event(line: &str) -> Option<Event> {
    let word_after = |start: &str| {
        let rest = line.split_once(start)?.1.trim_start_matches('"');
        rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next().map(str::to_owned)
    };
    let index = || word_after(" index=")?.parse().ok();
    if line.contains("consistency check failed") {
        Some(Event::Failed { index: index().unwrap_or(u64::MAX) })
    } else if line.contains("consistency check finished") {
        let index = index()?;
        Some(match word_after(" verdict=")?.as_str() {
            "equal" => Event::Passed { index, is_complete: true },
            "incomplete" => Event::Passed { index, is_complete: false },
            _ => Event::Failed { index },
        })
    } else if let Some(step) = word_after("repair step: ") {
        Some(Event::Step(step))
    } else if line.contains("this replica was repaired") {
        Some(Event::Repaired(word_after(" method=").unwrap_or_default()))
    } else if line.contains("cannot be repaired yet") || line.contains("formed without it") {
        Some(Event::Refusal)
    } else {
        (line.contains("damaged data") || line.contains("differs from the majority")).then_some(Event::Damage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPAIR: &str = "ERROR consistency check failed node=2 index=9 verdict=diverged\n\
                          ERROR its state differs from the majority\n\
                          WARN repair step: term-raised node=2\n\
                          WARN this replica was repaired method=\"snapshot\"\n";

    #[test]
    fn only_injected_damage_excuses_an_alarm() {
        let mut logs = NodeLogs::default();
        logs.add(1, "INFO consistency check finished index=5 verdict=equal\nINFO snapshot saved index=6\n");
        logs.add(2, "INFO consistency check finished index=5 verdict=equal\n");
        logs.add(2, "INFO consistency check finished index=7 verdict=\"incomplete\"\n");
        assert_eq!((logs.passed(true), logs.passed(false), logs.false_alarms()), ([5].into(), [7].into(), vec![]));
        logs.add(2, REPAIR);
        assert_eq!(logs.since(5)[0].event, Event::Step("term-raised".into()));
        assert_eq!(logs.since(6)[0].event, Event::Repaired("snapshot".into()));
        assert_eq!(logs.false_alarms().len(), 4);

        (logs.damaged, logs.excused_through) = ([2].into(), 9);
        logs.add(2, REPAIR);
        assert_eq!(logs.false_alarms(), Vec::<String>::new());
        logs.add(3, REPAIR);
        assert_eq!(logs.false_alarms().len(), 2, "the repair of an intact node");
    }
}
