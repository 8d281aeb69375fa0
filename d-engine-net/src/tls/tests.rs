//! Files as people save them, and files that change.

use std::fs;

use super::NodeTls;
use super::files::{PemFile, read};
use super::identity;
use crate::tests::certificates::{Authority, Files, Flaw};

const RSA: (&[u8], &[u8]) = (include_bytes!("testdata/rsa.pem"), include_bytes!("testdata/rsa-pkcs1.key"));
const EC: (&[u8], &[u8]) = (include_bytes!("testdata/ec.pem"), include_bytes!("testdata/ec-sec1.key"));

/// The number of certificates in the chain that is found.
fn chain_len(certificates: impl AsRef<[u8]>, keys: impl AsRef<[u8]>) -> Result<usize, String> {
    let file = |path, content| PemFile { path: std::path::Path::new(path), content };
    let found = identity::read(&file("c.pem", certificates.as_ref()), &file("k.key", keys.as_ref()));
    found.map(|identity| identity.cert.len())
}

fn why(files: &Files) -> String {
    NodeTls::load(files.of_node(), true).unwrap_err().to_string()
}

#[test]
fn keys_of_every_common_format_are_read() {
    assert_eq!(chain_len(RSA.0, RSA.1), Ok(1), "PKCS#1");
    assert_eq!(chain_len(EC.0, EC.1), Ok(1), "SEC1, behind parameters");
    let (certificate, key) = Authority::new("a").sign("n", &["n"], Flaw::None);
    assert_eq!(chain_len(&certificate, &key), Ok(1), "PKCS#8");
    assert_eq!(chain_len(certificate.clone() + &key, certificate + &key), Ok(1), "both in one file");
}

#[test]
fn chains_are_sorted_and_the_key_that_fits_is_found_among_others() {
    let root = Authority::new("root");
    let upper = root.intermediate("upper");
    let lower = upper.intermediate("lower");
    let (certificate, key) = lower.sign("n", &["n"], Flaw::None);
    let (other, other_key) = root.sign("other", &["o"], Flaw::None);
    let certificates = [root.pem(), upper.pem(), other, certificate, lower.pem()].concat();
    assert_eq!(chain_len(&certificates, other_key + &key), Ok(1), "the other one's key comes first");
    assert_eq!(chain_len(certificates, key), Ok(3), "without the root");
}

#[test]
fn texts_are_read_whatever_surrounds_the_lines() {
    let (certificate, key) = Authority::new("a").sign("n", &["n"], Flaw::None);
    let dress = |text: &str| format!("\u{feff}subject=n\r\n  {}\r\nthe end", text.replace('\n', "  \r\n\t"));
    assert_eq!(chain_len(dress(&certificate), dress(&key)), Ok(1));
    let wide =
        |text: &str| -> Vec<u8> { format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect() };
    assert_eq!(chain_len(wide(&certificate), wide(&key)), Ok(1), "UTF-16");
    assert_eq!(chain_len(certificate.replace("CERTIFICATE", "X509 CERTIFICATE"), &key), Ok(1));
    let der = |text: &str| {
        let file = PemFile { path: std::path::Path::new("x"), content: text.as_bytes() };
        file.certificates()
            .map(|found| found[0].to_vec())
            .unwrap_or_else(|_| file.keys().unwrap()[0].secret_der().to_vec())
    };
    assert_eq!(chain_len(der(&certificate), der(&key)), Ok(1), "DER");
}

#[test]
fn files_that_cannot_be_used_are_named_with_the_way_out() {
    let (certificate, key) = Authority::new("a").sign("n", &["n"], Flaw::None);
    let other = Authority::new("a").sign("n", &["n"], Flaw::None).1;
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMA==\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nMA==\n-----END RSA PRIVATE KEY-----\n";
    let cases = [
        (certificate.as_bytes(), other.as_bytes(), "the key in k.key does not fit the certificate in c.pem (CN=n)"),
        (key.as_bytes(), certificate.as_bytes(), "the certificate and key files may be swapped"),
        (certificate.as_bytes(), certificate.as_bytes(), "k.key contains a certificate but no private key"),
        (certificate.as_bytes(), encrypted.as_bytes(), "openssl pkey -in k.key -out k.key.plain"),
        (certificate.as_bytes(), old.as_bytes(), "openssl pkey -in k.key -out k.key.plain"),
        (&[0x30, 0x82, 4, 0x1c, 2, 1, 3], key.as_bytes(), "openssl pkcs12 -in c.pem -nodes"),
        (b"-----BEGIN CERTIFICATE-----\nMA==\n", key.as_bytes(), "c.pem is not valid PEM"),
        (b"", key.as_bytes(), "c.pem contains no certificate"),
    ];
    for (certificates, keys, part) in cases {
        let why = chain_len(certificates, keys).unwrap_err();
        assert!(why.contains(part), "{part:?} is not in: {why}");
    }
    assert!(read(std::path::Path::new("/no/such.pem")).unwrap_err().contains("cannot read /no/such.pem"));
}

#[test]
fn a_node_checks_its_certificate_as_the_others_will() {
    let files = Files::new();
    let other = Authority::new("other");
    let hosts = ["127.0.0.1"];
    let cases = [
        (files.nodes.sign("n", &hosts, Flaw::Expired), "expired on 2020-01-31T00:00:00Z (the current time is 20"),
        (files.nodes.sign("n", &hosts, Flaw::NotYetValid), "is not valid before 2090-01-31T00:00:00Z"),
        (files.nodes.sign("n", &hosts, Flaw::ForServersOnly), "both the serverAuth and clientAuth extended key usages"),
        (files.nodes.sign("n", &[], Flaw::None), "lists no hosts"),
        (other.sign("n", &hosts, Flaw::None), "was signed by \"CN=other\", which is not a CA in"),
        (Authority::new("nodes").sign("n", &hosts, Flaw::None), "does not match the CA with that name"),
    ];
    for (pair, part) in cases {
        files.write_pair("node", pair);
        let why = why(&files);
        assert!(why.contains(part), "{part:?} is not in: {why}");
    }
}

#[test]
fn clients_authorities_that_could_sign_nodes_are_refused() {
    let files = Files::new();
    files.write("client-ca.pem", files.nodes.pem());
    assert!(why(&files).contains("any client could impersonate a node"), "{}", why(&files));
    files.write("client-ca.pem", files.nodes.intermediate("below").pem());
    assert!(why(&files).contains("any client could impersonate a node"), "{}", why(&files));
}

#[test]
fn changed_files_are_taken_into_use_and_broken_ones_are_not() {
    let files = Files::new();
    let tls = files.node(true);
    let first = tls.expires_at();
    fs::remove_file(files.path("node.key")).unwrap();
    tls.refresh();
    files.write_pair("node", files.nodes.sign("n", &["127.0.0.1"], Flaw::Expired));
    tls.refresh();
    assert_eq!(tls.expires_at(), first);
    let authority = Files::new();
    files.write("ca.pem", files.nodes.pem() + &authority.nodes.pem());
    fs::copy(authority.path("node.pem"), files.path("node.pem")).unwrap();
    tls.refresh();
    assert_eq!(tls.objection_at("localhost:1"), None, "certificate and key do not fit yet");
    files.write_pair("node", authority.nodes.sign("n", &["elsewhere"], Flaw::None));
    tls.refresh();
    let why = tls.objection_at("localhost:1").unwrap();
    assert!(why.contains("is valid for elsewhere, but this node advertises localhost"), "{why}");
}
