//! Permissions on leases, which follow from the keys attached to them. Every reader of a key sees the id of its lease, so knowing
//! the id proves nothing.
//!
//! The state machine reports only whether a lease has a key in given spans. A refusal therefore cannot name a key, and the cost of
//! the check does not grow with the number of keys.

use std::slice;

use d_engine_core::command::{AccessNeed, KeySpan};
use d_engine_core::{KvAnswer, KvQuery};

use super::Caller;
use crate::{ReadMode, Result, another_answer, revision_query};

pub(super) fn is_about_lease(need: &AccessNeed) -> bool {
    matches!(need, AccessNeed::ReadLease(_) | AccessNeed::WriteLease(_))
}

impl Caller {
    /// Checks the permissions in `needs` that are about leases.
    pub(super) async fn check_leases(&self, needs: &[AccessNeed], mode: ReadMode) -> Result<()> {
        if needs.is_empty() {
            return Ok(());
        }
        // A stale copy could show a lease without the keys that protect it.
        self.node().ask(revision_query(), mode).await?;
        let Some(permissions) = self.permissions()? else { return Ok(()) };
        let mut written = Vec::new();
        for need in needs {
            match *need {
                AccessNeed::WriteLease(id) => written.push(id),
                AccessNeed::ReadLease(id) => {
                    let is_readable = self.first_with_key(vec![id], permissions.readable()).await?.is_some()
                        || self.first_with_key(vec![id], vec![KeySpan::ALL]).await?.is_none();
                    if !is_readable {
                        self.check_now(slice::from_ref(need))?;
                    }
                }
                _ => {}
            }
        }
        match self.first_with_key(written, permissions.unwritable()).await? {
            Some(id) => self.check_now(&[AccessNeed::WriteLease(id)]),
            None => Ok(()),
        }
    }

    /// Returns the first of the leases that has a key in `spans`.
    async fn first_with_key(&self, ids: Vec<u64>, spans: Vec<KeySpan>) -> Result<Option<u64>> {
        if ids.is_empty() || spans.is_empty() {
            return Ok(None);
        }
        match self.node().ask(KvQuery::LeasesIn { ids, spans }, ReadMode::Local).await? {
            (_, KvAnswer::Leases { ids, .. }) => Ok(ids.first().copied()),
            _ => Err(another_answer()),
        }
    }
}
