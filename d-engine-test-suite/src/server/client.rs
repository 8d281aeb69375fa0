//! How a store runs and configures its client.

use std::pin::pin;
use std::sync::Barrier;
use std::task::{Context, Poll, Waker};

use d_engine_core::Result;

use super::handle::Handle;
use super::rig::{Rig, Verdict};
use super::store::{Method, State, Store};
use crate::crash::NO_CHILD;
use crate::crash::process::jobs::judged_elsewhere;
use crate::crash::process::{is_child, report_progress};
use crate::model::Checked;
use crate::suite::law::{held, not_checked, panicked};

/// The number of reads that a node runs at once.
const READERS: usize = 64;

pub(crate) fn any_thread(rig: &Rig<'_>) -> Verdict {
    let law = &rig.law;
    // A deadlock in `open` can only be ended with its process.
    if !is_child() {
        if !law.child.is_there() {
            return not_checked(NO_CHILD);
        }
        return Ok(judged_elsewhere(law.child, law.why, &["law", rig.suite, law.name].map(AsRef::as_ref))?);
    }
    on_one_thread(rig)?;
    report_progress("calling the store from other threads");
    let mut handle = Handle::filled(rig)?;
    handle.when = format!("with {READERS} threads that read at once");
    for read in rig.reads() {
        on_threads(&handle, read, READERS)?;
    }
    handle.when = "on a new thread".into();
    on_threads(&handle, Method::Write, 1)?;
    on_threads(&handle, Method::Flush, 1)?;
    held()
}

fn on_one_thread(rig: &Rig<'_>) -> Checked {
    report_progress("using the store within a single-threaded runtime");
    let mut handle = Handle::unopened(rig)?;
    handle.when = "within a single-threaded runtime".into();
    let runtime = rig.io("starting a runtime", tokio::runtime::Builder::new_current_thread().enable_all().build())?;
    runtime.block_on(async {
        let store = handle.expect_ok("opening the store", rig.opener.open_in(handle.dir()).await)?;
        let mut state = State::default();
        for method in rig.methods.iter().flat_map(|method| [Method::Write, *method, Method::Flush]) {
            expect_right(&handle, method, store.call(method, &state).await)?;
            state = store.outcomes(method, &state).pop().expect("a call has an outcome");
        }
        Ok(())
    })
}

/// Makes a call on several threads at once. Only the async methods of a log get a runtime.
fn on_threads(handle: &Handle<'_>, method: Method, count: usize) -> Checked {
    let runtime = tokio::runtime::Handle::current();
    let barrier = Barrier::new(count);
    let call = || {
        let call = handle.store().call(method, &handle.state);
        barrier.wait();
        if let Store::Engine(..) = handle.store() {
            return runtime.block_on(call);
        }
        match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result,
            Poll::Pending => unreachable!("the methods of a KvStore are synchronous"),
        }
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(call)).collect();
        threads.into_iter().map(|thread| thread.join()).collect()
    });
    results.into_iter().try_for_each(|result| expect_right(handle, method, result.map_err(|panic| panicked(&*panic))?))
}

fn expect_right(handle: &Handle<'_>, method: Method, result: Result<bool>) -> Checked {
    if handle.expect_ok(&method.name(), result)? {
        return Ok(());
    }
    Err(handle.violation(&format!("{} returns what was written", method.name()), "other contents"))
}

pub(crate) fn secret(rig: &Rig<'_>) -> Verdict {
    const NAMES: [&str; 8] = ["url", "uri", "dsn", "connection", "connection_string", "password", "token", "secret"];
    const PARTS: [&str; 4] = ["://", "host=", "user=", "password="];
    let Some((declared, values)) = &rig.options else { return not_checked("use `backend_tests!`") };
    for option in declared.iter().filter(|option| !option.is_secret) {
        let value = values.get(option.name).unwrap_or_default().to_lowercase();
        if NAMES.contains(&option.name) || PARTS.iter().any(|part| value.contains(part)) {
            let expected =
                format!("the option `{}`, which can hold credentials, is declared with secret()", option.name);
            return Err(rig.law.why.violation(expected, "its value is shown").into());
        }
    }
    if declared.iter().any(|option| option.is_secret) {
        return held();
    }
    not_checked("no option is secret, and none resembles a connection string")
}
