//! A correct round, and errors planted in it.

use d_engine_etcd::proto::etcdserverpb::RangeResponse;

use super::*;

/// Revisions 2 to 61 create a key each, 62 updates the last of them, 63 deletes the first.
const END: i64 = 63;

fn created(revision: i64) -> KeyValue {
    let key = format!("/{revision:02}").into();
    KeyValue { key, value: "old".into(), create_revision: revision, mod_revision: revision, version: 1, lease: 0 }
}

fn updated() -> KeyValue {
    KeyValue { value: "new".into(), mod_revision: 62, version: 2, ..created(61) }
}

fn put(kv: KeyValue, prev_kv: Option<KeyValue>) -> Event {
    Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv }
}

/// Two watches of all keys, one of a prefix without changes, a conflict, and a list in two pages from before the update.
fn correct_round() -> Observed {
    let mut events: Vec<Event> = (2..=61).map(|revision| put(created(revision), None)).collect();
    events.push(put(updated(), Some(created(61))));
    let tombstone = KeyValue { key: "/02".into(), mod_revision: END, ..KeyValue::default() };
    events.push(Event { r#type: EventType::Delete.into(), ..put(tombstone, Some(created(2))) });
    let applied = |event| (write_of(event), Outcome::Applied { revision: revision_of(event) });
    let mut writes: Vec<_> = events.iter().map(applied).collect();
    let late = Write { key: "/61".into(), guard: 61, value: None };
    writes.push((late, Outcome::Conflict { revision: END, found: Some(updated()) }));
    let page = |kvs, count, more| RangeResponse { header: None, kvs, count, more };
    let pages = vec![page((2..52).map(created).collect(), 60, true), page((52..62).map(created).collect(), 10, false)];
    let delivery = |prefix, events| Delivery { prefix, after: 1, through: END, events };
    Observed {
        writes,
        lists: vec![List { prefix: "/", revision_min: 61, revision: 61, pages }],
        deliveries: vec![delivery("/", events.clone()), delivery("/", events), delivery("/quiet", vec![])],
        ..Observed::default()
    }
}

#[track_caller]
fn assert_found(expected: &str, plant: impl FnOnce(&mut Observed)) {
    let mut round = correct_round();
    plant(&mut round);
    let violations = Checker::new().check(&round, END);
    assert!(violations.iter().any(|violation| violation.contains(expected)), "{violations:#?}");
}

fn in_both_watches(plant: impl Fn(&mut Vec<Event>)) -> impl FnOnce(&mut Observed) {
    move |round| round.deliveries[..2].iter_mut().for_each(|delivery| plant(&mut delivery.events))
}

#[test]
fn a_correct_round_has_no_violation() {
    assert_eq!(Checker::new().check(&correct_round(), END), Vec::<String>::new());
}

#[test]
fn a_wrong_list_is_found() {
    assert_found("on page 2, and the watches say", |round| round.lists[0].pages[1].kvs[9] = updated());
    assert_found("on page 1, and the watches say", |round| _ = round.lists[0].pages[0].kvs.remove(0));
    assert_found("has None on page 2", |round| _ = round.lists[0].pages[1].kvs.pop());
    assert_found("the watches say None", |round| round.lists[0].pages[1].kvs.push(created(70)));
    assert_found("is stale", |round| round.lists[0].revision_min = 62);
}

#[test]
fn a_wrong_count_or_more_is_found() {
    assert_found("count 50", |round| round.lists[0].pages[0].count = 50);
    assert_found("more false on page 1", |round| round.lists[0].pages[0].more = false);
    assert_found("more true on page 2", |round| round.lists[0].pages[1].more = true);
}

#[test]
fn a_lost_event_is_found() {
    assert_found("in place of", |round| _ = round.deliveries[0].events.remove(5));
    assert_found("no watch delivered revision 7", in_both_watches(|events| _ = events.remove(5)));
}

#[test]
fn a_progress_notification_that_skips_an_event_is_found() {
    assert_found("with None in place of", |round| round.deliveries[2].prefix = "/07");
}

#[test]
fn a_watch_that_goes_back_is_found() {
    let then = |after, through, events| {
        move |round: &mut Observed| round.deliveries.push(Delivery { prefix: "/", after, through, events })
    };
    // Revision 3 arrives after an event or a progress notification of the same revision.
    assert_found("in place of None", then(3, 3, vec![put(created(3), None)]));
    assert_found("set back", then(3, 2, vec![put(created(2), None)]));
    assert_found("set back", then(3, 2, vec![]));
    assert_found("in place of", |round| round.deliveries[0].events.swap(4, 5));
}

#[test]
fn a_wrong_event_is_found() {
    assert_found("in place of None", |round| round.deliveries[2].events.push(put(created(2), None)));
    assert_found("does not follow", in_both_watches(|events| events[61].prev_kv = None));
    assert_found(
        "does not follow",
        in_both_watches(|events| events[60].kv = Some(KeyValue { version: 1, ..updated() })),
    );
    assert_found("no write explains", |round| _ = round.writes.remove(5));
}

#[test]
fn an_acknowledged_write_without_its_event_is_found() {
    assert_found("whose event is None", |round| round.writes[62].1 = Outcome::Applied { revision: END + 1 });
    assert_found("whose event is None", |round| round.writes.push(round.writes[61].clone()));
    assert_found("acknowledged at revision 2,", |round| round.writes[0].0.value = Some("other".into()));
}

#[test]
fn a_guard_that_was_decided_wrongly_is_found() {
    assert_found("acknowledged at revision 62", |round| round.writes[60].0.guard = 7);
    assert_found("the key held", |round| round.writes[62].0.guard = 62);
    assert_found("the key held", |round| round.writes[62].1 = Outcome::Conflict { revision: END, found: None });
}

#[test]
fn a_write_of_unknown_outcome_may_take_effect_in_a_later_round() {
    let (mut checker, mut first) = (Checker::new(), correct_round());
    first.writes[61..].iter_mut().for_each(|(_, outcome)| *outcome = Outcome::Unknown);
    assert_eq!(checker.check(&first, END - 1), Vec::<String>::new());
    let events = first.deliveries[0].events[61..].to_vec();
    let deliveries = vec![Delivery { prefix: "/", after: END - 1, through: END, events }];
    assert_eq!(checker.check(&Observed { deliveries, ..Observed::default() }, END), Vec::<String>::new());
}
