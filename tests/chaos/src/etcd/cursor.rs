//! Records the responses of a watch across its streams. `check` verifies their order and content.

use d_engine_etcd::proto::etcdserverpb::WatchResponse;

use super::observed::{Delivery, Observed, revision_of};

pub(super) struct Cursor {
    pub(super) prefix: &'static str,
    /// The watch resumes after this revision: that of its last event or progress notification.
    pub(super) revision: i64,
}

impl Cursor {
    pub(super) fn new(prefix: &'static str, revision: i64) -> Self {
        Self { prefix, revision }
    }

    /// Records events, a progress notification, or the end of the watch. `compacted` is the highest compaction asked for so far.
    pub(super) fn accept(&mut self, response: &WatchResponse, compacted: i64, observed: &mut Observed) {
        let (prefix, after) = (self.prefix, self.revision);
        if !response.canceled {
            let progress = || response.header.as_ref().map_or(0, |header| header.revision);
            self.revision = response.events.last().map_or_else(progress, revision_of);
            observed.deliveries.push(Delivery {
                prefix,
                after,
                through: self.revision,
                events: response.events.clone(),
            });
        } else if (after + 1..=compacted).contains(&response.compact_revision) {
            self.revision = response.compact_revision;
            observed.watches_compacted += 1;
        } else {
            observed.violations.push(format!(
                "a watch of {prefix} at revision {after} was canceled, with compactions up to {compacted}: {response:?}"
            ));
        }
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
    fn a_cancellation_that_no_compaction_explains_is_found() {
        for compact_revision in [0, 3, 11] {
            assert!(observe(&[event(3), canceled(compact_revision)]).violations[0].contains("was canceled"));
        }
    }
}
