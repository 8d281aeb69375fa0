//! Checks for the causes of broken laws that adaptor authors most often overlook.

use crate::crash::subject::{Style, Subject, Unreadable};
use crate::reopen::open_again;
use crate::suite::law::unwinding;

/// Whether a store that does not call itself volatile is empty after a write, a flush and a reopen. False if it cannot even do
/// this: then its laws name the cause.
pub(crate) async fn forgets_everything<S: Subject>(subject: &S) -> bool {
    matches!(unwinding(is_empty_after_reopen(subject)).await, Ok(Ok(true)))
}

async fn is_empty_after_reopen<S: Subject>(subject: &S) -> Result<bool, Unreadable> {
    let store = open_again(|| {}, || subject.open()).await?;
    let state = subject.read(&store).await?;
    let call = subject.call(&state, Style::Unflushed, &mut fastrand::Rng::with_seed(1), 1);
    subject.run(&store, call).await?;
    subject.run(&store, subject.flush()).await?;
    if subject.is_volatile(&store) {
        return Ok(false);
    }
    let store = open_again(|| drop(store), || subject.open()).await?;
    Ok(subject.read(&store).await? == subject.empty())
}
