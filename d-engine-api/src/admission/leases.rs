//! Permissions on leases, which follow from the keys attached to them.

use std::collections::BTreeSet;

use d_engine_core::command::{AccessNeed, KeySpan};
use d_engine_core::{KvAnswer, KvQuery};

use super::Caller;
use crate::{ReadMode, Result};

pub(super) fn is_about_lease(need: &AccessNeed) -> bool {
    matches!(need, AccessNeed::WriteLease(_))
}

impl Caller {
    /// Looks up the keys of each lease. A lease with more keys than a response holds is left to admins.
    pub(super) async fn check_leases(&self, needs: &[AccessNeed], mut mode: ReadMode) -> Result<()> {
        let lease = |need: &AccessNeed| if let AccessNeed::WriteLease(id) = need { Some(*id) } else { None };
        let leases: BTreeSet<_> = needs.iter().filter_map(lease).collect();
        for id in leases {
            let needs = match self.node().ask(KvQuery::Lease { id, keys: true }, mode).await? {
                (_, KvAnswer::Lease { lease: Some(lease), .. }) if lease.key_count == lease.keys.len() as u64 => {
                    lease.keys.into_iter().map(|key| AccessNeed::Write(KeySpan::key(key))).collect()
                }
                (_, KvAnswer::Lease { lease: None, .. }) => Vec::new(),
                _ => vec![AccessNeed::WriteLease(id)],
            };
            mode = ReadMode::Local;
            self.check_now(&needs)?;
        }
        Ok(())
    }
}
