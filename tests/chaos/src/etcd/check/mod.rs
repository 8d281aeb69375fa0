//! Compares the watches, writes and lists of a round with each other.
//!
//! The events of all watches together give the state at every revision. They are not taken on trust: each must be the effect of a
//! write that was sent, and each acknowledged write must have its event.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use d_engine_etcd::proto::mvccpb::event::EventType;
use d_engine_etcd::proto::mvccpb::{Event, KeyValue};

use super::PAGE_LEN;
use super::observed::{Delivery, List, Observed, Outcome, Write, mod_revision, revision_of};

/// The events of a round, by revision.
type Events<'a> = BTreeMap<i64, &'a Event>;

pub(super) struct Checker {
    /// The end of the last round that was checked.
    revision: i64,
    /// The records of each key by revision, from the last one before this round on; `None`: deleted.
    versions: BTreeMap<Bytes, BTreeMap<i64, Option<KeyValue>>>,
    /// Writes of unknown outcome that have no event so far. Each may get one, also in a later round.
    unknown: HashSet<Write>,
}

impl Checker {
    /// For an empty store, whose revision is 1.
    pub(super) fn new() -> Self {
        Self { revision: 1, versions: BTreeMap::new(), unknown: HashSet::new() }
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn key_count(&self) -> usize {
        self.versions.len()
    }

    /// The violations of a round that ends at revision `end`. Later events belong to the next round, which watches them again.
    pub(super) fn check(&mut self, observed: &Observed, end: i64) -> Vec<String> {
        let delivered = observed.deliveries.iter().flat_map(|delivery| &delivery.events);
        let events: Events = delivered.map(|event| (revision_of(event), event)).filter(|(at, _)| *at <= end).collect();
        let lost = (self.revision + 1..=end).filter(|revision| !events.contains_key(revision));
        let mut found: Vec<String> = lost.map(|revision| format!("no watch delivered revision {revision}")).collect();
        found.extend(observed.deliveries.iter().filter_map(|delivery| check_delivery(delivery, &events, end).err()));
        found.extend(events.values().filter_map(|event| self.apply(event).err()));
        found.extend(self.check_writes(&observed.writes, events));
        found.extend(observed.lists.iter().filter_map(|list| {
            let what = self.check_list(list).err()?;
            Some(format!("the list of {} at revision {} {what}", list.prefix, list.revision))
        }));
        for versions in self.versions.values_mut() {
            *versions = versions.pop_last().into_iter().collect();
        }
        self.revision = end;
        found
    }

    /// Adds the next event to the state, and checks that it follows from the record before it.
    fn apply(&mut self, event: &Event) -> Result<(), String> {
        let (Write { key, value, .. }, revision) = (write_of(event), revision_of(event));
        let before = self.record_at(&key, revision).cloned();
        let tombstone = KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() };
        let after = value.map(|value| KeyValue {
            value,
            create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
            version: before.as_ref().map_or(1, |before| before.version + 1),
            ..tombstone.clone()
        });
        self.versions.entry(key).or_default().insert(revision, after.clone());
        if event.prev_kv != before || event.kv != after.or(Some(tombstone)) {
            return Err(format!("{event:?} does not follow from {before:?}"));
        }
        Ok(())
    }

    /// Gives each event to one write at most, so two writes that claim one revision are found.
    fn check_writes(&mut self, writes: &[(Write, Outcome)], mut events: Events) -> Vec<String> {
        let mut violations = Vec::new();
        for (write, outcome) in writes {
            match outcome {
                Outcome::Applied { revision } => {
                    let event = events.remove(revision);
                    if event.is_none_or(|event| write_of(event) != *write) {
                        violations.push(format!(
                            "{write:?} was acknowledged at revision {revision}, whose event is {event:?}"
                        ));
                    }
                }
                Outcome::Conflict { revision, found } => {
                    let record = self.record_at(&write.key, *revision);
                    if found.as_ref() != record || mod_revision(record) == write.guard {
                        violations
                            .push(format!("{write:?} was answered with {outcome:?}, and the key held {record:?}"));
                    }
                }
                Outcome::Unknown => _ = self.unknown.insert(write.clone()),
            }
        }
        let unexplained = events.into_values().filter(|event| !self.unknown.remove(&write_of(event)));
        violations.extend(unexplained.map(|event| format!("no write explains {event:?}")));
        violations
    }

    fn check_list(&self, list: &List) -> Result<(), String> {
        if list.revision < list.revision_min {
            return Err(format!("is stale: it began after revision {} was acknowledged", list.revision_min));
        }
        let keys = self.versions.keys().filter(|key| key.starts_with(list.prefix.as_bytes()));
        let records: Vec<&KeyValue> = keys.filter_map(|key| self.record_at(key, list.revision)).collect();
        let mut left = &records[..];
        for (number, page) in (1..).zip(&list.pages) {
            let (expected, rest) = left.split_at(left.len().min(PAGE_LEN));
            if let Some((found, expected)) = first_difference(&page.kvs, expected.iter().copied()) {
                return Err(format!("has {found:?} on page {number}, and the watches say {expected:?}"));
            }
            if page.count != left.len() as i64 || page.more == rest.is_empty() {
                let (count, more) = (page.count, page.more);
                return Err(format!(
                    "has count {count} and more {more} on page {number}, with {} keys left",
                    left.len()
                ));
            }
            left = rest;
        }
        Ok(())
    }

    fn record_at(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }
}

fn check_delivery(delivery: &Delivery, events: &Events, end: i64) -> Result<(), String> {
    let Delivery { prefix, after, through, .. } = delivery;
    if through < after {
        return Err(format!("a watch of {prefix} was set back from revision {after} to {through}"));
    }
    let covered = events.range(after + 1..through + 1).map(|(_, event)| *event);
    let expected = covered.filter(|event| event.kv.as_ref().is_some_and(|kv| kv.key.starts_with(prefix.as_bytes())));
    match first_difference(delivery.events.iter().filter(|event| revision_of(event) <= end), expected) {
        Some((found, expected)) => Err(format!(
            "a watch of {prefix} went from revision {after} to {through} with {found:?} in place of {expected:?}"
        )),
        None => Ok(()),
    }
}

/// The only write that can have caused an event.
fn write_of(event: &Event) -> Write {
    let KeyValue { key, value, .. } = event.kv.clone().unwrap_or_default();
    let is_put = event.r#type == i32::from(EventType::Put);
    Write { key, guard: mod_revision(event.prev_kv.as_ref()), value: is_put.then_some(value) }
}

fn first_difference<T: PartialEq>(
    found: impl IntoIterator<Item = T>,
    expected: impl IntoIterator<Item = T>,
) -> Option<(Option<T>, Option<T>)> {
    let (mut found, mut expected) = (found.into_iter(), expected.into_iter());
    let pairs = std::iter::repeat_with(|| (found.next(), expected.next()));
    pairs.take_while(|pair| *pair != (None, None)).find(|(found, expected)| found != expected)
}
