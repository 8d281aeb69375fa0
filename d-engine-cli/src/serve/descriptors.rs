//! The file descriptor limit, which must cover one descriptor per connection and several for storage.

/// macOS allows no more than this, whatever its hard limit says.
#[cfg(unix)]
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit to the hard one. It is usually 1,024, for programs that use select(2).
pub(crate) fn raise_limit() {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        if current == maximum {
            return;
        }
        let raise_to = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
        if raise_to(maximum).is_err()
            && current.is_some_and(|current| current < OPEN_MAX)
            && let Err(error) = raise_to(Some(OPEN_MAX))
        {
            tracing::warn!(%error, current, "cannot raise the file descriptor limit");
        }
    }
}
