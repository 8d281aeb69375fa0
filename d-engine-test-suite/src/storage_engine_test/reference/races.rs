//! The calls that a node makes on a storage engine at the same time.

use d_engine_core::{Entry, EntryKind, LogId, Result};
use fastrand::Rng;

use super::{Answer, Engine, Read, State, slice};
use crate::model::data::noise;
use crate::model::races::{self, Begin, Raced, WHY, blocking, wait};
use crate::model::scrubs::Probe;
use crate::model::{Checked, Checking, Place};
use crate::storage_engine_test::subject::{LogCall, TOUR, next_vote, tour};
use crate::suite::law::held;
use crate::suite::show::Show;

pub(crate) fn check(place: &dyn Place<Engine>) -> Checking<'_> {
    Box::pin(async move {
        interrupt_scrubs(place).await?;
        let (engine, state) = Engine::empty(place, WHY).await?;
        let (state, random) = (races::check(Racing(engine.clone()), state).await?, &mut Rng::with_seed(1));
        engine.observe(WHY, &state, random, 3).await?;
        engine.reopened(place, WHY).await?.observe(WHY, &state, random, 3).await?;
        held()
    })
}

/// Makes each kind of write while a scrub is paused in the middle of the log.
async fn interrupt_scrubs(place: &dyn Place<Engine>) -> Checked {
    let random = &mut Rng::with_seed(2);
    let data = noise(random, 40_000);
    let entries: Vec<_> = (1..=40).map(|index| Entry::new(index, 1, EntryKind::Command, &data)).collect();
    let no_op = |index| vec![Entry::new(index, 2, EntryKind::Noop, [])];
    for call in [
        LogCall::Persist(no_op(41)),
        LogCall::Truncate(3),
        LogCall::ReplaceFrom(3, no_op(3)),
        LogCall::Purge(LogId::new(1, 38)),
        LogCall::Purge(LogId::new(2, 50)),
        LogCall::Reset,
    ] {
        let (engine, mut state) = Engine::empty(place, WHY).await?;
        engine.call(WHY, &mut state, LogCall::Persist(entries.clone())).await?;
        engine.call(WHY, &mut state, LogCall::Flush).await?;
        state.log = call.effects(&state.log).pop().unwrap_or_default();
        let (doing, log, writer) = (format!("scrub() during {}", call.show()), engine.log.clone(), engine.log.clone());
        let mut probe = Probe::interrupting(move || WHY.ok(&call.show(), wait(call.run(&*writer))));
        blocking(move || {
            let scrubbed = wait(log.scrub(&mut probe));
            probe.judge(&doing, scrubbed)
        })
        .await?;
        engine.observe(WHY, &state, random, 1).await?;
    }
    Ok(())
}

struct Racing(Engine);

impl Raced for Racing {
    type State = State;
    /// `None` is a scrub. A node calls `summary` only before it writes.
    type Read = Option<Read>;
    type Answer = Option<Answer>;
    const READS: usize = Read::KINDS + 1;
    const WRITES: usize = TOUR as usize + 2;

    fn write(&self, kind: usize, state: &State, random: &mut Rng, begin: Begin<'_, State>) -> Result<()> {
        if kind as u64 >= TOUR {
            let vote = next_vote(state.vote, random.u64(..), random);
            begin("save_hard_state()".into(), vec![State { vote: Some(vote), ..state.clone() }]);
            return self.0.meta.save_hard_state(&vote);
        }
        let call = tour(kind as u64, &state.log, random, 24);
        begin(call.show(), call.effects(&state.log).into_iter().map(|log| State { log, vote: state.vote }).collect());
        wait(call.run(&*self.0.log))
    }

    fn choose_read(&self, kind: usize, state: &State, random: &mut Rng) -> Option<Read> {
        (kind < Read::KINDS).then(|| match Read::choose(kind, &state.log, random) {
            Read::Range(from, to) if to <= from => Read::Range(from, u64::MAX),
            Read::Limited(from, to, bytes) if to <= from => Read::Limited(from, u64::MAX, bytes),
            read => read,
        })
    }

    fn read(&self, read: &Option<Read>) -> Checked<Option<Answer>> {
        if let Some(read) = read {
            return WHY.ok(&read.show(), wait(read.run(&self.0))).map(Some);
        }
        let mut probe = Probe::new(false);
        let scrubbed = wait(self.0.log.scrub(&mut probe)).and_then(|()| self.0.meta.scrub(&mut probe));
        probe.judge("scrub()", scrubbed).map(|()| None)
    }

    fn judge(&self, read: &Option<Read>, answer: Option<Answer>, states: &[&State]) -> Checked {
        let (Some(read), Some(answer)) = (read, answer) else { return Ok(()) };
        let is_allowed = match (read, &answer) {
            // The default implementation reads one entry at a time.
            (Read::Limited(from, ..), Answer::Entries(entries)) if states.len() > 1 && !entries.is_empty() => {
                let was_stored =
                    |(index, entry)| states.iter().any(|state| slice(&state.log, index, index).contains(entry));
                (*from..).zip(entries).all(was_stored)
            }
            _ => states[1..].iter().any(|state| read.expected(state) == answer),
        };
        if is_allowed {
            return Ok(());
        }
        WHY.equal(
            &format!("unless it sees a whole concurrent write, {}", read.show()),
            answer,
            read.expected(states[0]),
        )
    }
}
