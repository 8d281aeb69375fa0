//! Carries the errors of requests past SlateDB, which would retry them for ever, to the calls that wait for it.

use d_engine_core::{Error, Result};
use tokio::sync::watch;

#[derive(Debug, Clone, Default)]
pub(crate) struct Health(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    failure: Option<Failure>,
    last_outage: String,
}

/// A reason to fail every call until the store is reopened.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Another handle has taken over the store of this name.
    Fenced(String),
    Corrupt(String),
    Other(String),
}

impl Health {
    pub(crate) fn check(&self) -> Result<()> {
        match &self.0.borrow().failure {
            None => Ok(()),
            Some(Failure::Fenced(name)) => Err(Error::Locked { path: name.clone() }),
            Some(Failure::Corrupt(place)) => Err(Error::corrupt(place)),
            Some(Failure::Other(why)) => Err(Error::backend(why.clone())),
        }
    }

    /// Only the first failure is kept.
    pub(crate) fn fail(&self, failure: Failure) {
        self.0.send_modify(|state| _ = state.failure.get_or_insert(failure));
    }

    /// Ends the calls in flight with an error that the node retries.
    pub(crate) fn report_outage(&self, error: &object_store::Error) {
        self.0.send_modify(|state| state.last_outage = error.to_string());
    }

    /// Runs `work` until it finishes, or any request fails. No deadline is needed, because each request has one.
    pub(crate) async fn until_error<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut changes = self.0.subscribe();
        self.check()?;
        let result = tokio::select! {
            biased;
            result = work => result,
            _ = changes.changed() => Err(unavailable(self.0.borrow().last_outage.clone())),
        };
        self.check().and(result)
    }
}

pub(crate) fn unavailable(error: impl ToString) -> Error {
    Error::unavailable("the object store", error.to_string())
}
