//! What the clients have sent and received in one round.

use bytes::Bytes;
use d_engine_etcd::proto::etcdserverpb::RangeResponse;
use d_engine_etcd::proto::mvccpb::{Event, KeyValue};

use crate::report::Report;

#[derive(Default)]
pub(super) struct Observed {
    pub(super) writes: Vec<(Write, Outcome)>,
    pub(super) lists: Vec<List>,
    pub(super) deliveries: Vec<Delivery>,
    pub(super) compactions: u64,
    pub(super) lists_compacted: u64,
    pub(super) watches_compacted: u64,
    pub(super) watches_created: u64,
    /// Those that a single answer shows.
    pub(super) violations: Vec<String>,
}

/// A transaction that changes a key if its `mod_revision` is `guard`, and reads it otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub(super) key: Bytes,
    /// 0: the key must not exist.
    pub(super) guard: i64,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

#[derive(Debug, Clone)]
pub(super) enum Outcome {
    Applied { revision: i64 },
    Conflict { revision: i64, found: Option<KeyValue> },
    Unknown,
}

/// A finished list.
#[derive(Debug)]
pub(super) struct List {
    pub(super) prefix: &'static str,
    /// The highest revision that was acknowledged before the list began.
    pub(super) revision_min: i64,
    /// That of the first page, at which the others were read.
    pub(super) revision: i64,
    pub(super) pages: Vec<RangeResponse>,
}

/// One response of a watch, which claims that `events` are all changes below `prefix` in the revisions `after + 1 ..= through`.
/// Without events it is a progress notification.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) prefix: &'static str,
    pub(super) after: i64,
    pub(super) through: i64,
    pub(super) events: Vec<Event>,
}

impl Observed {
    pub(super) fn count_in(&self, report: &mut Report) {
        let writes = |is: fn(&Outcome) -> bool| self.writes.iter().filter(|(_, outcome)| is(outcome)).count() as u64;
        let pages: u64 = self.lists.iter().map(|list| list.pages.len() as u64).sum();
        let notifications = self.deliveries.iter().filter(|delivery| delivery.events.is_empty()).count();
        report.operations += self.writes.len() as u64 + pages;
        report.unknown += writes(|outcome| matches!(outcome, Outcome::Unknown));
        report.events += self.deliveries.iter().map(|delivery| delivery.events.len() as u64).sum::<u64>();
        report.compacted += self.watches_compacted;
        report.count("writes acknowledged", writes(|outcome| matches!(outcome, Outcome::Applied { .. })));
        report.count("lists checked", self.lists.len() as u64);
        report.count("lists behind a compaction", self.lists_compacted);
        report.count("pages checked", pages);
        report.count("progress notifications", notifications as u64);
        report.count("watches created", self.watches_created);
        report.count("compactions", self.compactions);
    }

    /// Everything as text, a line for each write, list and response of a watch.
    pub(super) fn lines(&self) -> String {
        let writes = self.writes.iter().map(|write| format!("{write:?}\n"));
        let lists = self.lists.iter().map(|list| format!("{list:?}\n"));
        writes.chain(lists).chain(self.deliveries.iter().map(|delivery| format!("{delivery:?}\n"))).collect()
    }
}

/// The revision of the last change of a key; 0 if it does not exist, as in etcd's compares.
pub(super) fn mod_revision(record: Option<&KeyValue>) -> i64 {
    record.map_or(0, |record| record.mod_revision)
}

pub(super) fn revision_of(event: &Event) -> i64 {
    mod_revision(event.kv.as_ref())
}
