//! Handles that stay open while their server crashes or is down.

use bytes::Bytes;

use super::handle::{Handle, Kind, is_retryable};
use super::rig::{Rig, Verdict};
use super::store::{Method, Store, key};
use crate::kv_store_test::call::{Map, Replace};
use crate::suite::law::{Early, held};

pub(crate) fn crashed(rig: &Rig<'_>) -> Verdict {
    // Each method gets its own crash, because a later durable call could sync its changes too.
    for method in rig.writes() {
        let mut handle = Handle::filled(rig)?;
        let possible = handle.outcomes(method);
        let written = handle.retry(method)?;
        handle.expect_ok(&method.name(), written)?;
        rig.crash()?;
        handle.when = format!("after {} and a server crash", method.name());
        let may_be_lost = method.needs_flush() || !rig.survives_power_loss;
        let mut result = handle.retry(Method::Flush)?;
        let is_durable = result.is_ok() && rig.survives_power_loss || !may_be_lost;
        for read in rig.reads() {
            if result.is_ok() {
                result = handle.retry(read)?;
            }
        }
        if result.as_ref().is_err_and(|error| !is_retryable(error)) && (may_be_lost || !rig.is_strict()) {
            handle.expect_error("a call that cannot continue", result, Kind::BACKEND)?;
            handle.expect_failed()?;
        } else {
            handle.expect_ok("retrying a call", result)?;
        }
        if is_durable {
            handle.reopen()?;
        } else if rig.survives_power_loss {
            handle.reopen_as(possible)?;
        }
    }
    if rig.survives_power_loss {
        during_a_replacement(rig)?;
    }
    held()
}

/// Crashes the server when `replace_all` has consumed enough pairs to have sent some.
fn during_a_replacement(rig: &Rig<'_>) -> Result<(), Early> {
    const PAIRS: u64 = 3_000;
    let mut handle = Handle::filled(rig)?;
    let Store::Data(store) = handle.store() else { return Ok(()) };
    let value = Bytes::from(vec![b'x'; 1_000]);
    let pairs: Map = (0..PAIRS).map(|number| (key(number), value.clone())).collect();
    let trigger = key(PAIRS * 3 / 4);
    let mut crashed = Ok(());
    let result = store.replace_all(&mut pairs.clone().into_iter().map(|pair| {
        if pair.0 == trigger {
            crashed = rig.crash();
        }
        Ok(pair)
    }));
    crashed?;
    handle.when = "after a server crash during replace_all()".into();
    let mut possible = Vec::from_iter(result.is_err().then(|| handle.state.clone()));
    handle.state.pairs = pairs;
    possible.push(handle.state.clone());
    handle.reopen_as(possible)?;
    handle.when = "after an interrupted replace_all() and a complete one".into();
    handle.must(Method::ReplaceAll(Replace::Atomically))?;
    Ok(handle.read_all()?)
}

pub(crate) fn stopped(rig: &Rig<'_>) -> Verdict {
    const DOWN: &str = "while the server is down";
    const BACK: &str = "once the server is back";
    let control = rig.control()?;
    let mut stores = Handle::for_each(rig, rig.methods.clone())?;
    let mut closed = [Handle::filled(rig)?, Handle::unopened(rig)?];
    closed.iter_mut().for_each(Handle::close);
    let set_down = |is_down| if is_down { control.kill() } else { control.start() };
    rig.during("kill() or start", set_down, || {
        for (pending, handle) in &mut stores {
            handle.when = DOWN.into();
            // The first attempt finds a broken connection, and the second cannot open a new one.
            for _ in 0..2 {
                let result = match handle.first_failure(*pending)? {
                    None if pending.is_read() => break,
                    None => Ok(()),
                    Some((failed, error)) => {
                        *pending = failed;
                        Err(error)
                    }
                };
                handle.expect_error(&pending.name(), result, Kind::UNAVAILABLE)?;
            }
        }
        for handle in &mut closed {
            handle.when = DOWN.into();
            match handle.try_open()? {
                Ok(()) => drop(handle.try_reads()?),
                refused => handle.expect_error("opening the store", refused, Kind::UNAVAILABLE)?,
            }
        }
        Ok(())
    })?;
    for (pending, mut handle) in stores {
        handle.when = BACK.into();
        handle.must(pending)?;
        handle.read_all()?;
        handle.change()?;
        handle.reopen()?;
    }
    for mut handle in closed {
        handle.when = format!("after a failed open, and {BACK}");
        handle.reopen()?;
    }
    held()
}
