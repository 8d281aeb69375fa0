//! What the clients of a trial have written, and the check of what a node returns against it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::findings::{Findings, Rule, WRITE_LOST, WRONG_VALUE};
use crate::network::Id;

/// The first key of the cluster. A cluster without it is another one, or has lost its data.
pub(super) const ACCOUNT: &str = "kept/account";
/// The prefix of the keys in the ledger. Each is written once, with the value [`value_of`].
pub(super) const KEPT: &str = "kept/";

pub(super) struct Ledger {
    findings: Findings,
    /// The nodes that may serve a flipped bit in [`ACCOUNT`], as a row of the table of limits allows.
    may_diverge: Mutex<Vec<Id>>,
    acknowledged: Mutex<Vec<String>>,
}

/// Starts with a rare byte, so that it is quickly found in memory.
pub(super) fn value_of(key: &str) -> String {
    format!("~the value of {key} is 1000")
}

impl Ledger {
    pub(super) fn new(findings: Findings, may_diverge: Vec<Id>) -> Self {
        Self { findings, may_diverge: may_diverge.into(), acknowledged: Mutex::default() }
    }

    pub(super) fn acknowledge(&self, key: &str) {
        lock(&self.acknowledged).push(key.to_owned());
    }

    /// In the order of their acknowledgement.
    pub(super) fn acknowledged(&self) -> Vec<String> {
        lock(&self.acknowledged).clone()
    }

    pub(super) fn latest(&self) -> Option<String> {
        lock(&self.acknowledged).last().cloned()
    }

    pub(super) fn end_divergence(&self) {
        lock(&self.may_diverge).clear();
    }

    pub(super) fn check_value(&self, node: Id, key: &str, value: &[u8]) {
        if value != value_of(key).as_bytes() && !(key == ACCOUNT && lock(&self.may_diverge).contains(&node)) {
            let detail = format!("node {node} returned \"{}\" for {key}", value.escape_ascii());
            self.findings.add(Rule::Keep, WRONG_VALUE, detail);
        }
    }

    /// Checks records that a node has returned. They must include `expected`.
    pub(super) fn check_records(&self, node: Id, records: &[(Bytes, Bytes)], expected: &[String]) {
        let mut keys = BTreeSet::new();
        for (key, value) in records {
            let key = String::from_utf8_lossy(key);
            self.check_value(node, &key, value);
            keys.insert(key);
        }
        let lost: Vec<_> = expected.iter().filter(|key| !keys.contains(key.as_str())).collect();
        if let Some(first) = lost.first() {
            let detail = format!("node {node} lacks {} of {} keys, such as {first}", lost.len(), expected.len());
            self.findings.add(Rule::Keep, WRITE_LOST, detail);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(node: Id, records: &[(&str, &str)]) -> Vec<&'static str> {
        let findings = Findings::default();
        let owned = |text: &str| Bytes::from(text.to_owned());
        let records: Vec<_> = records.iter().map(|(key, value)| (owned(key), owned(value))).collect();
        Ledger::new(findings.clone(), vec![1]).check_records(node, &records, &[ACCOUNT.to_owned()]);
        findings.violations().iter().map(|violation| violation.what).collect()
    }

    #[test]
    fn lost_and_altered_values_are_violations_unless_a_limit_allows_them() {
        let (right, altered) = (value_of(ACCOUNT), [WRONG_VALUE]);
        assert!(found(2, &[(ACCOUNT, &right)]).is_empty());
        assert_eq!(found(2, &[]), [WRITE_LOST]);
        assert_eq!(found(2, &[(ACCOUNT, "1001")]), altered);
        assert!(found(1, &[(ACCOUNT, "1001")]).is_empty());
        assert_eq!(found(1, &[(ACCOUNT, &right), ("kept/other", "1001")]), altered);
    }
}
