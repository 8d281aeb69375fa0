//! Revocation lists, for new and for open connections.

use std::pin::{Pin, pin};
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::super::revocation::Revocations;
use super::super::{NodeTls, Purpose, Security, TlsReader};
use super::{HOST, Outbound, YEAR_2100, assert_contains, file, inbound, outbound, sockets};
use crate::tests::certificates::{Authority, Files, Flaw};
use crate::tests::clock::{HANG_GUARD, steadily};

fn node(files: &Files) -> Result<NodeTls, String> {
    let mut settings = files.of_node();
    settings.crl = Some(files.path("crl.pem"));
    NodeTls::load(settings, true).map_err(|error| error.to_string())
}

fn etcd(files: &Files) -> NodeTls {
    let (ca, crl) = (Some(files.path("client-ca.pem")), Some(files.path("crl.pem")));
    NodeTls::for_clients_with_crl(files.path("node.pem"), files.path("node.key"), ca, crl).unwrap()
}

/// Asserts that `revoke` wakes a pending read and makes it fail.
async fn assert_closed_by(stream: Pin<&mut (impl AsyncRead + Send)>, revoke: impl FnOnce()) {
    let mut stream = stream;
    // Unlike `select!` or `timeout`, this polls the read again only if the read itself is woken.
    let mut reads = futures_util::stream::FuturesUnordered::from_iter([stream.read_u8()]);
    let mut next = futures_util::StreamExt::next(&mut reads);
    assert!(futures_util::FutureExt::now_or_never(&mut next).is_none());
    revoke();
    let error = timeout(HANG_GUARD, next).await.unwrap().unwrap().unwrap_err();
    assert_contains(&error.to_string(), "is revoked in");
}

#[tokio::test]
async fn a_revoked_certificate_is_refused_and_disconnected_on_every_port() {
    let files = Files::new();
    for (is_etcd, purpose) in
        [(false, Purpose::Peer), (false, Purpose::NodeCall), (false, Purpose::Client), (true, Purpose::Client)]
    {
        let ca = if purpose == Purpose::Client { &files.clients } else { &files.nodes };
        let (lost, kept) = (ca.sign("lost", HOST, Flaw::None), ca.sign("kept", HOST, Flaw::None));
        files.write("crl.pem", ca.revoke(&[]));
        let port = if is_etcd { etcd(&files) } else { node(&files).unwrap() };
        let (mut open, _caller) = inbound(&port, purpose, &lost).await.unwrap();
        let (mut other, mut other_caller) = inbound(&port, purpose, &kept).await.unwrap();
        files.write("crl.pem", ca.revoke(&[&lost.0]));
        assert_closed_by(Pin::new(&mut open), || port.refresh()).await;
        assert!(open.write_u8(1).await.and(open.flush().await).is_err());
        assert_contains(&inbound(&port, purpose, &lost).await.map(drop).unwrap_err(), "(CN=lost) is revoked in");

        other_caller.write_u8(7).await.unwrap();
        other_caller.flush().await.unwrap();
        assert_eq!(other.read_u8().await.unwrap(), 7);
        inbound(&port, purpose, &kept).await.unwrap();
    }
}

#[tokio::test]
async fn a_node_disconnects_from_a_revoked_node_that_it_has_dialled() {
    let files = Files::new();
    let lost = files.nodes.sign("lost", HOST, Flaw::None);
    for purpose in [Purpose::Peer, Purpose::NodeCall] {
        files.write("crl.pem", files.nodes.revoke(&[]));
        let tls = node(&files).unwrap();
        let (open, _server) = outbound(&tls, purpose, &lost).await.unwrap();
        files.write("crl.pem", files.nodes.revoke(&[&lost.0]));
        match open {
            Outbound::Frames(socket) => {
                assert_closed_by(pin!(TlsReader(Arc::clone(&socket))), || tls.refresh()).await;
                socket.try_write(b"entries").unwrap_err();
            }
            Outbound::Calls(stream) => assert_closed_by(pin!(stream), || tls.refresh()).await,
        }
        assert_contains(&outbound(&tls, purpose, &lost).await.map(drop).unwrap_err(), "(CN=lost) is revoked in");
    }
}

#[tokio::test]
async fn a_client_refuses_a_revoked_node() {
    let files = Files::new();
    let own = std::fs::read_to_string(files.path("node.pem")).unwrap();
    let client = Security::of_client(files.client("client").crl(files.write("crl.pem", files.nodes.revoke(&[&own]))));
    let (client, server, (address, dialled, accepted)) = (client.unwrap(), files.node(true), sockets().await);
    let (secured, _) =
        steadily(async { tokio::join!(client.secure(&address, dialled), server.accept(accepted)) }).await;
    assert_contains(&secured.map(drop).unwrap_err(), "(CN=node 1) is revoked in");
}

#[tokio::test]
async fn a_list_applies_to_the_certificates_of_its_signer_at_any_depth() {
    let files = Files::new();
    let (root, namesake) = (&files.clients, Authority::new("clients"));
    let team = root.intermediate("team");
    let (leaf, key) = team.sign("app", &[], Flaw::None);
    let renewed = root.certify(&team, Flaw::None);
    let pair = (leaf.clone() + &team.pem(), key.clone());
    let with_renewal = (pair.0.clone() + &renewed.pem(), key);
    const TEAM: Option<&str> = Some("depends on the CA certificate CN=team, which is revoked");
    let cases = [
        ("unrelated lists", root.pem(), root.revoke(&[]) + &files.nodes.revoke(&[&leaf]), &pair, None),
        ("list of an intermediate", root.pem(), team.revoke(&[&leaf]), &pair, Some("(CN=app) is revoked")),
        ("old list first", root.pem(), root.revoke(&[]) + &root.revoke(&[&team.pem()]), &pair, TEAM),
        ("intermediate in the CA file", team.pem() + &root.pem(), root.revoke(&[&team.pem()]), &pair, TEAM),
        ("root in no file", team.pem(), team.revoke(&[]) + &root.revoke(&[&team.pem()]), &pair, TEAM),
        ("list of a former CA", root.pem(), namesake.revoke(&[]) + &root.revoke(&[&team.pem()]), &pair, TEAM),
        ("intermediate reissued", root.pem(), root.revoke(&[&team.pem()]), &with_renewal, None),
        ("CA with the same name", namesake.pem() + &root.pem(), namesake.revoke(&[&team.pem()]), &pair, None),
    ];
    for (name, ca, lists, pair, refusal) in cases {
        files.write("client-ca.pem", ca);
        files.write("crl.pem", lists);
        match (inbound(&node(&files).unwrap(), Purpose::Client, pair).await.map(drop), refusal) {
            (Err(why), Some(part)) => assert_contains(&why, part),
            (result, refusal) => assert!(result.is_ok() && refusal.is_none(), "{name}: {result:?}"),
        }
    }
}

#[tokio::test]
async fn a_revocation_takes_effect_while_other_files_are_broken() {
    let files = Files::new();
    let lost = files.clients.sign("lost", &[], Flaw::None);
    files.write("crl.pem", files.clients.revoke(&[]));
    let tls = node(&files).unwrap();
    std::fs::remove_file(files.path("node.key")).unwrap();
    // A damaged list then changes nothing.
    for list in [files.clients.revoke(&[&lost.0]), String::new()] {
        files.write("crl.pem", list);
        tls.refresh();
        assert_contains(&inbound(&tls, Purpose::Client, &lost).await.map(drop).unwrap_err(), "is revoked");
    }
}

#[test]
fn lists_that_may_not_do_what_the_operator_expects_are_reported() {
    let files = Files::new();
    files.write("crl.pem", files.clients.pem());
    assert_contains(&node(&files).unwrap_err(), "contains no revocation list");
    files.write("crl.pem", Authority::new("clients").revoke(&[]));
    assert_contains(&node(&files).unwrap_err(), "was not signed by the trusted CA with that name");
    files.write("crl.pem", Authority::new("stranger").revoke(&[]));
    assert_contains(&node(&files).unwrap().notices().concat(), "is from a configured CA");

    files.write("crl.pem", files.nodes.revoke(&[]));
    let tls = node(&files).unwrap();
    assert_eq!(tls.notices(), [""; 0]);
    assert_contains(&tls.setup().notices(YEAR_2100).concat(), "was due for an update on 2090-01-31");
    files.write("crl.pem", files.nodes.revoke(&[&std::fs::read_to_string(files.path("node.pem")).unwrap()]));
    tls.refresh();
    assert_contains(&tls.notices().concat(), "(CN=node 1) is revoked");
    assert_contains(&node(&files).unwrap_err(), "(CN=node 1) is revoked");

    files.write("client-ca.pem", files.clients.pem() + &files.clients.revoke(&[]));
    assert_contains(&files.node(true).notices().concat(), "is ignored; to apply it, set tls.crl");
}

#[test]
fn the_version_1_list_that_openssl_writes_by_default_is_read() {
    let path = [include_str!("../testdata/openssl/good.pem"), include_str!("../testdata/openssl/ca.pem")].concat();
    let path = file("path", &path).certificates().unwrap();
    let list = file("crl", include_str!("../testdata/openssl/version-1.crl"));
    let der = list.revocation_lists().unwrap().concat();
    for list in [list, file("crl", &der)] {
        assert_eq!(Revocations::read(&list, &[&path[1]]).unwrap().revoked(&path), Some(&path[0]));
    }
}
