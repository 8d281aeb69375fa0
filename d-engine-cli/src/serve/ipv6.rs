//! Lets one configuration, such as the container image's, listen on every address whether or not the kernel supports IPv6.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use d_engine::NodeConfig;
use rustix::io::Errno;

use super::log::warn;

/// Replaces `[::]`, which accepts both IPv6 and IPv4 connections, with `0.0.0.0` if the kernel has no IPv6.
pub(super) fn fall_back_if_unsupported(config: &mut NodeConfig) {
    for listen in listen_addresses(config) {
        if let Some(ipv4) = ipv4_wildcard(listen).filter(|_| is_unsupported()) {
            warn(format_args!("note: this system does not support IPv6; using {ipv4} instead of {listen}"));
            *listen = ipv4.to_string();
        }
    }
}

fn listen_addresses(config: &mut NodeConfig) -> impl Iterator<Item = &mut String> {
    let NodeConfig { node, http, etcd, .. } = config;
    [&mut node.listen, &mut http.listen, &mut etcd.listen, &mut etcd.metrics_listen].into_iter().flatten()
}

fn ipv4_wildcard(listen: &str) -> Option<SocketAddr> {
    let address: SocketAddr = listen.parse().ok()?;
    (address.ip() == Ipv6Addr::UNSPECIFIED).then(|| (Ipv4Addr::UNSPECIFIED, address.port()).into())
}

fn is_unsupported() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0))
        .is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fallback_covers_every_port() {
        let mut config = NodeConfig::default();
        config.node.listen = Some("[::]:9081".to_owned());
        config.http.listen = Some("[::]:9080".to_owned());
        config.etcd.listen = Some("[::]:2379".to_owned());
        config.etcd.metrics_listen = Some("[::]:2381".to_owned());
        let ports = config.listeners().len();
        assert_eq!((listen_addresses(&mut config).count(), ports), (4, 4));
    }

    #[test]
    fn only_the_ipv6_wildcard_has_a_fallback() {
        assert_eq!(ipv4_wildcard("[::]:9081").unwrap().to_string(), "0.0.0.0:9081");
        assert_eq!(["[::1]:9081", "0.0.0.0:9081", "host:9081"].map(ipv4_wildcard), [None; 3]);
    }
}
