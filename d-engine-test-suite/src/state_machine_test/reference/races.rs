//! The calls that a node makes on a state machine at the same time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use d_engine_core::{Error, LogId, Result};
use fastrand::Rng;
use tempfile::TempDir;

use super::{ENTRIES, Machine, Reference, SNAPSHOT_INTERVAL, Script, digest, optional};
use crate::model::races::{self, Begin, Raced, WHY, blocking, detach, wait};
use crate::model::{Checked, Checking, Place};
use crate::state_machine_test::snapshots::{collect, install};
use crate::suite::law::held;
use crate::suite::show::Show;

pub(crate) fn check(place: &dyn Place<Machine>, script: Script) -> Checking<'_> {
    Box::pin(async move {
        let reference = Arc::new(Reference::record(WHY, place, script).await?);
        read_views_during_apply(place.open_empty(WHY).await?, &reference).await?;
        let machine = place.open_empty(WHY).await?;
        let position = races::check(Racing(Arc::clone(&machine), Arc::clone(&reference)), 0).await?;
        reference.observe(WHY, &*machine, position)?;
        if !reference.script.is_volatile {
            WHY.ok("flush()", machine.flush())?;
            drop(machine);
            reference.observe(WHY, &*place.reopen(WHY).await?, position)?;
            persist_during_apply(place, &reference).await?;
        }
        held()
    })
}

async fn read_views_during_apply(machine: Machine, reference: &Reference) -> Checked {
    let (before, during) = reference.script.log.split_at(ENTRIES / 2);
    WHY.ok("apply()", machine.apply(before.to_vec()).await)?;
    let view = WHY.ok("begin_snapshot()", machine.begin_snapshot())?;
    let digest_view = WHY.ok("begin_digest()", machine.begin_digest())?;
    let (label, writer, during) = (machine.last_applied(), Arc::clone(&machine), during.to_vec());
    let (applied, hashed, written) = tokio::join!(
        blocking(move || during
            .into_iter()
            .try_for_each(|entry| WHY.ok("apply()", wait(writer.apply(vec![entry]))).map(drop))),
        blocking(move || digest(WHY, digest_view)),
        blocking(move || {
            let Some(view) = view else { return Ok(None) };
            let dir = WHY.ok("creating a temporary directory", TempDir::new().map_err(Error::from))?;
            let checksum =
                WHY.ok("SnapshotView::write_cancellable()", view.write_cancellable(dir.path(), &|| false))?;
            collect(WHY, dir, label, checksum).map(Some)
        }),
    );
    applied?;
    WHY.equal("a digest that is computed during apply()", hashed?, reference.states[before.len()].digest)?;
    let Some(snapshot) = written? else { return Ok(()) };
    install(WHY, &*machine, &snapshot).await?;
    let observed = reference.observe(WHY, &*machine, before.len());
    observed.map_err(|violation| violation.with_note("after", "installing a snapshot that was written during apply()"))
}

/// Whatever is saved during `apply` is the state after one entry. Nothing is flushed afterwards, which would hide a mixed state.
async fn persist_during_apply(place: &dyn Place<Machine>, reference: &Reference) -> Checked {
    let (script, mut machine, mut position) = (&reference.script, place.open_empty(WHY).await?, 0);
    for round in 0..12 {
        let (is_flush, entries) = (round % 4 > 0, script.log[position..position + 8].to_vec());
        let doing = if is_flush { "flush() during apply()" } else { "release_space() during apply()" };
        blocking(move || {
            let (saved, is_applying) = (Arc::clone(&machine), Arc::new(AtomicBool::new(false)));
            let (is_last, (start, started)) = (Arc::clone(&is_applying), mpsc::channel::<()>());
            WHY.ok("apply()", wait(machine.apply(entries[..2].to_vec())))?;
            let saver = detach(move || {
                drop(start);
                while !is_last.load(Ordering::SeqCst) {
                    WHY.ok(doing, if is_flush { saved.flush() } else { saved.release_space() })?;
                }
                Ok(())
            });
            started.recv().expect_err("the thread only drops the sender");
            std::thread::sleep(Duration::from_micros(50 << (round % 7)));
            is_applying.store(true, Ordering::SeqCst);
            let applied = WHY.ok("apply()", wait(machine.apply(entries[2..].to_vec())));
            applied.and(saver.recv().expect("the thread always sends its result"))
        })
        .await?;
        machine = place.reopen(WHY).await?;
        position = (0..=position + 8).find(|at| script.id_at(*at) == machine.last_applied()).unwrap_or(position);
        let observed = reference.observe(WHY, &*machine, position);
        observed.map_err(|violation| violation.with_note("after", format!("{doing}, and a reopen")))?;
    }
    Ok(())
}

struct Racing(Machine, Arc<Reference>);

#[derive(Clone, Copy)]
enum Read {
    /// The key with this number, after `last_applied`.
    Get(usize),
    GetBytes(usize),
    Query,
    Scrub,
    ReleaseSpace,
}

impl Raced for Racing {
    type State = usize;
    type Read = Read;
    /// `last_applied` before the call, the response, and the entry that a query reflects.
    type Answer = (LogId, Option<Bytes>, Option<LogId>);
    const READS: usize = 5;
    const WRITES: usize = 8;

    fn write(&self, kind: usize, &position: &usize, random: &mut Rng, begin: Begin<'_, usize>) -> Result<()> {
        let (Self(machine, reference), installed) = (self, random.usize(..3) * SNAPSHOT_INTERVAL);
        match (kind, reference.snapshots.get(&installed)) {
            (3 | 7, Some(snapshot)) => {
                begin(format!("apply_snapshot_from_file({})", snapshot.metadata.last_included), vec![installed]);
                wait(machine.apply_snapshot_from_file(&snapshot.metadata, snapshot.path.clone()))
            }
            (5, _) => {
                begin("flush()".into(), vec![position]);
                machine.flush()
            }
            _ => {
                let to = ENTRIES.min(position + 16);
                begin(format!("apply(up to {})", reference.script.id_at(to)), vec![to]);
                wait(machine.apply(reference.script.log[position..to].to_vec())).map(drop)
            }
        }
    }

    fn choose_read(&self, kind: usize, _: &usize, random: &mut Rng) -> Read {
        match (kind, random.choice(0..self.1.script.keys.len())) {
            (0, Some(key)) => Read::Get(key),
            (1, Some(key)) => Read::GetBytes(key),
            (3, _) => Read::Scrub,
            (4, _) => Read::ReleaseSpace,
            _ => Read::Query,
        }
    }

    fn read(&self, read: &Read) -> Checked<Self::Answer> {
        let (machine, script, applied) = (&*self.0, &self.1.script, self.0.last_applied());
        let (response, at) = match *read {
            Read::Get(key) => (WHY.ok("get()", machine.get(&script.keys[key]))?.map(Bytes::from), None),
            Read::GetBytes(key) => (WHY.ok("get_bytes()", machine.get_bytes(&script.keys[key]))?, None),
            Read::Query => machine.read_at(script.question.clone()).ok().unzip(),
            Read::Scrub => optional::scrub(machine, false).map(|()| (None, None))?,
            Read::ReleaseSpace => {
                // Calls without a pause would starve the writer of a store with an unfair lock.
                std::thread::sleep(Duration::from_millis(1));
                optional::release_space(WHY, machine).map(|()| (None, None))?
            }
        };
        Ok((applied, response, at))
    }

    fn judge(&self, read: &Read, (applied, response, at): Self::Answer, positions: &[&usize]) -> Checked {
        let Reference { script, states, .. } = &*self.1;
        let ids: Vec<_> = positions.iter().map(|position| script.id_at(**position)).collect();
        let Some(first) = ids.iter().position(|id| *id == applied) else {
            return Err(WHY.violation(format!("last_applied() is one of {}", ids.show()), applied.show()));
        };
        let mut states = positions[first..].iter().map(|position| &states[**position]);
        let (doing, is_allowed) = match *read {
            Read::Get(key) | Read::GetBytes(key) => ("get()", states.any(|state| state.values[key] == response)),
            Read::Query => ("read_at()", states.any(|state| state.answer == response.clone().zip(at))),
            Read::Scrub | Read::ReleaseSpace => return Ok(()),
        };
        if is_allowed {
            return Ok(());
        }
        let expected =
            format!("once last_applied() is {applied}, {doing} reflects exactly one of {}", ids[first..].show());
        Err(WHY.violation(expected, at.map_or(response.show(), |at| format!("{}, labelled {at}", response.show()))))
    }
}
