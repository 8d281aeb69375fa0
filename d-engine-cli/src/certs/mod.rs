//! `certs`: generates a cluster's secret, or certificates for a cluster without its own CA.

mod secret;
pub(crate) mod set;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use d_engine_harness::processes::peers;

use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::print;
use set::CertificateSet;

const PORT: u16 = 9081;
const LOCAL: &str = "localhost";

/// Generates a cluster's secret, or TLS certificates
#[derive(Debug, Subcommand)]
pub(crate) enum Certs {
    Secret(secret::Secret),
    Client(secret::Client),
    Dev(Dev),
}

/// Generates a node CA, a client CA, a certificate for each node and one client certificate
#[derive(Debug, Args)]
#[command(after_help = "\
Running the command again creates only the missing files, such as the certificate for a new host. With --renew, the
command uses the existing CAs to reissue the client certificate and the certificates for the given hosts. Anyone with a
*-ca.key file can issue certificates, so do not store the CA keys on a machine that runs a node.")]
pub(crate) struct Dev {
    /// Directory to write the files to
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Host name or IP address that peers and clients use to reach each node; localhost by default
    #[arg(value_name = "HOST", value_parser = host)]
    hosts: Vec<String>,
    /// Additional name for every node certificate, such as that of a load balancer; can be repeated. Pass it again with --renew
    #[arg(long, value_name = "HOST", value_parser = host)]
    also: Vec<String>,
    /// Reissues the certificates for the given hosts and for the client
    #[arg(long)]
    renew: bool,
}

/// A name that stands in a certificate, in a file name, and before a port.
fn host(text: &str) -> Result<String, String> {
    let name = text.trim_matches(['[', ']']);
    if name.parse::<IpAddr>().is_ok() {
        return Ok(name.to_owned());
    }
    let is_name =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'));
    match text.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => {
            Err(format!("the host must not include a port; use {name}"))
        }
        _ if is_name(text) && !text.is_empty() && !text.starts_with(['-', '.']) => Ok(text.to_owned()),
        _ => Err("expected a host name or an IP address, such as node1 or 10.0.0.1".to_owned()),
    }
}

pub(crate) fn certs(command: Certs) -> Result<(), Failure> {
    match command {
        Certs::Secret(arguments) => secret::secret(arguments),
        Certs::Client(arguments) => secret::client(arguments),
        Certs::Dev(arguments) => dev(arguments),
    }
}

fn dev(Dev { directory, mut hosts, also, renew }: Dev) -> Result<(), Failure> {
    if hosts.is_empty() {
        hosts.push(LOCAL.to_owned());
    }
    let (set, made) =
        CertificateSet::make(&directory, &hosts, &also, renew).or_try("d-engine certs dev ANOTHER_DIR")?;
    match &made[..] {
        [] => print(format_args!("all files already exist in {}; nothing was changed", directory.display())),
        made => print(format_args!("created files in {}: {}", directory.display(), made.join(", "))),
    }
    if renew {
        print("running nodes reload replaced certificate files within a few seconds; no restart is required");
        return Ok(());
    }
    print("");
    // With an authority that was there before, a single new host is one more for its cluster, and must not found another.
    let joins = hosts.len() == 1 && !made.is_empty() && !made.iter().any(|file| file == "nodes-ca.pem");
    if joins {
        print(
            "existing nodes reload their certificates automatically. To add a new node to the running cluster, start it \
             with an unused ID and the address of any existing member:",
        );
    } else if hosts.len() > 1 {
        print(
            "copy the two *-ca.pem files to each host, along with that host's certificate and key, then start the \
            nodes:",
        );
    } else {
        print("to start the node:");
    }
    next_commands(&set, &hosts, joins).iter().for_each(print);
    print("to connect from another terminal:");
    set.exports().iter().for_each(|line| print(format_args!("  {line}")));
    if hosts != [LOCAL] && !joins {
        let endpoints: Vec<_> = nodes(&hosts).map(|(host, port)| address(host, port)).collect();
        print(format_args!("  export D_ENGINE_ENDPOINTS={}", endpoints.join(",")));
    }
    print("  d-engine status");
    Ok(())
}

/// The host and the port of each node. Nodes on the same host get consecutive ports.
fn nodes(hosts: &[String]) -> impl Iterator<Item = (&str, u16)> {
    hosts.iter().enumerate().map(|(at, host)| {
        let earlier = hosts[..at].iter().filter(|other| *other == host);
        (host.as_str(), earlier.fold(PORT, |port, _| port.saturating_add(1)))
    })
}

fn address(host: &str, port: u16) -> String {
    host.parse::<IpAddr>().map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

/// The line that starts each node.
fn next_commands(set: &CertificateSet, hosts: &[String], joins: bool) -> Vec<String> {
    let members = peers((1..).zip(nodes(hosts).map(|(host, port)| address(host, port))));
    let line = |(id, (host, port)): (u64, (&str, u16))| {
        let own = address(host, port);
        let place = match host.parse::<IpAddr>() {
            _ if host == LOCAL => format!("--listen 127.0.0.1:{port} --advertise {own}"),
            Ok(_) => format!("--listen {own}"),
            Err(_) => format!("--listen 0.0.0.0:{port} --advertise {own}"),
        };
        let (id, cluster) = match joins {
            true => ("N".to_owned(), "--seeds HOST:PORT".to_owned()),
            false => (id.to_string(), format!("--seeds {members}")),
        };
        format!("  d-engine serve --data n{id} --id {id} {place} {cluster} {}", set.serve_flags(host).join(" "))
    };
    (1..).zip(nodes(hosts)).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_on_one_host_get_different_ports() {
        let hosts = ["a", "b", "a", "a"].map(String::from);
        assert!(nodes(&hosts).eq([("a", 9081), ("b", 9081), ("a", 9082), ("a", 9083)]));
    }

    #[test]
    fn hosts_are_names_or_addresses_without_ports() {
        for good in ["node-1.example.org", "10.0.0.1", "::1", "[::1]", "localhost"] {
            host(good).unwrap();
        }
        assert_eq!(host("[::1]").unwrap(), "::1");
        assert!(host("node1:9081").unwrap_err().contains("must not include a port; use node1"));
        for bad in ["", "a/b", "../x", "a b", "-rf"] {
            assert!(host(bad).is_err(), "{bad}");
        }
    }
}
