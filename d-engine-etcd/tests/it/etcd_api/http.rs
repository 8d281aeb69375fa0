use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, rustls};

use super::*;

impl Etcd {
    pub(super) async fn post(&self, token: &str, path: &str, body: &str) -> Value {
        serde_json::from_str(&self.http(&format!("POST /v3/{path}"), token, body).await).unwrap()
    }

    pub(super) async fn http(&self, line: &str, token: &str, body: &str) -> String {
        exchange(TcpStream::connect(self.server.address()).await.unwrap(), line, token, body).await
    }
}

/// Gives the body of the response.
async fn exchange(mut socket: impl AsyncRead + AsyncWrite + Unpin, line: &str, token: &str, body: &str) -> String {
    let token = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    socket
        .write_all(format!("{line} HTTP/1.0\r\n{token}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())
        .await
        .unwrap();
    let mut response = String::new();
    tokio::time::timeout(PATIENCE, socket.read_to_string(&mut response)).await.unwrap().unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[tokio::test]
async fn the_gateway_speaks_etcds_json() {
    let etcd = Etcd::start(1).await;
    let saved_on_windows = "\u{feff}{\"key\": \"YQ==\",\r\n\"value\": \"Yg==\", \"lease\": null, \"unknown\": 1}\r\n";
    assert_eq!(etcd.post("", "kv/put", saved_on_windows).await["header"]["revision"], "2");
    let found =
        etcd.post("", "kv/range", r#"{"key": "YQ==", "sort_order": "DESCEND", "sortTarget": 1, "limit": "1"}"#).await;
    assert_eq!(
        found["kvs"],
        json!([{"key": "YQ==", "value": "Yg==", "create_revision": "2", "mod_revision": "2", "version": "1"}])
    );
    assert_eq!(etcd.post("", "lease/keepalive", r#"{"ID": 5}"#).await["result"]["ID"], "5");
    assert_eq!(etcd.post("", "kv/lease/timetolive", r#"{"ID": 5}"#).await["TTL"], "-1");
    let members = etcd.post("", "cluster/member/list", "").await;
    assert_eq!(members["members"][0]["clientURLs"], json!([format!("http://{}", etcd.server.address())]));
    for wrong in ["", "{", r#"{"key": "no base64"}"#, "[]"] {
        assert_eq!(etcd.post("", "kv/put", wrong).await["code"], 3, "{wrong}");
    }
}

#[tokio::test]
async fn closing_the_connection_cancels_a_waiting_lock_but_not_a_put() {
    let etcd = Etcd::start(1).await;
    let send = async |path: &str, body: &str| {
        let mut socket = TcpStream::connect(etcd.server.address()).await.unwrap();
        let request = format!("POST /v3/{path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        socket.write_all(request.as_bytes()).await.unwrap();
        socket
    };
    let (mut put, mut response) = (send("kv/put", r#"{"key": "YQ=="}"#).await, String::new());
    put.shutdown().await.unwrap();
    put.read_to_string(&mut response).await.unwrap();
    assert!(response.contains(r#""revision":"2""#), "{response}");

    etcd.post("", "lock/lock", r#"{"name": "bA=="}"#).await;
    let mut watches = etcd.watches("").await;
    watches.create(watch_all(0)).await;
    let waiter = send("lock/lock", r#"{"name": "bA=="}"#).await;
    watches.next().await;
    drop(waiter);
    assert_eq!(watches.next().await.events[0].r#type(), d_engine_etcd::proto::mvccpb::event::EventType::Delete);
}

#[tokio::test]
async fn probes_and_scrapers_find_etcds_pages() {
    d_engine::metrics::install().unwrap();
    let etcd = Etcd::start(1).await;
    etcd.put("a", "").await;
    assert_eq!(etcd.http("GET /version", "", "").await, r#"{"etcdserver":"3.5.13","etcdcluster":"3.5.0"}"#);
    assert_eq!(etcd.http("GET /health", "", "").await, r#"{"health":"true","reason":""}"#);
    let metrics = etcd.http("GET /metrics", "", "").await;
    for line in [
        "\netcd_server_has_leader ",
        "\netcd_disk_wal_fsync_duration_seconds_bucket{le=",
        r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
}

#[tokio::test]
async fn with_tls_a_client_is_the_user_that_its_certificate_names() {
    let etcd = Etcd::start(1).await;
    auth::enable(&etcd).await;
    let (ca_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = ca.self_signed(&ca_key).unwrap();
    let certificate = |name: &str| {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.signed_by(&key, &ca, &ca_key).unwrap()
    };
    let directory = tempfile::tempdir().unwrap();
    let file = |name, text| Some(directory.path().join(name)).inspect(|path| std::fs::write(path, text).unwrap());
    let mut settings = d_engine::config::EtcdSection::default();
    (settings.listen, settings.client_cert_auth) = (Some("127.0.0.1:0".into()), true);
    (settings.cert_file, settings.key_file) =
        (file("cert", certificate("node").pem()), file("key", key.serialize_pem()));
    settings.trusted_ca_file = file("ca", ca.pem());
    let server = d_engine_etcd::EtcdPort::bind(&settings).await.unwrap().serve(&etcd.node).unwrap();
    let connect = async || TcpStream::connect(server.address()).await.unwrap();
    let (line, body) = ("POST /v3/kv/put", r#"{"key": "YQ=="}"#);

    assert!(exchange(connect().await, line, "", body).await.contains("this port requires TLS"));
    for (name, expected) in [
        (Some("app"), r#""revision":"2""#),
        (Some("other"), "permission denied"),
        (None, "requires a client certificate"),
    ] {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        #[allow(deprecated, reason = "the only provider of this build")]
        let config = rustls::ClientConfig::builder().with_root_certificates(roots);
        let config = match name {
            Some(name) => config
                .with_client_auth_cert(vec![certificate(name).into()], key.serialize_der().try_into().unwrap())
                .unwrap(),
            None => config.with_no_client_auth(),
        };
        let socket = TlsConnector::from(Arc::new(config))
            .connect("localhost".try_into().unwrap(), connect().await)
            .await
            .unwrap();
        let answer = exchange(socket, line, "", body).await;
        assert!(answer.contains(expected), "{name:?}: {answer}");
    }
}
