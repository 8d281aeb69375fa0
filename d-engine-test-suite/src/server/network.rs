//! Connections that break in the middle of a call.

use super::handle::{Handle, Kind, is_retryable};
use super::proxy::{Fault, Proxy};
use super::rig::{Rig, Verdict};
use super::store::{DataRead, EngineRead, Method, State, Store, key};
use crate::kv_store_test::call::{KvCall, Replace};
use crate::model::races::wait;
use crate::model::{Checked, is_quick};
use crate::suite::law::{Early, held, not_checked};

/// Only the first requests of a call are disturbed, in case a store sends others in the background.
const REQUESTS_MAX: usize = 24;

pub(crate) fn cut(rig: &Rig<'_>) -> Verdict {
    let proxy = start(rig)?;
    for method in sample(rig) {
        at_each_request(rig, &proxy, method, Fault::LostResponse)?;
        if !method.is_read() {
            at_each_request(rig, &proxy, method, Fault::PartialRequest)?;
        }
    }
    for request in 0..REQUESTS_MAX {
        let mut handle = Handle::unopened(rig)?;
        handle.when = format!("after request {request} of the first open {}", Fault::PartialRequest.describe());
        proxy.arm(Fault::PartialRequest, request);
        let _may_fail = handle.try_open()?;
        if !proxy.disarm() {
            break;
        }
        handle.reopen()?;
    }
    held()
}

pub(crate) fn late(rig: &Rig<'_>) -> Verdict {
    let proxy = start(rig)?;
    // The retry of a long transaction usually waits for the old session, which takes seconds for each request.
    let is_slow = |method| is_quick() && matches!(method, Method::ReplaceAll(_));
    for method in sample(rig).filter(|method| !method.is_read() && !is_slow(*method)) {
        at_each_request(rig, &proxy, method, Fault::LateRequest)?;
    }
    held()
}

fn sample(rig: &Rig<'_>) -> impl Iterator<Item = Method> {
    let is_variant = |method: &Method| matches!(method, Method::ReplaceAll(Replace::InPlace | Replace::Unflushed));
    rig.methods.iter().copied().filter(move |method| !is_quick() || !is_variant(method))
}

fn at_each_request(rig: &Rig<'_>, proxy: &Proxy, method: Method, fault: Fault) -> Checked {
    for request in 0..REQUESTS_MAX {
        let mut handle = Handle::filled(rig)?;
        // Opens any connections for reads.
        handle.read_all()?;
        handle.when = format!("after request {request} of {} {}", method.name(), fault.describe());
        let possible = handle.outcomes(method);
        proxy.arm(fault, request);
        let failure = handle.first_failure(method)?;
        if !proxy.disarm() {
            break;
        }
        let result = match failure {
            None => Ok(()),
            // A retry would hide a partial write.
            Some((failed, error)) if is_retryable(&error) && fault != Fault::PartialRequest => handle.commit(failed)?,
            Some((_, error)) => Err(error),
        };
        match result {
            Ok(()) => handle.read_all()?,
            Err(error) => recover(&mut handle, error, fault, possible)?,
        }
        handle.change()?;
        proxy.deliver();
        handle.read_all()?;
        handle.reopen()?;
    }
    Ok(())
}

/// Reopens a store whose call has failed.
fn recover(handle: &mut Handle<'_>, error: d_engine_core::Error, fault: Fault, possible: Vec<State>) -> Checked {
    if !is_retryable(&error) {
        handle.expect_failed()?;
    } else if fault != Fault::PartialRequest {
        return handle.expect_ok("retrying the call", Err(error));
    }
    handle.expect_error("the call", Err(error), Kind::OF_THE_SERVER)?;
    handle.reopen_as(possible)?;
    // The next write must differ from the one that may still arrive.
    handle.state.writes += 1;
    Ok(())
}

pub(crate) fn round_trips(rig: &Rig<'_>) -> Verdict {
    const ITEMS: u64 = 200;
    let proxy = start(rig)?;
    let mut handle = Handle::unopened(rig)?;
    handle.open()?;
    let mut state = State::default();
    let (written, read) = match handle.store() {
        Store::Data(store) => {
            state.pairs = (0..ITEMS).map(|number| (key(number), state.value())).collect();
            (KvCall::puts(state.pairs.clone()).run(&**store), Method::Data(DataRead::GetMany))
        }
        Store::Engine(log, _) => {
            state.log.entries = state.entries(1, ITEMS);
            (wait(log.persist_entries(state.log.entries.clone())), Method::Engine(EngineRead::Entries))
        }
    };
    handle.expect_ok("a write", written)?;
    handle.state = state;
    handle.must(Method::Flush)?;
    handle.open()?;
    let count = proxy.count_round_trips(|| handle.must(read))?;
    let expected = format!("{} reads {ITEMS} items in a few round trips", read.name());
    rig.law.why.holds(&expected, count < ITEMS, format!("{count} round trips"))?;
    held()
}

/// Starts the proxy, and checks that the stores connect through it.
fn start(rig: &Rig<'_>) -> Result<Proxy, Early> {
    let proxy = Proxy::start();
    if proxy.count_round_trips(|| Handle::filled(rig).map(drop))? == 0 {
        return Err(not_checked("pass the server's address through `proxied()` whenever a store is opened").into());
    }
    Ok(proxy)
}
