//! The choice of a certificate and its chain, the checks of a node's own certificate, and reloading.

use std::fs;
use std::path::Path;

use super::super::identity::Identity;
use super::super::setup::{PortFiles, Setup};
use super::super::{CertificateRole, NodeTls, TlsFiles, now};
use super::{HOST, YEAR_2100, assert_contains, file};
use crate::tests::certificates::{Authority, Files, Flaw};

/// Asserts that a file with `all` in any rotation, forwards or backwards, is presented as `expected`.
#[track_caller]
fn assert_presents(all: &[&String], key: &str, trusted: &Authority, expected: &[&String]) {
    let trusted = file("ca.pem", &trusted.pem()).certificates().unwrap();
    let expected = file("expected", &expected.iter().copied().cloned().collect::<String>()).certificates().unwrap();
    let mut all: Vec<_> = all.iter().copied().cloned().collect();
    for step in 0..all.len() * 2 {
        if step == all.len() {
            all.reverse();
        }
        all.rotate_left(1);
        let found = Identity::read(&file("c.pem", &all.concat()), &file("k.key", key), &trusted, now()).unwrap();
        assert_eq!(found.leaf.serial, expected[0].serial, "step {step}");
        assert_eq!(found.intermediates.len(), expected.len() - 1, "step {step}");
        assert!(found.intermediates.iter().all(|found| expected.contains(found)), "step {step}");
    }
}

fn why(files: &Files) -> String {
    NodeTls::load(files.of_node(), true).unwrap_err().to_string()
}

#[test]
fn the_chain_is_built_by_signature_and_validity() {
    let root = Authority::new("root");
    let upper = root.intermediate("upper");
    let lower = upper.intermediate("lower");
    let (leaf, key) = lower.sign("n", HOST, Flaw::None);
    let chain = [&leaf, &lower.pem(), &upper.pem()];
    let distractions = [
        root.pem(),
        root.sign("other", HOST, Flaw::None).0,
        upper.certify(&lower, Flaw::Expired).pem(),
        upper.certify(&lower, Flaw::NotYetValid).pem(),
        upper.intermediate("lower").pem(),
        Authority::new("retired root").certify(&root, Flaw::Expired).pem(),
        lower.sign_key(&key, "n", HOST, Flaw::Expired),
        lower.sign_key(&key, "n", HOST, Flaw::NotYetValid),
        Authority::new("next root").sign_key(&key, "n", HOST, Flaw::None),
    ];
    for distraction in &distractions {
        assert_presents(&[&chain[..], &[distraction]].concat(), &key, &root, &chain);
    }
    let (expired, old_key) = lower.sign("n", HOST, Flaw::Expired);
    assert_presents(&[&chain[..], &[&expired]].concat(), &(old_key + &key), &root, &chain);
}

#[test]
fn cross_signed_certificates_are_presented_for_peers_that_trust_either_root() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let middle = new.intermediate("middle");
    let (leaf, key) = middle.sign("n", HOST, Flaw::None);
    let (cross_root, cross_middle) = (old.certify(&new, Flaw::None).pem(), old.certify(&middle, Flaw::None).pem());
    // The two roots have signed each other.
    let back = new.certify(&old, Flaw::None).pem();
    for cross in [&[&cross_root][..], &[&cross_middle], &[&cross_root, &back]] {
        let chain = [&[&leaf, &middle.pem()][..], cross].concat().into_iter().cloned().collect::<Vec<_>>();
        let (chain, roots) = (chain.iter().collect::<Vec<_>>(), [old.pem(), new.pem()]);
        for trusted in [&old, &new] {
            assert_presents(&[&chain[..], &[&roots[0], &roots[1]]].concat(), &key, trusted, &chain);
            let files = Files::new();
            files.write("ca.pem", trusted.pem());
            files.write_pair("node", (chain.iter().copied().cloned().collect(), key.clone()));
            files.node(true);
        }
    }
}

#[test]
fn a_node_checks_its_certificate_as_the_others_will() {
    let files = Files::new();
    let expired = files.nodes.certify(&Authority::new("middle"), Flaw::Expired);
    let (below, key) = expired.sign("n", HOST, Flaw::None);
    let cases = [
        (files.nodes.sign("n", HOST, Flaw::Expired), "(CN=n) expired on 2020-01-31T00:00:00Z (the current time is 20"),
        (files.nodes.sign("n", HOST, Flaw::NotYetValid), "is not valid before 2090-01-31T00:00:00Z"),
        ((below + &expired.pem(), key), "depends on the CA certificate CN=middle, which expired on 2020-01-31"),
        (files.nodes.sign("n", HOST, Flaw::ForServersOnly), "both the serverAuth and clientAuth extended key usages"),
        (files.nodes.sign("n", HOST, Flaw::ForClientsOnly), "both the serverAuth and clientAuth extended key usages"),
        (files.nodes.sign("n", HOST, Flaw::IsCa), "is a CA certificate (CA:TRUE)"),
        (files.nodes.sign("n", &[], Flaw::None), "lists no hosts"),
        (files.nodes.sign("n", &["*.svc"], Flaw::None), "lists the wildcard *.svc, which matches no host"),
        (Authority::new("other").sign("n", HOST, Flaw::None), "was signed by \"CN=other\", which is not a CA in"),
        (Authority::new("nodes").sign("n", HOST, Flaw::None), "does not match the CA with that name"),
    ];
    for (pair, part) in cases {
        files.write_pair("node", pair);
        assert_contains(&why(&files), part);
    }
}

#[test]
fn the_advertised_host_is_compared_as_rustls_compares_it() {
    let files = Files::new();
    let names = ["*.svc", "n*.example.com", "*.nodes.example.com", "Node1", "::1"];
    let (certificate, key) = files.nodes.sign("n", &names, Flaw::None);
    let der = file("c", &certificate).certificates().unwrap().remove(0).der;
    files.write_pair("node", (certificate, key));
    let (tls, leaf) = (files.node(true), webpki::EndEntityCert::try_from(&der).unwrap());
    for host in ["a.svc", "n1.example.com", "a.nodes.example.com", "a.b.nodes.example.com", "node1", "0:0::1", "::2"] {
        let is_accepted = leaf.verify_is_valid_for_subject_name(&host.try_into().unwrap()).is_ok();
        assert_eq!(tls.objection_at(&format!("[{host}]:1")).is_none(), is_accepted, "{host}");
    }
    assert_contains(&tls.objection_at("a.svc:1").unwrap(), "lists the wildcard *.svc");
    assert_contains(&tls.objection_at("n1.example.com:1").unwrap(), "lists the wildcard n*.example.com");
    assert_contains(&tls.objection_at("elsewhere:1").unwrap(), "issue a certificate for elsewhere");
}

#[test]
fn what_rustls_does_not_support_is_named_with_its_cause_and_fix() {
    let path = |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tls/testdata/openssl").join(name);
    let load = |name: &str, ca: &str| {
        let files = PortFiles::from(TlsFiles::new(path(name), path(name), path(ca)));
        Setup::load(&files, files.read().unwrap(), YEAR_2100)
    };
    let good = load("good.pem", "ca.pem").unwrap();
    let cases = [
        ("version-1.pem", "is an X.509 version 1 certificate", "openssl req"),
        ("sha1.pem", "is signed with ecdsa-with-SHA1", "openssl req"),
        ("sha512.pem", "is signed with ecdsa-with-SHA512", "openssl req"),
        ("critical.pem", "has a critical extension that is not supported (one of: 1.2.3.4)", "openssl req"),
        ("ca.pem", "is a CA certificate", "openssl req"),
        ("p521.pem", "has an ECDSA key on the curve secp521r1", "openssl genpkey"),
        ("explicit-curve.pem", "has an ECDSA key with explicit curve parameters", "openssl genpkey"),
        ("rsa-1024.pem", "has a 1024-bit RSA key", "openssl genpkey"),
    ];
    let at = rustls::pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(YEAR_2100));
    for (name, cause, fix) in cases {
        let content = fs::read(path(name)).unwrap();
        let pem = file(name, &content);
        let of_node = load(name, "ca.pem").err().unwrap();
        let of_client =
            Identity::read(&pem, &pem, &[], YEAR_2100).and_then(|own| own.check_for_client(pem.path, YEAR_2100));
        let trust = good.trust(super::Purpose::Peer).unwrap();
        let of_peer =
            trust.verify("its certificate", &pem.certificates().unwrap()[0].der, &[], None, at).err().unwrap();
        for why in [of_node, of_client.unwrap_err(), of_peer.why] {
            assert_contains(&why, cause);
            assert_contains(&why, fix);
        }
    }
    assert_contains(
        &load("below-p521.pem", "p521-ca.pem").err().unwrap(),
        "(CN=p521-ca) has an ECDSA key on the curve",
    );

    // An unsupported CA in a bundle prevents only the certificates that depend on it.
    let directory = Files::new();
    let bundle = [fs::read(path("ca.pem")).unwrap(), fs::read(path("p521-ca.pem")).unwrap()].concat();
    let bundle = directory.write("bundle.pem", bundle).display().to_string();
    assert_contains(&load("good.pem", &bundle).unwrap().notices(YEAR_2100).concat(), "secp521r1");
    assert_contains(
        &load("below-p521.pem", &bundle).err().unwrap(),
        "depends on the CA certificate CN=p521-ca, which has",
    );

    // A client port only presents its certificate, and other TLS libraries accept these.
    for name in ["ca.pem", "sha512.pem", "below-p521.pem"] {
        NodeTls::for_clients(path(name), path(name), None).unwrap();
    }
}

#[test]
fn every_certificate_in_use_is_listed_but_not_those_that_were_renewed() {
    let files = Files::new();
    let middle = files.nodes.intermediate("middle");
    let (leaf, key) = middle.sign("n", HOST, Flaw::None);
    files.write_pair("node", (leaf + &files.nodes.certify(&middle, Flaw::Expired).pem() + &middle.pem(), key));
    files.write("ca.pem", files.nodes.certify(&files.nodes, Flaw::Expired).pem() + &files.nodes.pem());
    let retired = Authority::new("retired");
    files.write("client-ca.pem", files.clients.pem() + &retired.certify(&retired, Flaw::Expired).pem());
    let tls = files.node(true);
    let listed = tls.certificates();
    let listed: Vec<_> = listed
        .iter()
        .map(|found| (found.role, &*found.subject, found.file.clone(), found.expires_at > now()))
        .collect();
    let expected = [
        (CertificateRole::Leaf, "CN=n", files.path("node.pem"), true),
        (CertificateRole::Intermediate, "CN=middle", files.path("node.pem"), true),
        (CertificateRole::NodeCa, "CN=nodes", files.path("ca.pem"), true),
        (CertificateRole::ClientCa, "CN=clients", files.path("client-ca.pem"), true),
        (CertificateRole::ClientCa, "CN=retired", files.path("client-ca.pem"), false),
    ];
    assert_eq!(listed, expected);
    let [notice] = &tls.notices()[..] else { panic!("{:?}", tls.notices()) };
    assert_contains(notice, "(CN=retired) expired on 2020-01-31");
}

#[test]
fn a_renewal_in_the_file_is_used_once_it_becomes_valid() {
    let files = Files::new();
    let (renewal, new_key) = files.nodes.sign("renewal", HOST, Flaw::NotYetValid);
    let (current, key) = files.nodes.sign("current", HOST, Flaw::None);
    files.write_pair("node", (renewal + &current, new_key + &key));
    let tls = files.node(true);
    assert_eq!(tls.certificates()[0].subject, "CN=current");
    tls.refresh_at(YEAR_2100);
    assert_eq!(tls.certificates()[0].subject, "CN=renewal");
}

#[test]
fn changed_files_are_loaded_and_broken_ones_are_reported() {
    let files = Files::new();
    let tls = files.node(true);
    let first = tls.expires_at();
    fs::remove_file(files.path("node.key")).unwrap();
    tls.refresh();
    assert_eq!(tls.notices(), [""; 0], "the files may be in the middle of an update");
    files.write_pair("node", files.nodes.sign("n", HOST, Flaw::Expired));
    tls.refresh();
    assert_eq!(tls.expires_at(), first);
    assert_contains(&tls.notices().concat(), "failed to reload the TLS files");
    let authority = Files::new();
    files.write("ca.pem", files.nodes.pem() + &authority.nodes.pem());
    fs::copy(authority.path("node.pem"), files.path("node.pem")).unwrap();
    tls.refresh();
    assert_eq!(tls.objection_at("localhost:1"), None, "certificate and key do not fit yet");
    files.write_pair("node", authority.nodes.sign("n", &["elsewhere"], Flaw::None));
    tls.refresh();
    assert_eq!(tls.notices(), [""; 0]);
    let why = tls.objection_at("localhost:1").unwrap();
    assert_contains(&why, "is valid for elsewhere, but this node advertises localhost");
}
