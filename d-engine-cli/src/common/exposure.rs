//! How `serve` and `doctor` describe an unprotected port.

use d_engine_net::{Exposure, ListenerStatus};

/// What anyone who can reach the port can do.
pub(crate) fn risk(port: &str, exposure: Exposure) -> &'static str {
    match (exposure, port) {
        (Exposure::Open, _) => "can read and modify all data",
        (_, ListenerStatus::NODE) => "can pose as a node and bypass access control, because TLS is not required",
        _ => "can intercept tokens, passwords and data, because TLS is off",
    }
}

/// The settings that protect the port. Only the built-in store has users.
pub(crate) fn remedy(port: &str, exposure: Exposure, is_built_in: bool) -> &'static str {
    match (exposure, port) {
        (Exposure::Open, ListenerStatus::NODE) if !is_built_in => {
            "require TLS, and either have the program check its callers (NodeBuilder::authorize) or require client \
             certificates (--tls-client-ca)"
        }
        (Exposure::Open, ListenerStatus::NODE) => {
            "require TLS, and either turn on access control or require client certificates (--tls-client-ca)"
        }
        (Exposure::Open, _) => {
            "use TLS, and either run `etcdctl auth enable` or require client certificates (--etcd-trusted-ca-file)"
        }
        (_, ListenerStatus::NODE) => "set --tls-cert, --tls-key and --tls-ca, and leave tls.mode at \"required\"",
        _ => "set --etcd-cert-file and --etcd-key-file",
    }
}
