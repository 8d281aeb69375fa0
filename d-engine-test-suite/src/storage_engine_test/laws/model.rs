//! Checks random histories against a vector that models the log.

use std::sync::Arc;

use d_engine_core::{Entry, LogId, LogStore, StorageEngine};

use super::{StorageEngineBuilder, expect_log, fresh, reopen};
use crate::entries::batch;
use crate::storage_engine_test::subject::LogState;
use crate::suite::law::{LawResult, Violation, Why, held};

const HISTORIES: u64 = 12;
const STEPS: usize = 60;

/// Random sequences of calls produce the same log as a reference model. The sequences include reopens unless the engine is
/// volatile.
pub async fn random_histories_match_the_model<B: StorageEngineBuilder>(builder: &B) -> LawResult {
    let why = Why("a running node can call the log store's methods in any order");
    for seed in 0..HISTORIES {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut engine = fresh(builder, why).await?;
        let mut model = LogState::default();
        for step in 0..STEPS {
            let what;
            (engine, what) = one_step(builder, why, engine, &mut model, &mut random).await?;
            let when = format!("after step {step} ({what}) of the workload with seed {seed}");
            expect_log(&*engine.log_store(), why, &when, model.purged, &model.entries).await?;
        }
    }
    held()
}

/// Makes a random call on both and says which.
async fn one_step<B: StorageEngineBuilder>(
    builder: &B,
    why: Why,
    engine: Arc<B::Engine>,
    model: &mut LogState,
    random: &mut fastrand::Rng,
) -> Result<(Arc<B::Engine>, String), Violation> {
    let log = engine.log_store();
    let (first, last) = (model.purged.index + 1, model.last());
    let what = match random.u8(..100) {
        0..45 => {
            let count = random.u64(1..=12);
            let batch = batch(random, last.index + 1, count, last.term.max(1), 300);
            let what = format!("persisting a batch of size {}", batch.len());
            why.ok(&what, log.persist_entries(batch.clone()).await)?;
            *model = std::mem::take(model).with(&batch);
            what
        }
        45..57 => {
            let from = random.u64(first..=last.index + 2);
            let what = format!("truncate({from})");
            why.ok(&what, log.truncate(from).await)?;
            *model = model.without(from);
            what
        }
        57..70 => {
            let from = random.u64(first..=last.index + 1);
            let count = random.u64(1..=8);
            let batch = batch(random, from, count, last.term + 1, 300);
            let what = format!("calling replace_from({from}, …) with a batch of size {}", batch.len());
            why.ok(&what, log.replace_from(from, batch.clone()).await)?;
            *model = model.without(from).with(&batch);
            what
        }
        70..82 => {
            let present = random.choice(&model.entries).map_or(model.purged, Entry::id);
            purge(why, &*log, model, present).await?
        }
        82..85 => {
            let installed = LogId::new(last.term + 1, random.u64(1..=last.index + 20));
            purge(why, &*log, model, installed).await?
        }
        85 => {
            why.ok("reset()", log.reset().await)?;
            *model = LogState::default();
            "reset()".to_owned()
        }
        86..96 => {
            why.ok("flush()", log.flush().await)?;
            "flush()".to_owned()
        }
        _ if engine.is_volatile() => "no operation".to_owned(),
        _ => {
            if random.bool() {
                why.ok("flush()", log.flush().await)?;
            }
            drop(log);
            return Ok((reopen(builder, why, engine).await?, "reopening the store".to_owned()));
        }
    };
    Ok((engine, what))
}

async fn purge<L: LogStore>(why: Why, log: &L, model: &mut LogState, up_to: LogId) -> Result<String, Violation> {
    let what = format!("purge({up_to})");
    why.ok(&what, log.purge(up_to).await)?;
    *model = model.purged_up_to(up_to);
    Ok(what)
}
