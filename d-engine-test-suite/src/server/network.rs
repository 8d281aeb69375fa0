//! Connections that break or stall in the middle of a call.

use std::collections::BTreeSet;

use super::handle::{Handle, Kind, is_retryable};
use super::proxy::{Fault, Proxy, STALL_MAX};
use super::rig::{Rig, Verdict};
use super::store::{DataRead, EngineRead, Method, State, Store, key};
use crate::kv_store_test::call::{KvCall, Replace};
use crate::model::races::wait;
use crate::model::{Checked, is_quick};
use crate::suite::law::{Early, held, not_checked, panicked};

/// Only the first requests of a call are disturbed, in case a store sends others in the background.
pub(super) const REQUESTS_MAX: usize = 24;

/// The result of a call for which a fault was armed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    /// The call sent too few requests to meet the fault.
    Undisturbed,
    Succeeded,
    Failed,
}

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
        proxy.wait_until_closed();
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

/// Each method has its own thread, store and proxy, so that the law waits only once.
pub(crate) fn stalled(rig: &Rig<'_>) -> Verdict {
    drop(start(rig)?);
    let runtime = tokio::runtime::Handle::current();
    let stall = |method| {
        let _runtime = runtime.enter();
        at_request(rig, &Proxy::with_short_timeouts(), method, Fault::LateResponse, 0)
    };
    let calls: Checked<Vec<_>> = std::thread::scope(|scope| {
        let threads: Vec<_> = sample(rig).map(|method| scope.spawn(move || stall(method))).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|panic| panicked(&*panic))?).collect()
    });
    if calls?.contains(&Call::Failed) {
        return held();
    }
    not_checked(format!(
        "no call timed out within {STALL_MAX:?}; if the store has a timeout, pass it through `call_timeout()`"
    ))
}

/// Cuts each atomic write of many items in its middle and near its end, where a store that splits it has committed a part.
pub(crate) fn large(rig: &Rig<'_>) -> Verdict {
    let proxy = start(rig)?;
    let items = if is_quick() { 5_000 } else { 12_000 };
    for method in rig.writes() {
        let removes_items = match method {
            Method::Write | Method::ReplaceAll(Replace::Atomically) | Method::ReplaceFrom => false,
            Method::Truncate => true,
            _ => continue,
        };
        let prepare = || -> Checked<Handle<'_>> {
            let mut handle = Handle::filled(rig)?;
            handle.state.items = Some(items);
            if removes_items {
                handle.must(Method::Write)?;
            }
            Ok(handle)
        };
        let mut undisturbed = prepare()?;
        let count = proxy.count_requests(|| undisturbed.must(method))?;
        // The last request may be a flush.
        for request in BTreeSet::from([count / 2, count.saturating_sub(2), count.saturating_sub(1)]) {
            disturb(&mut prepare()?, &proxy, method, Fault::PartialRequest, request)
                .map_err(|violation| violation.with_note("size", format!("{items} items per write")))?;
        }
    }
    held()
}

fn sample(rig: &Rig<'_>) -> impl Iterator<Item = Method> {
    let is_variant = |method: &Method| matches!(method, Method::ReplaceAll(Replace::InPlace | Replace::Unflushed));
    rig.methods.iter().copied().filter(move |method| !is_quick() || !is_variant(method))
}

fn at_each_request(rig: &Rig<'_>, proxy: &Proxy, method: Method, fault: Fault) -> Checked {
    for request in 0..REQUESTS_MAX {
        if at_request(rig, proxy, method, fault, request)? == Call::Undisturbed {
            break;
        }
    }
    Ok(())
}

fn at_request(rig: &Rig<'_>, proxy: &Proxy, method: Method, fault: Fault, request: usize) -> Checked<Call> {
    let mut handle = Handle::filled(rig)?;
    // Opens any connections for reads.
    handle.read_all()?;
    let call = disturb(&mut handle, proxy, method, fault, request)?;
    if call != Call::Undisturbed {
        handle.change()?;
        proxy.deliver();
        handle.read_all()?;
        handle.reopen()?;
    }
    Ok(call)
}

/// Disturbs one request of a call, recovers like a node, and checks the contents.
fn disturb(handle: &mut Handle<'_>, proxy: &Proxy, method: Method, fault: Fault, request: usize) -> Checked<Call> {
    handle.when = format!("after request {request} of {} {}", method.name(), fault.describe());
    let possible = handle.outcomes(method);
    proxy.arm(fault, request);
    let failure = handle.first_failure(method)?;
    if !proxy.disarm() {
        return Ok(Call::Undisturbed);
    }
    if fault == Fault::LateResponse {
        proxy.deliver();
    }
    let call = if failure.is_some() { Call::Failed } else { Call::Succeeded };
    let result = match failure {
        None => Ok(()),
        // A retry would hide a partial write.
        Some((failed, error)) if is_retryable(&error) && fault != Fault::PartialRequest => handle.commit(failed)?,
        Some((_, error)) => Err(error),
    };
    match result {
        Ok(()) => handle.read_all()?,
        Err(error) => recover(handle, error, fault, possible)?,
    }
    Ok(call)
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
pub(super) fn start(rig: &Rig<'_>) -> Result<Proxy, Early> {
    let proxy = Proxy::start();
    if proxy.count_round_trips(|| Handle::filled(rig).map(drop))? == 0 {
        return Err(not_checked("pass the server's address through `proxied()` whenever a store is opened").into());
    }
    Ok(proxy)
}
