//! The OpenTelemetry exporter's TLS settings.

#![cfg(feature = "otel")]

use crate::common::{Ran, Server, d_engine, free_address, run};

/// A node with TLS acts as the collector. It responds with `Unimplemented`, but only after both sides have accepted the
/// other's certificate.
#[test]
fn a_collector_is_reached_over_tls_only_if_its_certificate_is_trusted() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    run(&["certs", "dev", &path(""), "localhost"]).ok();
    let [cert, key, ca, client_ca, client_cert, client_key, missing] =
        ["localhost.pem", "localhost.key", "nodes-ca.pem", "clients-ca.pem", "client.pem", "client.key", "none"]
            .map(path);
    let tls = ["--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca, "--tls-client-ca", &client_ca];
    let collector = Server::start(&directory.path().join("collector"), 1, &free_address(), &tls);
    let command = |variables: &[(&str, &str)]| {
        let mut command = d_engine(&[]);
        command.env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("https://{}", collector.address));
        command
            .env("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", &client_cert)
            .env("OTEL_EXPORTER_OTLP_CLIENT_KEY", &client_key);
        command.env("OTEL_BSP_SCHEDULE_DELAY", "50").env_remove("SSL_CERT_DIR").envs(variables.iter().copied());
        command
    };

    for (variable, file, outcome) in [
        ("SSL_CERT_FILE", &ca, "Unimplemented"),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", &ca, "Unimplemented"),
        ("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", &client_ca, "UnknownIssuer"),
    ] {
        let data = tempfile::tempdir().unwrap();
        let node = Server::start_as(command(&[(variable, file)]), data.path(), &free_address(), &[]);
        node.wait_for_line("leads");
        node.run(&["put", "k", "v"]).ok();
        let line = node.wait_for_line("cannot export spans");
        assert!(line.contains(outcome), "{variable}: {line}");
    }

    let check = |variable: &str, value: &str| -> Ran {
        command(&[(variable, value)]).args(["serve", "--check", "--data", &missing]).output().unwrap().into()
    };
    check("OTEL_EXPORTER_OTLP_CERTIFICATE", &missing).failed(2, &missing);
    check("SSL_CERT_FILE", &missing).failed(2, "set OTEL_EXPORTER_OTLP_CERTIFICATE");
    check("OTEL_EXPORTER_OTLP_CLIENT_KEY", "").failed(2, "or neither");
}
