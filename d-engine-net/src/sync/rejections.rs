//! Logs each cause of a rejected connection once, not once per attempt.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::lock;

/// Beyond this many causes, nothing is logged until they are forgotten, because a remote caller can produce any number of them.
const CAUSES_MAX: usize = 256;
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// The causes that were logged, and when the first one was.
#[derive(Debug, Default)]
pub(crate) struct Rejections(Mutex<(Option<Instant>, HashSet<String>)>);

impl Rejections {
    pub(crate) fn warn(&self, why: &str) {
        let (since, causes) = &mut *lock(&self.0);
        if causes.len() >= CAUSES_MAX && since.take_if(|since| since.elapsed() > REMEMBERED_FOR).is_some() {
            causes.clear();
        }
        since.get_or_insert_with(Instant::now);
        if causes.len() < CAUSES_MAX && causes.insert(why.to_owned()) {
            tracing::warn!("rejected a connection: {why}");
        }
    }
}
