//! The thread that delivers changes to watchers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use bytes::Bytes;
use d_engine_core::WatchSink;
use d_engine_core::command::{KeySpan, KvChange, KvWatch, WatchEnd, WatchMessage};
use d_engine_core::sync::unpoisoned;
use hashbrown::HashMap;

use super::history::Wanted;
use super::index::Index;
use super::{Arrival, ProgressRequest, Shared, stored};
use crate::format::layout::user_key;
use crate::format::record::Record;
use crate::history::change::Change;

/// A message ends once its changes reach this many bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// Bounds on the changes that a watcher reads from the store in one turn. The step shrinks when its sink fills up.
const STORE_STEP_MIN: usize = 16;
const STORE_STEP_MAX: usize = 1_024;

struct Watcher {
    span: KeySpan,
    from_revision: u64,
    prev: bool,
    progress: bool,
    sink: Box<dyn WatchSink>,
    /// The number of the first change that it has not seen. Valid only while it is behind.
    number: u64,
    /// It is so far behind that it reads from the store, starting at the revision after `seen`.
    in_store: bool,
    /// The remaining keys of that revision, if it has read part of them.
    rest: Option<Bytes>,
    /// The number of changes that it reads from the store in one turn.
    step: usize,
    /// It has seen every change up to this revision. Valid only while it is behind.
    seen: u64,
    /// The newest revision that was sent to it.
    sent: u64,
    /// The last message contained only part of its revision.
    is_within_revision: bool,
}

/// The outcome of sending a message.
#[derive(PartialEq)]
enum Told {
    Yes,
    /// The sink is full, so the message must be retried.
    Later,
    /// The sink accepts no more messages.
    Never,
}

struct Thread<'a> {
    shared: &'a Arc<Shared>,
    watchers: HashMap<u64, Watcher>,
    next_id: u64,
    /// The watchers that are caught up: they have seen every change before `number`.
    index: Index,
    number: u64,
    /// The store's revision after all changes before `number`.
    revision: u64,
    /// The watchers that are not caught up, ordered by id.
    behind: BTreeSet<u64>,
    /// The number of watchers that receive previous records.
    prevs: usize,
    /// A scratch buffer for the watchers of one change. Empty between uses.
    concerned: Vec<u64>,
}

/// Caches the encoded message for a single change, without and with its previous record, so that watchers can share it.
#[derive(Default)]
struct SameMessage([Option<Bytes>; 2]);

pub(super) fn run(shared: &Arc<Shared>) {
    let (number, revision) = {
        let history = &shared.lock().history;
        (history.end(), history.revision())
    };
    let mut thread = Thread {
        shared,
        watchers: HashMap::new(),
        next_id: 0,
        index: Index::default(),
        number,
        revision,
        behind: BTreeSet::new(),
        prevs: 0,
        concerned: Vec::new(),
    };
    thread.serve();
    thread.end_all();
    shared.watchers.store(0, Ordering::Relaxed);
}

impl Thread<'_> {
    fn serve(&mut self) {
        let mut idle = false;
        let mut progress_requests = BTreeMap::new();
        loop {
            let wanted = self.wanted();
            let mut state = self.shared.lock();
            let wanted = state.arrived.iter().fold(wanted, |wanted, it| match it.number {
                Some(number) => wanted.from(number, it.watch.prev),
                None => wanted,
            });
            state.history.want(wanted);
            if idle
                && !(state.woken || state.progress || state.end_all || state.stop || !state.arrived.is_empty())
                && state.history.end() == self.number
            {
                state.waits = true;
                state = unpoisoned(self.shared.news.wait(state));
            }
            if let Some((watch, sink)) = state.unplaced.pop() {
                let may_read = !state.stop;
                drop(state);
                self.shared.place(watch, sink, may_read);
                continue;
            }
            if state.stop {
                // Register new watchers, so that they are notified of the stop too.
                let arrived = std::mem::take(&mut state.arrived);
                state.history.want(Wanted::NOTHING);
                drop(state);
                arrived.into_iter().for_each(|arrival| self.welcome(arrival));
                return;
            }
            state.woken = false;
            progress_requests.append(&mut state.progress_requests);
            let arrived = std::mem::take(&mut state.arrived);
            let (progress, end_all) = (std::mem::take(&mut state.progress), std::mem::take(&mut state.end_all));
            drop(state);
            arrived.into_iter().for_each(|arrival| self.welcome(arrival));
            if end_all {
                self.end_all();
            }
            let advanced = self.advance();
            let caught_up = self.catch_up();
            idle = !advanced && !caught_up;
            progress_requests.retain(|id, end| !self.maybe_answer_progress(*id, *end));
            if progress {
                self.forget_closed();
                self.send_progress();
            }
            self.shared.watchers.store(self.watchers.len(), Ordering::Relaxed);
        }
    }

    /// The changes that the history must keep for these watchers.
    fn wanted(&self) -> Wanted {
        let caught_up = (self.watchers.len() > self.behind.len()).then_some(self.number);
        let behind = self.behind.iter().filter_map(|id| self.watchers.get(id)).filter(|watcher| !watcher.in_store);
        let behind = behind.map(|watcher| watcher.number);
        match behind.chain(caught_up).min() {
            Some(number) => Wanted::NOTHING.from(number, self.prevs > 0),
            None => Wanted::NOTHING,
        }
    }

    fn welcome(&mut self, arrival: Arrival) {
        let Arrival { watch, mut sink, number, revision } = arrival;
        let KvWatch { span, from_revision, prev, progress, .. } = watch;
        let id = self.next_id;
        self.next_id += 1;
        sink.set_waker(Waker::from(Arc::clone(self.shared)));
        sink.set_progress_waker(Waker::from(Arc::new(ProgressRequest {
            shared: Arc::clone(self.shared),
            watcher: id,
        })));
        // A watch from the past has been sent nothing yet: if its changes leave the history, the error names the revision it wanted.
        let sent = if from_revision == 0 { revision } else { revision.min(from_revision - 1) };
        if !sink.offer(WatchMessage::Created { revision }.encode()) {
            sink.end(WatchMessage::Ended(WatchEnd::Slow { next_revision: sent + 1 }).encode());
            return;
        }
        self.prevs += usize::from(prev);
        let (number, in_store) = (number.unwrap_or(0), number.is_none());
        let watcher = Watcher {
            span,
            from_revision,
            prev,
            progress,
            sink,
            number,
            in_store,
            rest: None,
            step: STORE_STEP_MIN,
            seen: sent,
            sent,
            is_within_revision: false,
        };
        self.watchers.insert(id, watcher);
        self.behind.insert(id);
    }

    /// Delivers the next changes to the watchers that are caught up. Returns whether there were any.
    fn advance(&mut self) -> bool {
        let state = self.shared.lock();
        let history = &state.history;
        if self.number < history.first() {
            // The history has evicted changes that this thread never read, so each watcher must catch up individually.
            let (first, first_revision) = (history.first(), history.first_revision());
            drop(state);
            let (number, seen) = (self.number, self.revision);
            let all: Vec<_> = self.watchers.keys().copied().filter(|id| !self.behind.contains(id)).collect();
            all.into_iter().for_each(|id| self.fall_behind(id, number, seen));
            (self.number, self.revision) = (first, first_revision - 1);
            return true;
        }
        let part = history.read(self.number);
        drop(state);
        let Some(part) = part else { return false };
        let mut rest = part.changes();
        while let Some(first) = rest.first() {
            let len = rest.iter().take_while(|change| change.revision == first.revision).count();
            let (group, behind) = rest.split_at(len);
            self.hand_out(self.number, group);
            self.number += len as u64;
            self.revision = first.revision;
            rest = behind;
        }
        true
    }

    /// Delivers the changes of one revision, numbered from `number`, to the watchers of their keys.
    fn hand_out(&mut self, number: u64, group: &[Change]) {
        // Most revisions are one change, and every watcher of that one change gets the same message.
        if let [change] = group {
            let mut concerned = std::mem::take(&mut self.concerned);
            self.index.each(&change.key, |id| concerned.push(id));
            let mut message = SameMessage::default();
            for id in concerned.drain(..) {
                self.hand_to(id, &[(number, change)], &mut message);
            }
            self.concerned = concerned;
            return;
        }
        let mut concerned: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (place, change) in group.iter().enumerate() {
            self.index.each(&change.key, |id| concerned.entry(id).or_default().push(place));
        }
        let mut messages: BTreeMap<usize, SameMessage> = BTreeMap::new();
        for (id, places) in concerned {
            let changes: Vec<_> = places.iter().map(|place| (number + *place as u64, &group[*place])).collect();
            self.hand_to(id, &changes, messages.entry(places[0]).or_default());
        }
    }

    /// Delivers changes of one revision to a watcher. For a single change, `message` may already hold the encoding.
    fn hand_to(&mut self, id: u64, changes: &[(u64, &Change)], message: &mut SameMessage) {
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        match watcher.tell(changes, false, message) {
            (Told::Yes, _) => {}
            (Told::Later, number) => self.fall_behind(id, number, changes[0].1.revision - 1),
            (Told::Never, _) => self.end_slow(id, changes[0].1.revision),
        }
    }

    /// Marks a watcher as behind. It has seen everything up to revision `seen`, and catches up individually from `number`.
    fn fall_behind(&mut self, id: u64, number: u64, seen: u64) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            (watcher.number, watcher.seen) = (number, seen);
            self.index.remove(id, &watcher.span);
            self.behind.insert(id);
        }
    }

    /// Advances each lagging watcher by one step. Returns whether any of them can continue immediately.
    fn catch_up(&mut self) -> bool {
        let mut moved = false;
        let ids: Vec<_> = self.behind.iter().copied().collect();
        for id in ids {
            moved |= self.catch_up_one(id);
        }
        moved
    }

    fn catch_up_one(&mut self, id: u64) -> bool {
        let Some(watcher) = self.watchers.get_mut(&id) else { return false };
        if watcher.in_store {
            return self.catch_up_from_store(id);
        }
        let state = self.shared.lock();
        let history = &state.history;
        if watcher.number < history.first() {
            let (first, next) = (history.first(), watcher.next_revision());
            if history.has_all(&watcher.span, next) {
                // No evicted change affects this watcher, so it skips to the first retained change.
                (watcher.number, watcher.seen) = (first, history.first_revision() - 1);
                return true;
            }
            let end = if history.was_reset_behind(watcher.number) {
                WatchEnd::Compacted { first_revision: history.first_revision() }
            } else {
                WatchEnd::Slow { next_revision: next }
            };
            drop(state);
            let Ok(stored_from) = self.shared.stored_from() else {
                self.end_slow(id, next);
                return true;
            };
            if stored_from.is_some_and(|first| first <= next || self.shared.holds.is_held(next - 1)) {
                if watcher.is_within_revision {
                    // The store would repeat the part that was sent. After `Slow`, the reader discards it and restarts
                    // the revision.
                    self.end_slow(id, next);
                    return true;
                }
                watcher.in_store = true;
                return true;
            }
            match self.shared.unchanged_until(&watcher.span, next) {
                Ok(Some(number)) => watcher.number = number,
                Ok(None) => self.end(id, end),
                Err(_) => self.end_slow(id, next),
            }
            return true;
        }
        // Stop at the position of the caught-up watchers, which is a revision boundary, and rejoin them there.
        let Some(left) = self.number.checked_sub(watcher.number) else { return false };
        let part = if left > 0 { history.read(watcher.number) } else { None };
        drop(state);
        let part = part.as_ref().map_or(&[][..], |part| part.changes());
        let part = &part[..part.len().min(usize::try_from(left).unwrap_or(usize::MAX))];
        let next = watcher.number + part.len() as u64;
        let numbered = (watcher.number..).zip(part);
        let changes: Vec<_> = numbered.filter(|(_, change)| watcher.wants(change)).collect();
        let mut rest = &changes[..];
        while let Some((_, first)) = rest.first() {
            let revision = first.revision;
            let len = rest.partition_point(|(_, change)| change.revision == revision);
            let (group, behind) = rest.split_at(len);
            match watcher.tell(group, false, &mut SameMessage::default()) {
                (Told::Yes, _) => rest = behind,
                (Told::Later, number) => {
                    let moved = watcher.number != number;
                    (watcher.number, watcher.seen) = (number, revision - 1);
                    // The sink wakes this thread when it has room again.
                    return moved && watcher.sink.is_ready();
                }
                (Told::Never, _) => {
                    self.end_slow(id, revision);
                    return true;
                }
            }
        }
        if let Some(last) = part.last() {
            (watcher.number, watcher.seen) = (next, last.revision);
        }
        if next == self.number {
            self.index.insert(id, &watcher.span);
            self.behind.remove(&id);
            return false;
        }
        true
    }

    /// Advances a watcher by one step through the store's history. Returns whether it can continue immediately.
    fn catch_up_from_store(&mut self, id: u64) -> bool {
        let Some(watcher) = self.watchers.get_mut(&id) else { return false };
        if !watcher.sink.is_ready() {
            return false;
        }
        let next = watcher.next_revision();
        let published = {
            let history = &mut self.shared.lock().history;
            if !watcher.is_within_revision
                && let Ok(number) = history.place(&watcher.span, next, watcher.prev)
            {
                history.want_also(number, watcher.prev);
                watcher.rest = None;
                (watcher.number, watcher.seen, watcher.in_store) = (number, next - 1, false);
                return true;
            }
            history.revision()
        };
        let Some(store) = self.shared.store.upgrade() else { return false };
        // The store may be ahead of the buffer, which would deliver the later revisions a second time.
        let (revisions, rest) = (next..=published, watcher.rest.take());
        let pages = match stored::read(&*store, &self.shared.holds, &watcher.span, revisions, rest, watcher.step) {
            Ok(Some(pages)) => pages,
            Ok(None) => {
                let Ok(stored_from) = self.shared.stored_from() else {
                    self.end_slow(id, next);
                    return true;
                };
                let first_revision = stored_from.unwrap_or_else(|| self.shared.lock().history.first_revision());
                self.end(id, WatchEnd::Compacted { first_revision });
                return true;
            }
            Err(_) => {
                // Another node may have what this one cannot read.
                self.end_slow(id, next);
                return true;
            }
        };
        for page in &pages {
            let changes: Vec<_> = page.changes.iter().map(|(offset, change)| (*offset, change)).collect();
            let (told, unsent) = watcher.tell(&changes, page.next.is_some(), &mut SameMessage::default());
            if told == Told::Never {
                self.end_slow(id, page.revision);
                return true;
            }
            let offset = if told == Told::Later { Some(unsent) } else { page.next };
            watcher.rest = offset.map(|offset| page.keys.slice(offset as usize..));
            watcher.seen = page.revision - u64::from(offset.is_some());
            if told == Told::Later {
                watcher.step = (watcher.step / 4).max(STORE_STEP_MIN);
                // The sink wakes this thread when it has room again.
                return false;
            }
        }
        watcher.step = (watcher.step * 4).min(STORE_STEP_MAX);
        !pages.is_empty()
    }

    /// Cancels every watcher, because the node has stopped serving.
    fn end_all(&mut self) {
        let stopped = WatchMessage::Ended(WatchEnd::Stopped).encode();
        self.index = Index::default();
        self.behind.clear();
        self.prevs = 0;
        for (_, watcher) in self.watchers.drain() {
            watcher.sink.end(stopped.clone());
        }
    }

    fn end_slow(&mut self, id: u64, next_revision: u64) {
        self.end(id, WatchEnd::Slow { next_revision });
    }

    fn end(&mut self, id: u64, end: WatchEnd) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.prevs -= usize::from(watcher.prev);
            if !self.behind.remove(&id) {
                self.index.remove(id, &watcher.span);
            }
            watcher.sink.end(WatchMessage::Ended(end).encode());
        }
    }

    /// Removes watchers whose sink is closed. Otherwise only the next change to their keys, if any, would detect that.
    fn forget_closed(&mut self) {
        let closed = self.watchers.iter().filter(|(_, watcher)| watcher.sink.is_closed());
        let closed: Vec<_> = closed.map(|(id, watcher)| (*id, watcher.next_revision())).collect();
        closed.into_iter().for_each(|(id, next_revision)| self.end_slow(id, next_revision));
    }

    /// Sends a progress message once the watcher has seen all changes before number `end`. Returns whether the request is done.
    fn maybe_answer_progress(&mut self, id: u64, end: u64) -> bool {
        let Some(watcher) = self.watchers.get_mut(&id) else { return true };
        if watcher.sink.is_closed() {
            self.end(id, WatchEnd::Stopped);
            return true;
        }
        let is_due = self.number >= end && !self.behind.contains(&id) && watcher.sink.is_ready();
        if is_due {
            watcher.sink.offer(WatchMessage::Progress { revision: self.revision }.encode());
        }
        is_due
    }

    /// Sends a progress message to each caught-up watcher that has opted in.
    fn send_progress(&mut self) {
        let revision = self.revision;
        let message = WatchMessage::Progress { revision }.encode();
        for (id, watcher) in &mut self.watchers {
            let is_due = watcher.progress && watcher.sent < revision && watcher.from_revision <= revision;
            if is_due && !self.behind.contains(id) && watcher.sink.is_ready() && watcher.sink.offer(message.clone()) {
                watcher.sent = revision;
            }
        }
    }
}

impl Watcher {
    fn wants(&self, change: &Change) -> bool {
        change.revision >= self.from_revision && self.span.contains(&change.key[1..])
    }

    /// The first revision that it may not have seen completely.
    fn next_revision(&self) -> u64 {
        self.from_revision.max(self.seen + 1)
    }

    /// Sends changes of one revision, in as many messages as necessary. If the sink is full, returns `Later` and the
    /// number of the first unsent change. `continues` means that the revision has more changes for this watcher.
    fn tell(&mut self, changes: &[(u64, &Change)], continues: bool, same: &mut SameMessage) -> (Told, u64) {
        let mut rest = changes;
        while let Some((number, first)) = rest.first() {
            if first.revision < self.from_revision {
                break;
            }
            if !self.sink.is_ready() {
                return (Told::Later, *number);
            }
            let (message, len) = match changes {
                [_] => {
                    (same.0[usize::from(self.prev)].get_or_insert_with(|| self.message(rest, continues).0).clone(), 1)
                }
                _ => self.message(rest, continues),
            };
            if !self.sink.offer(message) {
                return (Told::Never, *number);
            }
            rest = &rest[len..];
            self.is_within_revision = continues || !rest.is_empty();
        }
        if let Some((_, last)) = changes.last() {
            self.sent = last.revision;
        }
        (Told::Yes, 0)
    }

    /// Encodes as many leading changes as fit in one message, and returns the message and their count.
    fn message(&self, changes: &[(u64, &Change)], continues: bool) -> (Bytes, usize) {
        let revision = changes[0].1.revision;
        let (mut sent, mut bytes) = (Vec::new(), 0);
        for (_, change) in changes {
            if bytes >= MESSAGE_BYTES {
                break;
            }
            let change = self.change(change);
            bytes += change.encoded_len();
            sent.push(change);
        }
        let len = sent.len();
        let more = continues || len < changes.len();
        (WatchMessage::Changes { revision, changes: sent, more }.encode(), len)
    }

    fn change(&self, change: &Change) -> KvChange {
        let key = user_key(&change.key);
        let record = |bytes: &Option<Bytes>| {
            bytes.clone().and_then(|bytes| Record::decode(bytes).ok()).map(|record| record.with_key(key.clone()))
        };
        let prev = if self.prev { record(&change.prev) } else { None };
        match record(&change.record) {
            Some(record) => KvChange::Put { record, prev },
            None => KvChange::Delete { key, prev },
        }
    }
}
