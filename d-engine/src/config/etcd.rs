//! Validates the `etcd` section.

use std::net::SocketAddr;

use super::{EtcdSection, has_invalid_ip, has_placeholder};

impl EtcdSection {
    /// Validates the section and returns each problem as a `(key, reason)` pair.
    pub fn problems(&self) -> Vec<(String, String)> {
        let mut problems = Vec::new();
        let mut add = |key: &str, why: String| problems.push((format!("etcd.{key}"), why));
        for (key, listen, port) in [("listen", &self.listen, 2379), ("metrics_listen", &self.metrics_listen, 2381)] {
            if let Some(listen) = listen.as_ref().filter(|listen| listen.parse::<SocketAddr>().is_err()) {
                add(key, format!("\"{listen}\" is not a valid listen address; use ip:port, such as 127.0.0.1:{port}"));
            }
        }
        if self.metrics_listen.is_some() && self.listen.is_none() {
            add("listen", "is required because etcd.metrics_listen is set".to_owned());
        }
        for url in self.advertise.iter().flat_map(|urls| urls.split(',')).map(str::trim) {
            if !url.split_once("://").is_some_and(|(scheme, host)| {
                matches!(scheme, "http" | "https")
                    && !host.is_empty()
                    && !has_placeholder(host)
                    && !has_invalid_ip(host)
            }) {
                add("advertise", format!("\"{url}\" is not a valid URL; use http://host:port or https://host:port"));
            }
        }
        let (cert, key) = (("cert_file", self.cert_file.is_some()), ("key_file", self.key_file.is_some()));
        let (ca, auth) =
            (("trusted_ca_file", self.trusted_ca_file.is_some()), ("client_cert_auth", self.client_cert_auth));
        let crl = ("client_crl_file", self.client_crl_file.is_some());
        for ((given, is_given), (needed, is_there)) in [(cert, key), (key, cert), (ca, cert), (auth, ca), (crl, ca)] {
            if is_given && !is_there {
                add(needed, format!("is required because etcd.{given} is set"));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_setup_of_tls_and_wrong_addresses_are_named_at_once() {
        let (listen, advertise) = (Some("http://127.0.0.1:2379".into()), Some("http://a:1, b:2".into()));
        let section = EtcdSection {
            listen,
            advertise,
            cert_file: Some("a.pem".into()),
            client_cert_auth: true,
            ..EtcdSection::default()
        };
        let keys: Vec<_> = section.problems().into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["etcd.listen", "etcd.advertise", "etcd.key_file", "etcd.trusted_ca_file"]);
    }
}
