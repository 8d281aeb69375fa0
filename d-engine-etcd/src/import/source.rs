//! The endpoints and credentials of a running etcd.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// A running etcd, with the options that etcdctl needs to reach it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Source {
    /// Client URLs of members of one cluster; when one fails, the next is asked. Without a scheme, TLS is used if one of its
    /// options is set.
    pub endpoints: Vec<String>,
    /// A file of the authorities that sign etcd's certificates.
    pub ca: Option<PathBuf>,
    /// The files of this client's certificate and key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Accepts any certificate of etcd, such as one of `--auto-tls`.
    pub insecure_skip_tls_verify: bool,
    /// Name and password of a user who may read the keys.
    pub user: Option<(String, String)>,
    /// Deadline of each request.
    pub timeout: Duration,
}

impl Source {
    /// Without TLS or a user, with 30 seconds for each request.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            ca: None,
            certificate: None,
            insecure_skip_tls_verify: false,
            user: None,
            timeout: Duration::from_secs(30),
        }
    }
}

// Not derived: that would print the password.
impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}
