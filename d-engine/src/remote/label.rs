//! The label of a store on a server: which claim was made last, and by which member.
//!
//! ```text
//! 1 RUN COUNT CLUSTER NODE TERM NONCE INDEX
//! ```
//!
//! The first field is the version. The others are hexadecimal, and 0 if they are unknown.

use std::fmt;

use d_engine_api::AppliedTerm;
use d_engine_raft::{NodeId, Status, TermStart};

const VERSION: &str = "1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Label {
    pub(super) token: Token,
    pub(super) holder: Holder,
}

/// Identifies one claim. Each start of a node begins a random run, and counts its renewals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Token {
    pub(super) run: u64,
    pub(super) count: u64,
}

/// The node that has claimed a store last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Holder {
    /// Its cluster, or 0 if it had none yet.
    pub cluster: u128,
    /// Its ID.
    pub node: NodeId,
    /// The last entry that it had applied, unless it was not a member as of that entry. A cluster whose history includes this entry
    /// has therefore had the node as a member.
    pub applied: Option<AppliedTerm>,
}

impl Label {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let [VERSION, run, count, cluster, node, term, nonce, index] = Vec::from_iter(text.split(' '))[..] else {
            return None;
        };
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let applied = AppliedTerm::new(number(term)?, number(nonce)?, number(index)?);
        let holder = Holder {
            cluster: u128::from_str_radix(cluster, 16).ok()?,
            node: number(node)?,
            applied: (applied.last_index > 0).then_some(applied),
        };
        Some(Self { token: Token { run: number(run)?, count: number(count)? }, holder })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Token { run, count } = self.token;
        let Holder { cluster, node, applied } = self.holder;
        let AppliedTerm { term, nonce, last_index, .. } = applied.unwrap_or_default();
        write!(f, "{VERSION} {run:x} {count:x} {cluster:032x} {node:x} {term:x} {nonce:x} {last_index:x}")
    }
}

impl Holder {
    pub(crate) fn of(status: &Status) -> Self {
        let own = status.membership.member(status.node);
        let is_member = own.is_some_and(|member| member.incarnation == status.identity.incarnation);
        let committed = status.lineage.as_ref().map(|lineage| lineage.committed.index);
        let is_latest = |it: &AppliedTerm| Some(it.last_index) == committed && it.last_index >= status.membership_index;
        let applied = applied_terms(status).pop().filter(|it| is_member && is_latest(it));
        Self { cluster: status.identity.cluster, node: status.node, applied }
    }

    /// Fills in what is not known yet from an earlier label.
    pub(crate) fn or(self, earlier: Self) -> Self {
        let adds_nothing = self.cluster == 0 || self.cluster == earlier.cluster && self.applied.is_none();
        if adds_nothing { earlier } else { self }
    }
}

/// Returns the latest terms of a node's committed history.
pub(crate) fn applied_terms(status: &Status) -> Vec<AppliedTerm> {
    let Some(lineage) = &status.lineage else { return Vec::new() };
    let ends = lineage.terms.iter().skip(1).map(|next| next.prev).chain([lineage.committed]);
    let applied = |(start, end): (&TermStart, d_engine_core::LogId)| {
        // If the next term is missing from the lineage, only the first entry is certain.
        let last_index = if end.term == start.term { end.index } else { start.prev.index.saturating_add(1) };
        AppliedTerm::new(start.term, start.nonce, last_index)
    };
    lineage.terms.iter().zip(ends).map(applied).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_stays_readable() {
        let golden = "1 a1 2 000000000000000000000000000000c1 3 4 ff 10";
        let holder = Holder { cluster: 0xc1, node: 3, applied: Some(AppliedTerm::new(4, 255, 16)) };
        let label = Label { token: Token { run: 0xa1, count: 2 }, holder };
        assert_eq!(label.to_string(), golden);
        assert_eq!(Label::parse(golden), Some(label));
        for other in ["", &golden[..20], &golden.replacen('1', "2", 1)] {
            assert_eq!(Label::parse(other), None);
        }
    }
}
