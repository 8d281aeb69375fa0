//! A scrubber that checks how an intact store uses it.

use std::time::Duration;

use d_engine_core::{Error, Result, Scrubber};

use super::Checked;
use super::races::detach;
use crate::suite::law::Why;

const WHY: Why = Why("a node scrubs its stores in the background, cancels the scrub at shutdown, and repairs a store \
    that reports damage");
const CANCELLED: &str = "the test suite has cancelled the scrub";
const HANG: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Probe {
    cancels: bool,
    paces: usize,
    repaired: Option<Error>,
    write: Option<Box<dyn FnOnce() -> Checked + Send>>,
    written: Option<Checked>,
}

impl Probe {
    pub(crate) fn new(cancels: bool) -> Self {
        Self { cancels, ..Self::default() }
    }

    /// Makes the first pause of the scrub last until `write` has returned on another thread. Use it on a thread that may block.
    pub(crate) fn interrupting(write: impl FnOnce() -> Checked + Send + 'static) -> Self {
        Self { write: Some(Box::new(write)), ..Self::default() }
    }

    /// Checks the result of the scrub, and makes the write if the scrub never paused.
    pub(crate) fn judge(self, doing: &str, result: Result<()>) -> Checked {
        self.write.map(|write| write()).or(self.written).transpose()?;
        if let Some(damage) = self.repaired {
            return Err(WHY.violation(format!("{doing} repairs nothing in an intact store"), damage.to_string()));
        }
        if !self.cancels || self.paces == 0 {
            return WHY.ok(&format!("in an intact store, {doing}"), result);
        }
        let is_unchanged = |error: &Error| matches!(error, Error::Invalid { why } if why == CANCELLED);
        WHY.refused(&format!("when pace() fails, {doing}"), result, "the same error", is_unchanged)
    }
}

impl Scrubber for Probe {
    fn pace(&mut self, _: usize) -> Result<()> {
        self.paces += 1;
        if let Some(write) = self.write.take() {
            let blocked = |_| Err(WHY.violation("scrub() holds no lock while it calls pace()", "a write is blocked"));
            self.written = Some(detach(write).recv_timeout(HANG).unwrap_or_else(blocked));
        }
        if self.cancels { Err(Error::invalid(CANCELLED)) } else { Ok(()) }
    }

    fn repaired(&mut self, damage: Error) {
        self.repaired = Some(damage);
    }
}
