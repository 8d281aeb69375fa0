//! Compares the decision on every generated case with `tests/golden/decisions.txt`, so that no change goes unnoticed.
//!
//! After an intended change, run this test with `UPDATE_DECISIONS=1`, and review the difference.

use d_engine_api::Hello;

use super::tests::{OURS, RUNNING, config, me, member, response};
use super::*;
use crate::data_dir::cluster_id::founded;

const LEGEND: &str = "\
# A line is a node at a:1: its layout, repair, binding and phase. Each letter is its decision on one survey.
#
# The first group: nothing responds; a caller does not respond.
# The next groups: a follower at the configured address; the leader there; a follower that only calls; a leader that only calls; and
# the last two again, while another cluster has a leader at the configured address.
# Within those, the cluster lists: nothing of this node; its directory; its ID and address; its ID elsewhere; its address under
# another ID; both of the last two.
#
# Before the start: C as configured, L listen, W wait, F found, J join, K join under the listed ID, M record a marker, T ID taken.
# Running: f founding, j joining, a ask to be added, w wait, n not admitted, r wait to rejoin, M record a marker, R replace, P promote,
# I wrong ID, T ID taken, m member, ! warn, x removed, s superseded, 2 second cluster.
";
const LAYOUTS: [&str; 7] = ["alone", "peers", "join", "derived", "derived-later", "1=a:1,2=b:1", "b:1"];
const BINDINGS: [&str; 7] = ["none", "new", "id", "other-id", "marker", "blank-marker", "other-marker"];
const PHASES: [&str; 6] = ["starting", "listened", "just-running", "running", "member", "younger"];
const OTHER: u128 = 9;

#[tokio::test]
async fn every_decision_is_the_recorded_one() {
    let mut table = LEGEND.to_owned();
    for phase in PHASES {
        for layout in LAYOUTS {
            for binding in BINDINGS {
                for repair in ["manual", "repair"] {
                    let letters = decide_all(layout, repair, binding, phase);
                    table.push_str(&format!("{letters}  {layout} {repair} {binding} {phase}\n"));
                }
            }
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/decisions.txt");
    if std::env::var_os("UPDATE_DECISIONS").is_some() {
        std::fs::write(path, &table).unwrap();
    }
    let recorded = std::fs::read_to_string(path).unwrap();
    assert_eq!(table.lines().count(), recorded.lines().count());
    table.lines().zip(recorded.lines()).for_each(|(found, recorded)| assert_eq!(found, recorded));
}

fn decide_all(layout: &str, repair: &str, binding: &str, phase: &str) -> String {
    let mut config = config(layout).automatic_repair(repair == "repair");
    let mut marker = None;
    let marker_of = |cluster| Some(Marker { was_voter: true, ..Marker::emptied(cluster, Vec::new()) });
    match binding {
        "new" => config.cluster.new = true,
        "id" => config.cluster.id = Some(format!("{OURS:032x}")),
        "other-id" => config.cluster.id = Some(format!("{OTHER:032x}")),
        "marker" => marker = marker_of(OURS),
        "blank-marker" => marker = marker_of(0),
        "other-marker" => marker = marker_of(OTHER),
        _ => {}
    }
    let layout = Layout::of(&config);
    let expected = Expected::of(&config, false).expect("there is no identity file to read");
    let is_starting = matches!(phase, "starting" | "listened");
    // The start gives an address to every node that runs without founding a cluster.
    let has_start_set_join = match (config.has_seeds(), marker.is_some() || expected.is_some()) {
        (true, true) => true,
        (false, true) => false,
        (has_seeds, false) => layout.addresses().is_empty() || has_seeds && config.own_seed().is_none(),
    };
    if has_start_set_join && !is_starting {
        config.cluster.join = Some("b:1".into());
    }
    let stored = match phase {
        "member" => OURS,
        "younger" => founded(1, 1),
        _ => 0,
    };
    let has_listened = !matches!(phase, "starting" | "just-running");
    let phase = if is_starting { Phase::Starting { is_durable: true } } else { RUNNING };
    let me = Me { expected: expected.as_ref(), marker: marker.as_ref(), phase, ..me(&config, &layout, stored) };
    let letters = |group: Vec<Survey>| {
        String::from_iter(group.into_iter().map(|seen| letter(&me, Survey { has_listened, ..seen })))
    };
    Vec::from_iter(surveys(config.presumed_id()).into_iter().map(letters)).join(" ")
}

fn surveys(id: NodeId) -> Vec<Vec<Survey>> {
    let call_from = |address: &str| vec![Hello { cluster: OURS, address: address.into(), ..Hello::new(2, 22) }];
    let listings = [
        vec![],
        vec![member(id, "a:1", 11)],
        vec![member(id, "a:1", 12)],
        vec![member(id, "z:1", 13)],
        vec![member(5, "a:1", 12)],
        vec![member(id, "z:1", 13), member(5, "a:1", 12)],
    ];
    let mut groups = vec![vec![Survey::default(), Survey { callers: call_from("x:1"), ..Survey::default() }]];
    for (address, has_neighbour) in [("b:1", false), ("x:1", false), ("x:1", true)] {
        for leads in [false, true] {
            let survey = |listed: &Vec<_>| {
                let mut responses = vec![response(address, OURS, leads, listed.clone())];
                let confirmed = leads.then(|| responses[0].status().clone());
                responses.extend(has_neighbour.then(|| response("b:1", OTHER, true, [])));
                Survey { responses, confirmed, callers: call_from(address), ..Survey::default() }
            };
            groups.push(listings.iter().map(survey).collect());
        }
    }
    groups
}

/// The decision after a minute of the same survey.
fn letter(me: &Me<'_>, mut seen: Survey) -> char {
    let mut memory = Memory::default();
    match me.phase {
        Phase::Starting { .. } if starts_as_configured(me, false) => return 'C',
        Phase::Running { .. } if !must_survey(me, &seen.callers, false, &mut memory, Duration::ZERO) => {
            seen = Survey::default()
        }
        _ => {}
    }
    let mut decide_at = |second| decide(me, &seen, &mut memory, Duration::from_secs(second));
    let warnings = [0, 1].map(|second| matches!(decide_at(second).1, Some(Action::Warn(_))));
    match decide_at(60) {
        (Standing::Waiting(_), Some(Action::Listen)) => 'W',
        (_, Some(Action::Listen)) => 'L',
        (_, Some(Action::Start { join: None, .. })) => 'F',
        (_, Some(Action::Start { id: (5, _), .. })) => 'K',
        (_, Some(Action::Start { .. })) => 'J',
        (_, Some(Action::Record(_))) => 'M',
        (_, Some(Action::Operate(_, Operation::AddLearner { .. }))) => 'a',
        (_, Some(Action::Operate(_, it))) if matches!(it.unpinned(), Operation::Replace { .. }) => 'R',
        (_, Some(Action::Operate(..))) => 'P',
        (Standing::Founding(_), _) => 'f',
        (Standing::Joining, _) => 'j',
        (Standing::Waiting(_), _) => 'w',
        (Standing::NotAdmitted(_), _) => 'n',
        (Standing::Rejoining(_), _) => 'r',
        (Standing::WrongId(_), _) => 'I',
        (Standing::IdTaken(_), _) => 'T',
        (Standing::Member, _) if warnings.contains(&true) => '!',
        (Standing::Member, _) => 'm',
        (Standing::Removed(_), _) => 'x',
        (Standing::Superseded(_), _) => 's',
        (Standing::SecondCluster(_), _) => '2',
    }
}
