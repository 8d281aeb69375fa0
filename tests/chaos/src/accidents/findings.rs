//! The rules, and the violations of them that one trial has found.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Rule {
    /// No acknowledged write is lost, no node serves data that nobody wrote, and no removed permission returns.
    Keep,
    /// The same members never serve as two clusters, and two processes never serve as one member.
    One,
    /// Trouble on a minority stays there. Healthy nodes keep serving, and their disk and memory use stay bounded.
    Contain,
    /// The cluster returns to full health without an operator. If it cannot, `status` and `doctor` fail and say why.
    Return,
    /// With automatic repair on, the outcome is never worse than with it off.
    Repair,
    /// The members, and their kinds, are those that the operator asked for.
    Apart,
    /// A removed node that can reach a member refuses reads.
    Out,
    /// The command that a waiting node prints ends its wait.
    Advice,
    /// Not a rule: the trial could not be carried out.
    Untested,
}

pub(super) const WRITE_LOST: &str = "an acknowledged write is lost";
pub(super) const WRONG_VALUE: &str = "a node served a value that nobody wrote";
pub(super) const SECOND_CLUSTER: &str = "a second cluster served";
pub(super) const SECOND_CLUSTER_STAYS: &str = "a second cluster still serves in the end";

#[derive(Debug, Clone, Serialize)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    /// The same text for all violations of one kind, by which the summary groups them.
    pub(super) what: &'static str,
    pub(super) detail: String,
}

/// Keeps the first violation of each kind. Clones share their contents.
#[derive(Clone, Default)]
pub(super) struct Findings(Arc<Mutex<BTreeMap<(Rule, &'static str), String>>>);

impl Findings {
    pub(super) fn add(&self, rule: Rule, what: &'static str, detail: impl Into<String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry((rule, what)).or_insert_with(|| detail.into());
    }

    /// Whether data was lost, falsified or forked.
    pub(super) fn concern_data(&self) -> bool {
        self.violations()
            .iter()
            .any(|violation| [WRITE_LOST, WRONG_VALUE, SECOND_CLUSTER, SECOND_CLUSTER_STAYS].contains(&violation.what))
    }

    pub(super) fn violations(&self) -> Vec<Violation> {
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        found.iter().map(|(&(rule, what), detail)| Violation { rule, what, detail: detail.clone() }).collect()
    }
}
