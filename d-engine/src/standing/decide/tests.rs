//! The decision on every combination of configuration, identity, marker and finding.

use d_engine_api::{Hello, MemberLevel, NodeReport};

use super::*;
use crate::data_dir::cluster_id::{founded, restored_incarnation};
use crate::standing::survey::Link;

pub(super) const OURS: u128 = 7;
pub(super) const RUNNING: Phase = Phase::Running { is_formed: true, is_membership_committed: true, has_state: true };

/// Node 1 at a:1, whose incarnation is 11.
pub(super) fn config(layout: &str) -> NodeConfig {
    let config = NodeConfig::new(1, "n1").listen("0.0.0.0:1").advertise("a:1");
    match layout {
        "alone" => config,
        "peers" => config.peers([(1, "a:1"), (2, "b:1")]),
        "join" => config.join("b:1"),
        "derived" => NodeConfig::for_dir("n1").advertise("a:1").seeds(["a:1"]),
        "derived-later" => NodeConfig::for_dir("n1").advertise("a:1").seeds(["b:1"]),
        seeds => config.seeds(seeds.split(',')),
    }
}

pub(super) fn member(node: u64, address: &str, incarnation: u128) -> MemberStatus {
    MemberStatus { node, address: address.into(), incarnation, kind: "voter".into(), ..MemberStatus::default() }
}

pub(super) fn response(
    address: &str,
    cluster: u128,
    leads: bool,
    members: impl IntoIterator<Item = MemberStatus>,
) -> Other {
    let (role, leader) = (if leads { "leader" } else { "follower" }.into(), leads.then_some(2));
    let members = members.into_iter().chain([member(2, address, 22)]).collect();
    let status = NodeStatus { node: 2, cluster, role, leader, members, term: 2, ..NodeStatus::default() };
    let link = Link::Remote { connection: d_engine_net::Connection::new(address), timeout: Duration::ZERO };
    Other { report: NodeReport::new(status), address: address.into(), link }
}

/// The node has also called.
fn survey(other: Other) -> Survey {
    let caller = Hello { cluster: other.status().cluster, address: other.address.clone(), ..Hello::new(2, 22) };
    Survey { responses: vec![other], callers: vec![caller], has_listened: true, ..Survey::default() }
}

pub(super) fn me<'a>(config: &'a NodeConfig, layout: &'a Layout, cluster: u128) -> Me<'a> {
    let node = config.presumed_id();
    let members = Vec::from_iter((cluster != 0).then(|| member(node, "a:1", 11)));
    let status = NodeStatus { node, cluster, incarnation: 11, members, ..NodeStatus::default() };
    Me { config, layout, expected: None, marker: None, status, phase: RUNNING, is_in_process: false }
}

fn pick<T: Clone>(code: &mut usize, choices: &[T]) -> T {
    let choice = choices[*code % choices.len()].clone();
    *code /= choices.len();
    choice
}

#[tokio::test]
async fn every_combination_keeps_the_rules_and_every_wait_has_advice() {
    let mut reached = std::collections::HashSet::new();
    for case in 0.. {
        let code = &mut { case };
        let mut config = config(pick(code, &["alone", "peers", "join", "derived", "1=a:1,2=b:1", "b:1"]));
        config.repair.automatic = pick(code, &[false, true]);
        let identity = pick(code, &[None, Some(OURS), Some(9)]);
        config.cluster.id = identity.map(|cluster| format!("{cluster:032x}"));
        let marker = pick(code, &[None, Some(0), Some(OURS), Some(9)])
            .map(|of| Marker { was_voter: true, ..Marker::emptied(of, Vec::new()) });
        let starting = Phase::Starting { is_durable: true };
        let phases = [
            (starting, 0, false),
            (starting, 0, true),
            (RUNNING, 0, true),
            (RUNNING, OURS, true),
            (RUNNING, founded(1, 1), true),
        ];
        let (phase, stored, has_listened) = pick(code, &phases);
        let id = config.presumed_id();
        let entry = pick(
            code,
            &[None, Some((id, "a:1", 11)), Some((id, "a:1", 12)), Some((id, "z:1", 12)), Some((5, "a:1", 12))],
        );
        let (at, leads, is_confirmed) =
            (pick(code, &[None, Some("b:1"), Some("x:1")]), pick(code, &[false, true]), pick(code, &[false, true]));
        if *code > 0 {
            break;
        }
        let listed = entry.map(|(node, address, incarnation)| member(node, address, incarnation));
        let mut seen = at.map(|at| survey(response(at, OURS, leads, listed))).unwrap_or_default();
        seen.has_listened = has_listened;
        seen.confirmed = seen.responses.first().map(|it| it.status().clone()).filter(|_| leads && is_confirmed);
        let (layout, expected) = (Layout::of(&config), Expected::of(&config, false).unwrap());
        let me = Me { expected: expected.as_ref(), marker: marker.as_ref(), phase, ..me(&config, &layout, stored) };
        let (is_here, is_configured) =
            (entry.is_some_and(|it| it.1 == "a:1"), layout.addresses().iter().any(|it| Some(&**it) == at));
        let is_mine = identity
            .map_or(is_here || is_configured || marker.as_ref().is_some_and(|it| it.cluster == OURS), |it| it == OURS);
        let mut memory = Memory::default();
        for second in [0, 1, 60] {
            let (standing, action) = decide(&me, &seen, &mut memory, Duration::from_secs(second));
            let holds = match (&standing, &action) {
                (Standing::Founding(_), Some(Action::Start { .. })) => {
                    marker.is_none() && identity.is_none() && (at.is_none() || !layout.addresses().is_empty())
                }
                (_, Some(Action::Operate(_, it))) if matches!(it.unpinned(), Operation::Replace { .. }) => {
                    is_mine && is_here && leads && marker.is_some() && second == 60
                }
                (_, Some(Action::Operate(_, Operation::AddLearner { .. }))) => is_mine && !is_here,
                (_, Some(Action::Operate(..))) => is_mine,
                (Standing::Removed(_), _) => leads && stored == OURS && entry.is_none_or(|it| it.0 != id),
                (Standing::Superseded(_), _) => is_confirmed && stored == OURS && entry.is_some_and(|it| it.2 == 12),
                (Standing::SecondCluster(_), _) => leads && is_here && identity.is_none() && stored != OURS,
                (Standing::WrongId(_), _) => leads && is_here && is_mine,
                (Standing::Waiting(why) | Standing::NotAdmitted(why) | Standing::Rejoining(why), _) => {
                    ["start ", "Start ", "member ", "set ", "silent for"]
                        .iter()
                        .any(|advice| why.to_string().contains(advice))
                }
                _ => true,
            };
            assert!(holds, "case {case} at {second} s: {standing:?}");
            reached.insert(std::mem::discriminant(&standing));
        }
    }
    assert_eq!(reached.len(), 11, "every standing occurs");
}

#[tokio::test]
async fn a_node_asks_again_only_if_the_next_leader_has_discarded_its_addition() {
    let config = config("b:1");
    let layout = Layout::of(&config);
    for (incarnation, commit, next_term, asks) in
        [(11, 2, 3, true), (11, 3, 3, false), (11, 2, 2, false), (12, 2, 3, false)]
    {
        let (me, mut memory) = (me(&config, &layout, 0), Memory::default());
        let (mut listing, mut next) =
            (response("b:1", OURS, true, [member(1, "a:1", incarnation)]), response("b:1", OURS, true, []));
        (listing.report.status.commit, listing.report.status.last, next.report.status.term) = (commit, 3, next_term);
        decide(&me, &survey(listing), &mut memory, Duration::ZERO);
        assert_eq!(
            decide(&me, &survey(next), &mut memory, Duration::ZERO).1.is_some(),
            asks,
            "{incarnation} {commit} {next_term}"
        );
    }
}

#[tokio::test]
async fn a_marker_lets_a_node_join_a_recovered_cluster_but_not_one_that_has_removed_it() {
    let (config, seen) = (config("1=a:1,2=b:1"), survey(response("b:1", OURS, true, [])));
    for (former, asks) in [(9, true), (OURS, false), (0, false)] {
        let (layout, marker) = (Layout::of(&config), Marker::emptied(former, Vec::new()));
        let me = Me { marker: Some(&marker), ..me(&config, &layout, 0) };
        assert_eq!(decide(&me, &seen, &mut Memory::default(), Duration::ZERO).1.is_some(), asks, "{former}");
    }
}

#[tokio::test]
async fn a_name_that_leads_to_two_working_clusters_is_refused() {
    let config = config("join");
    for leads in [false, true] {
        let mut seen = survey(response("b:1", OURS, true, []));
        seen.responses.push(response("b:1", 9, leads, []));
        let (_, action) = decide(&me(&config, &Layout::of(&config), 0), &seen, &mut Memory::default(), Duration::ZERO);
        assert_eq!(matches!(action, Some(Action::Operate(asked, _)) if asked.status().cluster == OURS), !leads);
    }
}

#[tokio::test]
async fn a_claim_outlasts_a_failed_survey_and_ends_with_a_removal_or_a_recovery() {
    for layout in ["join", "b:1", "peers"] {
        for successor in [OURS, 8] {
            let config = config(layout);
            let is_founder = layout == "peers";
            let layout = Layout::of(&config);
            let mut memory = Memory::default();
            let mut goes_ahead = |claimant: Option<Other>| {
                let configured = response("b:1", if is_founder { 0 } else { 9 }, !is_founder, []);
                let responses = claimant.into_iter().chain([configured]).collect();
                let seen = Survey { responses, has_listened: true, ..Survey::default() };
                let (standing, action) = decide(&me(&config, &layout, 0), &seen, &mut memory, Duration::ZERO);
                standing.may_found() || action.is_some()
            };
            assert!(!goes_ahead(Some(response("x:1", OURS, false, [member(1, "a:1", 12)]))), "{layout:?}");
            assert!(!goes_ahead(None), "{layout:?}");
            assert!(goes_ahead(Some(response("x:1", successor, true, []))), "{layout:?} {successor}");
        }
    }
}

#[tokio::test]
async fn a_caller_holds_a_node_back_until_it_has_responded() {
    for (layout, configured) in [("peers", 0), ("1=a:1,2=b:1", 0), ("join", 9)] {
        let config = config(layout);
        let layout = Layout::of(&config);
        let me = me(&config, &layout, 0);
        let mut memory = Memory::default();
        let mut goes_ahead = |calls: bool, responds: bool| {
            let mut seen = survey(response("x:1", OURS, true, []));
            seen.callers.retain(|_| calls);
            seen.responses.retain(|_| responds);
            seen.responses.push(response("b:1", configured, configured != 0, []));
            if !must_survey(&me, &seen.callers, true, &mut memory, Duration::ZERO) {
                seen = Survey::default();
            }
            let (standing, action) = decide(&me, &seen, &mut memory, Duration::ZERO);
            standing.may_found() || action.is_some()
        };
        assert!(!goes_ahead(true, false), "{layout:?}");
        assert!(!goes_ahead(false, false), "{layout:?}: silence proves nothing");
        assert!(goes_ahead(false, true), "{layout:?}: the caller does not list this node");
        assert!(!goes_ahead(true, false), "{layout:?}");
        assert!(goes_ahead(false, false), "{layout:?}: the caller has responded before");
    }
}

#[test]
fn every_wait_for_a_response_names_the_address_and_its_error() {
    let failures = [("b:1".to_owned(), d_engine_api::ClientError::unavailable("unknown CA"))].into();
    let seen = Survey { addresses: vec!["b:1".into()], failures, ..Survey::default() };
    let marker = Marker::emptied(OURS, Vec::new());
    for layout in ["join", "b:1", "1=a:1,2=b:1", "a:1,b:1"] {
        for (marker, identity) in [(None, None), (Some(&marker), None), (None, Some(format!("{OURS:032x}")))] {
            let mut config = config(layout);
            config.cluster.id = identity;
            let layout = Layout::of(&config);
            let expected = Expected::of(&config, false).unwrap();
            let me = Me { marker, expected: expected.as_ref(), ..me(&config, &layout, 0) };
            match decide(&me, &seen, &mut Memory::default(), Duration::from_secs(60)).0 {
                Standing::Founding(Some(why)) | Standing::Waiting(why) | Standing::Rejoining(why) => {
                    assert!(why.to_string().contains("b:1 (unknown CA)"), "{why}");
                }
                other => panic!("{layout:?}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_cluster_that_is_declared_new_does_not_wait() {
    for (config, listens) in [(config("alone"), true), (config("alone").new_cluster(), false)] {
        let (layout, seen) = (Layout::of(&config), Survey::default());
        let me = Me { phase: Phase::Starting { is_durable: true }, ..me(&config, &layout, 0) };
        assert_eq!(
            matches!(decide(&me, &seen, &mut Memory::default(), Duration::ZERO).1, Some(Action::Listen)),
            listens
        );
    }
}

#[test]
fn a_new_leader_does_not_make_a_live_member_look_silent() {
    let mut memory = Memory::default();
    for (second, silent_for_ms, expected_ms) in [(60, Some(10), 10), (60, None, 10), (61, None, 1_010)] {
        let now = Duration::from_secs(second);
        memory.note_listing(&NodeStatus::default(), &MemberStatus { silent_for_ms, ..member(1, "a:1", 12) }, now);
        assert_eq!(memory.silent_for(now).as_millis(), expected_ms);
    }
}

#[tokio::test]
async fn only_an_older_cluster_that_misses_these_very_members_stops_this_one() {
    let stops = |layout: &str, strangers: u64, change: fn(&mut MemberStatus)| {
        let (config, mut entry) = (config(layout), member(1, "a:1", 12));
        let layout = Layout::of(&config);
        let mut me = me(&config, &layout, founded(1, 1));
        me.status.members.extend((0..strangers).map(|node| member(8 + node, "z:1", 1)));
        change(&mut entry);
        let seen = survey(response("x:1", OURS, true, [entry]));
        matches!(decide(&me, &seen, &mut Memory::default(), Duration::ZERO).0, Standing::SecondCluster(_))
    };
    assert!(stops("alone", 0, |_| ()) && stops("alone", 1, |_| ()) && stops("derived", 0, |_| ()));
    assert!(!stops("alone", 2, |_| ()), "one address was reused");
    assert!(!stops("alone", 0, |it| it.address = "elsewhere:1".into()));
    assert!(!stops("alone", 0, |it| it.kind = "learner".into()));
    assert!(!stops("alone", 0, |it| it.silent_for_ms = Some(999)));
    assert!(!stops("alone", 0, |it| it.incarnation = restored_incarnation(OURS, 1)));
}

#[tokio::test]
async fn a_restored_cluster_stops_this_one_only_if_the_restored_member_has_run() {
    let (config, restored) = (config("derived"), restored_incarnation(OURS, 1));
    let layout = Layout::of(&config);
    let me = me(&config, &layout, founded(1, 1));
    for (case, silent_for_ms, leader_knows, follower_knows, stops) in [
        ("a mistyped address", None, 0, 0, false),
        ("a memory of another directory", None, 12, 12, false),
        ("the member runs elsewhere", Some(10), restored, restored, false),
        ("it has responded to this leader", Some(60_000), 0, 0, true),
        ("the leader remembers it", None, restored, 0, true),
        ("a follower remembers it", None, 0, restored, true),
    ] {
        let remembering = |address, leads, incarnation| {
            let entry = MemberStatus { silent_for_ms, ..member(1, "a:1", restored) };
            let mut other = response(address, OURS, leads, [entry]);
            other.report.member_levels.push(MemberLevel::new(1, incarnation, u32::from(incarnation != 0)));
            other
        };
        let (mut seen, mut memory) = (survey(remembering("x:1", true, leader_knows)), Memory::default());
        seen.responses.push(remembering("y:1", false, follower_knows));
        let (standing, action) = decide(&me, &seen, &mut memory, Duration::ZERO);
        assert_eq!(matches!(standing, Standing::SecondCluster(_)), stops, "{case}");
        assert_eq!(
            matches!(action, Some(Action::Warn(why)) if why.to_string().contains("cluster.id")),
            !stops,
            "{case}"
        );
        assert!(decide(&me, &seen, &mut memory, Duration::ZERO).1.is_none(), "{case}: one warning is enough");
    }
}

#[tokio::test]
async fn a_cluster_that_may_have_reused_an_address_only_warns() {
    for config in [config("alone"), config("alone").new_cluster()] {
        let layout = Layout::of(&config);
        let me = me(&config, &layout, founded(1, 1));
        for listed in [member(5, "a:1", 12), member(1, "A:1", 12)] {
            let seen = survey(response("x:1", OURS, true, [listed]));
            let (standing, action) = decide(&me, &seen, &mut Memory::default(), Duration::ZERO);
            assert!(matches!(standing, Standing::Member), "{standing:?}");
            assert!(matches!(action, Some(Action::Warn(why)) if why.to_string().contains("member remove")));
        }
    }
}

#[tokio::test]
async fn a_caller_that_its_leader_no_longer_lists_holds_no_node_back() {
    for (layout, phase) in [("alone", Phase::Starting { is_durable: true }), ("derived", RUNNING)] {
        let config = config(layout);
        let layout = Layout::of(&config);
        // The caller is node 3, with the incarnation 33.
        for (listed, leads, founds) in
            [(None, true, true), (Some(34), true, true), (Some(33), true, false), (None, false, false)]
        {
            let mut seen = survey(response("x:1", OURS, leads, listed.map(|it| member(3, "y:1", it))));
            seen.callers = vec![Hello { cluster: OURS, address: "y:1".into(), ..Hello::new(3, 33) }];
            let me = Me { phase, ..me(&config, &layout, 0) };
            let (standing, _) = decide(&me, &seen, &mut Memory::default(), Duration::ZERO);
            assert_eq!(standing.may_found(), founds, "{phase:?}, {listed:?}, {leads}: {standing:?}");
        }
    }
}
