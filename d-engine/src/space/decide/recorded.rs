//! Replays the rounds in `tests/golden/relief.txt`, and compares each decision with the recorded one.

use super::*;

const MIB: u64 = 1 << 20;

#[test]
fn every_decision_is_the_recorded_one() {
    let recorded = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/relief.txt")).unwrap();
    let lines = Vec::from_iter(recorded.lines());
    for case in lines.split(|line| line.is_empty()) {
        let log = LogSizes::default();
        let mut facts = Facts::new(Room { spare: 0, headroom: 40 * MIB, ..Room::default() }, &log);
        let mut memory = Memory::default();
        for round in case.iter().filter(|line| !line.starts_with('#')) {
            let (changes, expected) = round.split_once("-> ").unwrap();
            changes.split_whitespace().for_each(|word| change(&mut facts, word));
            assert_eq!(describe(&decide(&facts, &mut memory)), expected, "{}\n{round}", case[0]);
        }
    }
}

fn change(facts: &mut Facts<'_>, word: &str) {
    let (name, value) = word.split_once('=').unwrap_or((word, "0"));
    let value: u64 = value.parse().unwrap();
    match name {
        "ample" => facts.room.level = Level::Ample,
        "tight" => facts.room.level = Level::Tight,
        "short" => facts.room.level = Level::Short,
        "spare" => facts.room.spare = value * MIB,
        "applied" => {
            (facts.applied + 1..=value).for_each(|index| facts.log.push(index, MIB));
            facts.applied = value;
        }
        "covered" => facts.covered = value,
        "snapshot" => facts.snapshot_bytes = value * MIB,
        "obsolete" => facts.obsolete_bytes = value * MIB,
        "keys" => facts.keys = value,
        "history" => facts.history_bytes = value * MIB,
        "files" => facts.allocated_log_bytes = value * MIB,
        "refused" => facts.has_refused_snapshot = true,
        "reclaiming" => facts.awaits_reclaim = true,
        _ => panic!("unknown fact: {word}"),
    }
}

fn describe(action: &Action) -> String {
    let steps = [
        action.check_store.then(|| "check the store".to_owned()),
        (action.give_up != GiveUp::Nothing).then(|| format!("give up {:?}", action.give_up)),
        action.snapshot.map(|reason| format!("snapshot: {reason:?}")),
    ];
    let steps = Vec::from_iter(steps.into_iter().flatten());
    if steps.is_empty() { "nothing".to_owned() } else { steps.join(", ") }
}
