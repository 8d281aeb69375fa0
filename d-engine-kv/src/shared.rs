//! The parts of the state machine that any thread may use while entries are being applied.

use std::sync::{Arc, Mutex};

use d_engine_core::command::AccessControl;
use d_engine_core::sync::lock;
use d_engine_core::{KvAnswer, KvQuery, LogId, Result};

use crate::app::{self, Attached, Handler};
use crate::history::past::HistoryLayout;
use crate::leases::clock::LeaseClock;
use crate::read::query::answer;
use crate::read::reads::Reads;
use crate::store::deferred_delete::SweptStore;
use crate::store::scan::Present;
use crate::tables::Tables;
use crate::watch::Watches;

/// The writer publishes each change to these parts.
pub(crate) struct Shared {
    pub(crate) store: Arc<SweptStore>,
    pub(crate) history_layout: HistoryLayout,
    pub(crate) reads: Reads,
    pub(crate) lease_clock: Mutex<LeaseClock>,
    pub(crate) watches: Watches,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) handler: Option<Arc<dyn Handler>>,
    pub(crate) app: Attached,
}

impl Shared {
    /// Evaluates a query, and returns the result with the last applied entry that it reflects.
    pub(crate) fn answer(&self, query: &KvQuery) -> Result<(KvAnswer, LogId)> {
        if let KvQuery::Get { key } = query {
            return self.reads.get_record(key);
        }
        let handler = self.handler.as_deref();
        if let Some(answer) = app::answer_without_state(query, handler, || self.app.active_version()) {
            return Ok((answer, self.last_applied()));
        }
        let (mut answer, last_applied) = self.reads.in_view(query, |view, book| match query {
            KvQuery::App { app, query } => app::answer(view, book.revision, handler, app, Some(query)),
            KvQuery::AppStatus { app } => app::answer(view, book.revision, handler, app, None),
            _ => answer(view, book, query, &self.reads.paging, self.history_layout),
        })?;
        if let KvAnswer::Lease { lease: Some(lease), .. } = &mut answer
            && let Some(remaining_ms) = lock(&self.lease_clock).remaining_ms(lease.id)
        {
            lease.remaining_ms = remaining_ms;
        }
        Ok((answer, last_applied))
    }

    pub(crate) fn last_applied(&self) -> LogId {
        self.reads.book.now().last_applied
    }

    /// Reverts the access settings that were published for a failed write. If the store is unreadable, the next chunk
    /// reverts them.
    pub(crate) fn show_stored_access(&self) {
        if let Ok(stored) = Tables::load(&Present(&*self.store)) {
            stored.access.show(&self.access);
        }
    }

    /// Updates the leader's lease clock with the leases that were granted, renewed or removed.
    pub(crate) fn restart_leases(&self, tables: &mut Tables) {
        let restarted = tables.leases.take_restarted();
        if restarted.is_empty() {
            return;
        }
        let mut clock = lock(&self.lease_clock);
        for id in restarted {
            clock.restart(id, tables.leases.get(id));
        }
    }
}
