//! `certs secret` and `certs client`: a cluster's shared secret, and certificates for the clients that do not hold it.

use std::path::{Path, PathBuf};

use clap::Args;
use d_engine_net::ClusterSecret;

use super::set::{CertificateSet, write};
use crate::common::client::SecretArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::print;

/// Generates the secret that secures a cluster
#[derive(Debug, Args)]
pub(crate) struct Secret {
    /// File to create; an existing file is never replaced
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Issues a certificate from the cluster's secret, for a client in another language or an etcd client
#[derive(Debug, Args)]
#[command(after_help = "\
Writes nodes-ca.pem, client.pem and client.key, and replaces them if they exist. The certificate cannot be used by a node,
and is valid until the secret is rotated. During a rotation, run the command again after each change of the secret's file.")]
pub(crate) struct Client {
    /// Directory to write the files to
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Common name of the certificate, which the audit log and a program's authorizer see
    #[arg(long, default_value = "client")]
    name: String,
    #[command(flatten)]
    secret: SecretArguments,
}

pub(super) fn secret(Secret { file }: Secret) -> Result<(), Failure> {
    if file.exists() {
        let why = format!("{} already exists; a cluster may depend on it, so it was not replaced", file.display());
        return Err(Failure::usage(why).next("d-engine certs secret ANOTHER_FILE"));
    }
    create(&file).or_try("d-engine certs secret ANOTHER_FILE")?;
    print(format_args!("created {}; copy it to each node, and pass it with --secret-file", file.display()));
    Ok(())
}

fn create(path: &Path) -> Result<(), String> {
    let secret = ClusterSecret::generate().map_err(|error| error.to_string())?;
    let file = write(path, &format!("{secret}\n"), true)?;
    file.sync_all().map_err(|error| format!("{}: {error}", path.display()))
}

pub(super) fn client(Client { directory, name, secret }: Client) -> Result<(), Failure> {
    let next = "d-engine certs client DIR --secret-file FILE";
    let secret = secret.get().ok_or_else(|| Failure::usage("the cluster's secret is required").next(next))?;
    let issued = secret.issue_client_certificate(&name).map_err(|error| Failure::usage(error).next(next))?;
    let set = CertificateSet::of_client(&directory, &issued).or_try(next)?;
    print(format_args!("wrote nodes-ca.pem, client.pem and client.key to {}", directory.display()));
    print("to connect with these files:");
    set.exports().iter().chain([&set.etcd_export()]).for_each(|line| print(format_args!("  {line}")));
    Ok(())
}
