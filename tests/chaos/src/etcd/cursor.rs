//! The position of a watch across its streams, which only moves forward.

use d_engine_etcd::proto::etcdserverpb::WatchResponse;

use super::observed::{Delivery, Observed, revision_of};

pub(super) struct Cursor {
    pub(super) prefix: &'static str,
    /// The watch resumes after this revision: that of its last event or progress notification.
    pub(super) revision: i64,
    /// The revision of the last progress notification.
    notified: i64,
}

impl Cursor {
    pub(super) fn new(prefix: &'static str, revision: i64) -> Self {
        Self { prefix, revision, notified: 0 }
    }

    /// Records events, a progress notification, or the end of the watch. `compacted` is the highest compaction asked for so far.
    pub(super) fn accept(&mut self, response: &WatchResponse, compacted: i64, observed: &mut Observed) {
        let (prefix, after) = (self.prefix, self.revision);
        match self.advance(response, compacted) {
            Ok(()) if response.canceled => observed.watches_compacted += 1,
            Ok(()) => observed.deliveries.push(Delivery {
                prefix,
                after,
                through: self.revision,
                events: response.events.clone(),
            }),
            Err(what) => observed.violations.push(format!("a watch of {prefix} at revision {} {what}", self.revision)),
        }
    }

    fn advance(&mut self, response: &WatchResponse, compacted: i64) -> Result<(), String> {
        if response.canceled {
            if !(self.revision + 1..=compacted).contains(&response.compact_revision) {
                return Err(format!("was canceled, with compactions up to {compacted}: {response:?}"));
            }
            self.revision = response.compact_revision;
        } else if response.events.is_empty() {
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            // A client resumes from a notification, and would get events again.
            if revision < self.revision {
                return Err(format!("was set back to {revision} by a progress notification"));
            }
            (self.revision, self.notified) = (revision, revision);
        }
        for revision in response.events.iter().map(revision_of) {
            if revision <= self.notified {
                return Err(format!("got an event of {revision} after a progress notification of {}", self.notified));
            }
            if revision <= self.revision {
                return Err(format!("got an event of {revision}, repeated or out of order"));
            }
            self.revision = revision;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use d_engine_etcd::proto::etcdserverpb::ResponseHeader;
    use d_engine_etcd::proto::mvccpb::{Event, KeyValue};

    use super::*;

    fn event(mod_revision: i64) -> WatchResponse {
        let kv = Some(KeyValue { mod_revision, ..KeyValue::default() });
        WatchResponse { events: vec![Event { kv, ..Event::default() }], ..WatchResponse::default() }
    }

    fn progress(revision: i64) -> WatchResponse {
        WatchResponse {
            header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
            ..WatchResponse::default()
        }
    }

    fn canceled(compact_revision: i64) -> WatchResponse {
        WatchResponse { canceled: true, compact_revision, ..WatchResponse::default() }
    }

    /// With compactions up to revision 10.
    fn observe(responses: &[WatchResponse]) -> Observed {
        let (mut cursor, mut observed) = (Cursor::new("/", 1), Observed::default());
        responses.iter().for_each(|response| cursor.accept(response, 10, &mut observed));
        observed
    }

    #[test]
    fn deliveries_cover_every_revision_but_the_compacted_ones() {
        let observed = observe(&[event(3), progress(3), progress(5), canceled(10), event(12)]);
        let covered: Vec<_> = observed.deliveries.iter().map(|delivery| (delivery.after, delivery.through)).collect();
        assert_eq!((covered, observed.violations), (vec![(1, 3), (3, 3), (3, 5), (10, 12)], vec![]));
    }

    #[test]
    fn a_watch_that_goes_back_is_found() {
        assert!(observe(&[event(3), event(3)]).violations[0].contains("repeated"));
        assert!(observe(&[event(3), event(2)]).violations[0].contains("out of order"));
        assert!(observe(&[progress(5), event(5)]).violations[0].contains("after a progress notification"));
        assert!(observe(&[event(3), progress(2)]).violations[0].contains("set back"));
    }

    #[test]
    fn a_cancellation_that_no_compaction_explains_is_found() {
        for compact_revision in [0, 3, 11] {
            assert!(observe(&[event(3), canceled(compact_revision)]).violations[0].contains("was canceled"));
        }
    }
}
