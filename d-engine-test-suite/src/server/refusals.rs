//! A server that responds to writes with an error.

use d_engine_core::Result;

use super::handle::{Handle, Kind, is_retryable};
use super::rig::{Rig, Verdict};
use crate::suite::law::{held, not_checked};

pub(crate) fn full(rig: &Rig<'_>) -> Verdict {
    let control = rig.control()?;
    let kind = if rig.refuses_cleanly_when_full { Kind::NO_SPACE } else { Kind::ANY };
    refused(rig, "set_full", &|is_full| control.set_full(is_full), kind)
}

pub(crate) fn rejected(rig: &Rig<'_>) -> Verdict {
    let control = rig.control()?;
    refused(rig, "set_rejecting", &|is_rejecting| control.set_rejecting(is_rejecting), Kind::BACKEND)
}

fn refused(rig: &Rig<'_>, hook: &str, set: &dyn Fn(bool) -> Result<()>, kind: Kind) -> Verdict {
    let mut is_checked = false;
    for method in rig.writes() {
        let mut handle = Handle::filled(rig)?;
        let possible = handle.outcomes(method);
        let failure = rig.during(hook, set, || {
            handle.when = format!("after {hook}(true)");
            let failure = match handle.first_failure(method)? {
                // The hook may have closed the connection.
                Some((failed, error)) if error.is_unavailable() => handle.first_failure(failed)?,
                failure => failure,
            };
            let Some((failed, error)) = failure else { return Ok(None) };
            let can_retry = is_retryable(&error);
            // The default `replace_from` consists of two calls, of which the first may succeed.
            if can_retry && !error.is_unavailable() && possible.len() == 2 {
                handle.when += &format!(" has refused {}", failed.name());
                handle.read_all()?;
            }
            handle.expect_error(&failed.name(), Err(error), kind).map(|()| Some((failed, can_retry)))
        })?;
        handle.when = format!("after {} between {hook}(true) and {hook}(false)", method.name());
        is_checked |= failure.is_some();
        match failure {
            // A full server may still delete.
            None => handle.reopen()?,
            Some((failed, true)) => {
                handle.must(failed)?;
                handle.reopen()?;
            }
            Some((_, false)) => {
                handle.expect_failed()?;
                handle.reopen_as(possible)?;
            }
        }
    }
    if is_checked { held() } else { not_checked(format!("the server stored every write after `{hook}(true)`")) }
}
