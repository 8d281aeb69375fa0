//! Certificates and users of a cluster, and clients that have them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use d_engine_net::{AccessRights, AccessToken, Client, ClientOptions, ClientTls, KeySpan};

use crate::load::PREFIX;
use crate::nodes::LOOPBACK_NAME;

/// The files of `d-engine certs dev`. The nodes share one certificate, which names loopback as a name and as a number.
pub(crate) struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    pub(crate) fn make(program: &Path, directory: PathBuf) -> Result<Self, String> {
        let mut command = Command::new(program);
        command.args(["certs", "dev"]).arg(&directory).arg(LOOPBACK_NAME).stdin(Stdio::null());
        let output = command.output().map_err(|error| format!("{} cannot be started: {error}", program.display()))?;
        if !output.status.success() {
            return Err(format!("`certs dev` failed: {}", String::from_utf8_lossy(&output.stderr)));
        }
        Ok(Self { directory })
    }

    /// Lets `d-engine serve` demand certificates of nodes and of clients.
    pub(crate) fn add_flags(&self, serve: &mut Command) {
        serve.arg("--tls-cert").arg(self.directory.join(format!("{LOOPBACK_NAME}.pem")));
        serve.arg("--tls-key").arg(self.directory.join(format!("{LOOPBACK_NAME}.key")));
        serve.arg("--tls-ca").arg(self.directory.join("nodes-ca.pem"));
        serve.arg("--tls-client-ca").arg(self.directory.join("clients-ca.pem"));
    }

    /// A caller with the certificate of a client, and no token.
    pub(crate) fn caller(&self) -> Caller {
        let file = |name: &str| self.directory.join(name);
        let tls = ClientTls::new(file("nodes-ca.pem")).certificate(file("client.pem"), file("client.key"));
        Caller { tls: Some(tls), token: None }
    }
}

/// What a client shows to the nodes; by default nothing.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    tls: Option<ClientTls>,
    token: Option<AccessToken>,
}

impl Caller {
    pub(crate) fn with_token(&self, token: AccessToken) -> Self {
        Self { tls: self.tls.clone(), token: Some(token) }
    }

    pub(crate) fn client_without_session(&self, addresses: &[String], timeout: Duration) -> Result<Client, String> {
        self.client(addresses, ClientOptions::default().timeout(timeout).without_session())
    }

    pub(crate) fn client(&self, addresses: &[String], options: ClientOptions) -> Result<Client, String> {
        let client = match &self.tls {
            Some(tls) => Client::with_tls(addresses, options, tls.clone()),
            None => Client::with_options(addresses, options),
        };
        let client = client.map_err(|error| error.to_string())?;
        Ok(match &self.token {
            Some(token) => client.with_token(token.clone()),
            None => client,
        })
    }
}

/// Turns access control on and makes `operator` the admin's client. Returns the token of a user who may write the keys of the load,
/// and nothing else.
pub(crate) async fn turn_access_on(operator: &mut Client) -> Result<AccessToken, String> {
    let failed = |error| format!("access control cannot be turned on: {error}");
    let admin = AccessToken::generate("admin").map_err(failed)?;
    operator.access_on(&admin).await.map_err(failed)?;
    *operator = operator.with_token(admin);
    let rights = AccessRights::none().write(KeySpan::prefix(PREFIX));
    operator.access_grant("load", rights).await.map_err(failed)?.ok_or_else(|| "the new user got no token".to_owned())
}
