//! Replays the bank's events, and compares them with what the tellers, the auditors and the other subscribers observed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use super::bank::{ACCOUNTS, Audit, Entry, FEE_ACCOUNT, Kind, OPENING_BALANCE, opening_balances};
use crate::report::Report;

/// The violation that lost commands cause.
pub(crate) const BALANCES_DIFFER: &str = "the balances differ from those that the events add up to";

/// What the clients observed in one round.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// By the id of the command.
    pub(super) calls: BTreeMap<u64, Outcome>,
    /// By subscriber.
    pub(super) deliveries: BTreeMap<usize, Vec<Delivery>>,
    pub(super) violations: Vec<String>,
    audits: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Applied(Entry),
    /// The application returned an error.
    Declined,
    /// The cluster had not been upgraded yet.
    TooNew,
    /// The call failed with an error that promises that it had no effect.
    Refused,
    Unknown,
}

#[derive(Debug, Clone)]
pub(super) struct Delivery {
    pub(super) number: u64,
    pub(super) entry: Entry,
    /// When the subscriber received it. The nodes use the same clock.
    pub(super) time: SystemTime,
}

impl Observed {
    /// Checks an audit that began after the entry `acknowledged` was acknowledged.
    pub(super) fn audit(&mut self, audit: &Audit, acknowledged: u64) {
        self.audits += 1;
        let (total, entries) = (audit.balances.values().sum::<u64>(), audit.entries);
        if total != ACCOUNTS * OPENING_BALANCE {
            self.violations.push(format!("money is not conserved: the total is {total} after entry {entries}"));
        }
        if entries < acknowledged {
            self.violations.push(format!("an audit saw {entries} entries after entry {acknowledged} was acknowledged"));
        }
    }

    pub(super) fn count_in(&self, report: &mut Report) {
        let calls = |outcome: Outcome| self.calls.values().filter(|other| **other == outcome).count() as u64;
        let entries = |kind| self.events().iter().filter(|event| event.entry.kind == kind).count() as u64;
        report.operations += self.calls.len() as u64 - calls(Outcome::Refused);
        report.unknown += calls(Outcome::Unknown);
        report.refused += calls(Outcome::Refused);
        report.events += self.deliveries.values().map(|events| events.len() as u64).sum::<u64>();
        report.count("audits", self.audits);
        report.count("commands rolled back", calls(Outcome::Declined));
        report.count("timers fired", entries(Kind::Expire));
        report.count("timers cancelled", entries(Kind::Capture));
        report.count("new commands refused", calls(Outcome::TooNew));
        report.count("new commands applied", entries(Kind::Sweep));
    }

    /// The events of the first subscriber.
    fn events(&self) -> &[Delivery] {
        self.deliveries.get(&0).map_or(&[], Vec::as_slice)
    }
}

/// The state that the events of all rounds add up to.
pub(super) struct Ledger {
    subscribers: usize,
    balances: BTreeMap<u64, u64>,
    /// The deadlines of the open holds.
    holds: BTreeMap<u64, SystemTime>,
    last: Option<Entry>,
}

impl Ledger {
    pub(super) fn new(subscribers: usize) -> Self {
        Self { subscribers, balances: opening_balances(), holds: BTreeMap::new(), last: None }
    }

    /// Returns the violations of a round. `audit` is the state after the last hold should have expired.
    pub(super) fn check(&mut self, observed: &Observed, audit: &Audit) -> Vec<String> {
        let mut violations = observed.violations.clone();
        for subscriber in 0..self.subscribers {
            let events = observed.deliveries.get(&subscriber).map_or(&[][..], Vec::as_slice);
            let checked = self.check_subscriber(events, observed.events(), audit.entries);
            violations.extend(checked.err().map(|why| format!("subscriber {subscriber} {why}")));
        }
        violations.extend(check_calls(observed));
        for event in observed.events() {
            violations.extend(self.replay(event).err().map(|why| format!("{why}: {:?}", event.entry)));
        }
        violations.extend(self.holds.keys().map(|hold| format!("the timer of hold {hold} never fired")));
        if self.balances != audit.balances {
            violations.push(format!("{BALANCES_DIFFER}: {:?} instead of {:?}", audit.balances, self.balances));
        }
        violations
    }

    fn check_subscriber(&self, events: &[Delivery], reference: &[Delivery], entries: u64) -> Result<(), String> {
        let mut last = self.last.as_ref().map_or(0, |entry| entry.number);
        for event in events {
            if event.number != last + 1 || event.entry.number != event.number {
                return Err(format!("received entry {} as event {} after {last}", event.entry.number, event.number));
            }
            last = event.number;
        }
        if let Some((event, other)) = events.iter().zip(reference).find(|(event, other)| event.entry != other.entry) {
            return Err(format!("received {:?}, and another one {:?}", event.entry, other.entry));
        }
        if last != entries {
            return Err(format!("received {last} events, but the bank has {entries} entries"));
        }
        Ok(())
    }

    fn replay(&mut self, event: &Delivery) -> Result<(), &'static str> {
        let entry = &event.entry;
        let previous = self.last.replace(entry.clone());
        *self.balances.entry(entry.to).or_default() += entry.amount;
        *self.balances.entry(FEE_ACCOUNT).or_default() += entry.fee;
        match entry.kind {
            Kind::Capture | Kind::Expire => {
                self.balances.remove(&entry.from);
                let deadline = self.holds.remove(&entry.from).ok_or("a hold that is not open was released")?;
                if entry.kind == Kind::Expire && entry.time.min(event.time) < deadline {
                    return Err("a timer fired early");
                }
            }
            kind => {
                if let Kind::Hold { deadline } = kind {
                    self.holds.insert(entry.to, deadline);
                }
                let balance = self.balances.entry(entry.from).or_default();
                *balance = balance.checked_sub(entry.amount + entry.fee).ok_or("an account was overdrawn")?;
            }
        }
        if previous.is_some_and(|previous| entry.time < previous.time || entry.version < previous.version) {
            return Err("the time or the version went back");
        }
        if entry.kind == Kind::Sweep && entry.version < 2 {
            return Err("a new command was applied before the upgrade");
        }
        Ok(())
    }
}

/// An acknowledged command has one event, which equals its result. One with an unknown outcome has at most one, and others have none.
fn check_calls(observed: &Observed) -> Vec<String> {
    let (mut violations, mut applied) = (Vec::new(), BTreeSet::new());
    for Delivery { entry, .. } in observed.events().iter().filter(|event| event.entry.kind != Kind::Expire) {
        match observed.calls.get(&entry.id) {
            _ if !applied.insert(entry.id) => violations.push(format!("a command took effect twice: {entry:?}")),
            Some(Outcome::Unknown) => {}
            Some(Outcome::Applied(result)) if result == entry => {}
            outcome => violations.push(format!("a call returned {outcome:?}, but its event is {entry:?}")),
        }
    }
    for (id, outcome) in &observed.calls {
        if matches!(outcome, Outcome::Applied(_)) && !applied.contains(id) {
            violations.push(format!("an acknowledged command has no event: {outcome:?}"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    const HOLD: u64 = 101;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// The violations of a transfer, a hold and its expiry, after `damage` has changed what was observed.
    fn violations(damage: impl FnOnce(&mut Vec<Delivery>, &mut Observed, &mut Audit)) -> String {
        let mut observed = Observed::default();
        let movements = [
            (100, Kind::Transfer, 1, 2),
            (HOLD, Kind::Hold { deadline: at(3) }, 2, HOLD),
            (HOLD, Kind::Expire, HOLD, 2),
        ];
        let mut events = Vec::new();
        for (number, (id, kind, from, to)) in (1..).zip(movements) {
            let entry =
                Entry { number, id, kind, from, to, amount: 5, fee: 0, version: 1, time: at(number), random: 7 };
            observed.calls.entry(id).or_insert(Outcome::Applied(entry.clone()));
            events.push(Delivery { number, entry, time: at(number) });
        }
        let mut audit = Audit { entries: 3, balances: opening_balances() };
        audit.balances.extend([(1, OPENING_BALANCE - 5), (2, OPENING_BALANCE + 5)]);
        observed.deliveries.insert(1, events.clone());
        damage(&mut events, &mut observed, &mut audit);
        observed.deliveries.insert(0, events);
        observed.audit(&audit, 3);
        Ledger::new(2).check(&observed, &audit).join("\n")
    }

    #[track_caller]
    fn assert_found(expected: &str, damage: impl FnOnce(&mut Vec<Delivery>, &mut Observed, &mut Audit)) {
        let found = violations(damage);
        assert!(found.contains(expected), "{found}");
    }

    #[test]
    fn a_correct_history_passes_even_with_unknown_outcomes() {
        assert_eq!(violations(|_, _, _| {}), "");
        let unknown = [(100, Outcome::Unknown), (102, Outcome::Unknown)];
        assert_eq!(violations(|_, observed, _| observed.calls.extend(unknown)), "");
    }

    #[test]
    fn commands_that_do_not_take_effect_exactly_once_are_found() {
        assert_found("took effect twice", |events, _, _| events.push(events[0].clone()));
        assert_found("has no event", |events, _, _| events[0].entry.id = 99);
        assert_found("but its event is", |events, _, _| events[0].entry.random = 8);
        assert_found("returned Some(Declined)", |_, observed, _| observed.calls.extend([(100, Outcome::Declined)]));
        assert_found("before the upgrade", |events, _, _| events[0].entry.kind = Kind::Sweep);
    }

    #[test]
    fn early_repeated_and_lost_timers_are_found() {
        assert_found("fired early", |events, _, _| events[2].entry.time = at(2));
        assert_found("fired early", |events, _, _| events[2].time = at(2));
        assert_found("not open", |events, _, _| events.push(events[2].clone()));
        assert_found("never fired", |events, _, _| events.truncate(2));
        assert_found("went back", |events, _, _| events[1].entry.time = at(0));
    }

    #[test]
    fn gaps_and_differences_between_subscribers_are_found() {
        assert_found("as event 3 after 1", |events, _, _| events.retain(|event| event.number != 2));
        assert_found("and another one", |events, _, _| events[2].entry.random = 8);
        assert_found("subscriber 1 received 0 events", |_, observed, _| observed.deliveries.clear());
    }

    #[test]
    fn wrong_balances_and_stale_audits_are_found() {
        assert_found("not conserved", |_, _, audit| audit.balances.extend([(3, 0)]));
        assert_found(BALANCES_DIFFER, |_, _, audit| audit.balances = opening_balances());
        assert_found("an audit saw 2 entries", |_, _, audit| audit.entries = 2);
    }
}
