//! The ports that a configuration opens, for the checks that run before a node starts.

use d_engine_api::ListenerStatus;
use d_engine_net::TlsError;

use super::{NodeConfig, TlsMode};

#[doc(hidden)]
impl NodeConfig {
    /// Lists the ports, without reading their certificates.
    pub fn listeners(&self) -> Vec<ListenerStatus> {
        let (tls, etcd) = (&self.tls, &self.etcd);
        let ports = [
            (ListenerStatus::NODE, &self.node.listen, tls.effective_mode() == TlsMode::Required, &tls.client_ca),
            (ListenerStatus::HTTP, &self.http.listen, false, &None),
            (ListenerStatus::ETCD, &etcd.listen, etcd.cert_file.is_some(), &etcd.trusted_ca_file),
            (ListenerStatus::METRICS, &etcd.metrics_listen, false, &None),
        ];
        let listeners = ports.into_iter().filter_map(|(name, address, tls_required, client_ca)| {
            let mut port = ListenerStatus::new(name, address.as_ref()?);
            (port.tls_required, port.client_certificates) = (tls_required, tls_required && client_ca.is_some());
            Some(port)
        });
        listeners.collect()
    }

    /// Reads the certificates of one of the [`listeners`](NodeConfig::listeners) into `port`, and describes their current or
    /// upcoming problems.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn read_certificates(&self, port: &mut ListenerStatus) -> Result<Vec<String>, TlsError> {
        let tls = match &*port.name {
            ListenerStatus::NODE => self.load_tls()?,
            ListenerStatus::ETCD => self.etcd.load_tls()?,
            _ => None,
        };
        let Some(tls) = tls else { return Ok(Vec::new()) };
        tls.describe(port);
        Ok(tls.notices_for(&self.advertised_for(&port.name)))
    }

    /// The addresses or URLs that the certificate of a port must cover.
    pub(crate) fn advertised_for(&self, port: &str) -> Vec<String> {
        match port {
            ListenerStatus::NODE => vec![self.advertised()],
            ListenerStatus::ETCD => {
                self.etcd.advertise.iter().flat_map(|urls| urls.split(',')).map(|url| url.trim().to_owned()).collect()
            }
            _ => Vec::new(),
        }
    }
}
