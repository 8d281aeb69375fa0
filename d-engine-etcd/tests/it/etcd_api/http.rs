//! Tests of the HTTP endpoints on the etcd port.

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
async fn the_gateway_rejects_an_unknown_enum_name_and_skips_line_breaks_in_base64() {
    let etcd = Etcd::start(1).await;
    let put = r#"{"success": [{"requestPut": {"key": "YQ==\n", "value": "YWJj\r\nZGVm\n"}}]}"#;
    assert_eq!(etcd.post("", "kv/txn", put).await["succeeded"], true);
    for others in ["", r#""unknown": 1,"#] {
        let delete = r#""success": [{"request_delete_range": {"key": "YQ=="}}]"#;
        let txn = format!(r#"{{{others} "compare": [{{"key": "Yg==", "result": "not_equal"}}], {delete}}}"#);
        let refused = etcd.post("", "kv/txn", &txn).await;
        assert!(refused["code"] == 3 && refused["message"].to_string().contains("not_equal"), "{refused}");
    }
    assert_eq!(etcd.range(all()).await.kvs[0].value, "abcdef");
}

#[tokio::test]
async fn empty_names_and_a_compacted_hash_have_etcds_errors() {
    let etcd = Etcd::start(1).await;
    etcd.put("a", "").await;
    etcd.post("", "kv/compaction", r#"{"revision": 2}"#).await;
    etcd.post("", "auth/user/add", r#"{"name": "app", "options": {"no_password": true}}"#).await;
    for (path, body, expected) in [
        ("maintenance/hashkv", r#"{"revision": 1}"#, "mvcc: required revision has been compacted"),
        ("auth/role/add", "", "role name is empty"),
        ("auth/role/grant", r#"{"name": "any", "perm": {}}"#, "invalid auth management"),
        ("auth/role/delete", "", "role name not found"),
        ("auth/user/delete", "", "user name not found"),
        ("auth/user/grant", r#"{"role": "any"}"#, "user name not found"),
        ("auth/user/grant", r#"{"user": "app"}"#, "role name not found"),
        ("auth/user/revoke", r#"{"name": "app"}"#, "role is not granted to the user"),
    ] {
        assert_eq!(etcd.post("", path, body).await["message"], format!("etcdserver: {expected}"), "{path} {body}");
    }
}

#[tokio::test]
async fn lease_ids_are_ordered_as_signed_numbers() {
    let etcd = Etcd::start(1).await;
    for lease in [i64::MIN, -3, 0, 5, i64::MAX] {
        if lease != 0 {
            etcd.post("", "lease/grant", &json!({"ID": lease, "TTL": 600}).to_string()).await;
        }
        etcd.kv().put(PutRequest { lease, ..put("a", "") }).await.unwrap();
        for constant in [i64::MIN, -3, 0, 5, i64::MAX] {
            for (result, holds) in [("LESS", lease < constant), ("GREATER", lease > constant)] {
                let txn = json!({"compare": [{"key": "YQ==", "target": "LEASE", "result": result, "lease": constant}]});
                let done = etcd.post("", "kv/txn", &txn.to_string()).await;
                assert!(done["header"].is_object(), "{done}");
                assert_eq!(done["succeeded"] == true, holds, "{lease} {result} {constant}");
            }
        }
    }
    // `l/-3`, as etcd's clients name it.
    assert_eq!(etcd.post("", "lock/lock", r#"{"name": "bA==", "lease": -3}"#).await["key"], "bC8tMw==");
}

#[tokio::test]
async fn a_lock_or_watch_on_the_gateway_ends_at_its_timeout() {
    let etcd = Etcd::start(1).await;
    let post = async |path: &str, timeout: &str, body: &str| {
        let mut socket = TcpStream::connect(etcd.server.address()).await.unwrap();
        let head = format!("POST /v3/{path} HTTP/1.0\r\nGrpc-Timeout: {timeout}\r\nContent-Length: {}", body.len());
        socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        let mut response = String::new();
        tokio::time::timeout(PATIENCE, socket.read_to_string(&mut response)).await.unwrap().unwrap();
        response
    };
    let lock = r#"{"name": "bA=="}"#;
    assert!(post("lock/lock", "1H", lock).await.starts_with("HTTP/1.0 200"));
    assert!(post("lock/lock", "50m", lock).await.starts_with("HTTP/1.0 504"));
    assert!(post("lock/lock", "soon", lock).await.starts_with("HTTP/1.0 400"));
    assert!(post("watch", "50m", r#"{"create_request": {}}"#).await.contains("context deadline exceeded"));
    let metrics = etcd.http("GET /metrics", "", "").await;
    assert!(metrics.contains(r#"{grpc_code="DeadlineExceeded",grpc_method="Lock""#), "{metrics}");
}

#[tokio::test]
async fn responses_have_the_fields_of_etcd_3_6() {
    let limited = |mut config: d_engine::NodeConfig| {
        config.limits.max_data_bytes = Some(64 << 20);
        config
    };
    let etcd = Etcd::of(Cluster::builder(1).configure(limited).start().await.unwrap()).await;
    etcd.put("a", &"v".repeat(100_000)).await;
    let status = etcd.post("", "maintenance/status", "").await;
    let fields = ["storageVersion", "dbSizeQuota", "downgradeInfo"].map(|name| status[name].clone());
    assert_eq!(fields, [json!("3.5.0"), json!("67108864"), json!({})]);
    let size: u64 = status["dbSize"].as_str().unwrap().parse().unwrap();
    assert!((100_000..300_000).contains(&size), "{size}");
    assert_eq!(etcd.post("", "maintenance/hashkv", "").await["hash_revision"], "2");
    assert_eq!(etcd.post("", "maintenance/hashkv", r#"{"revision": 1}"#).await["hash_revision"], "1");
    assert!(etcd.http("POST /v3/maintenance/snapshot", "", "").await.contains(r#""version":"3.5.0""#));
}

#[tokio::test]
async fn the_metrics_port_needs_no_login_and_serves_no_data() {
    let etcd = Etcd::start(1).await;
    auth::enable(&etcd).await;
    let mut settings = d_engine::config::EtcdSection::default();
    (settings.listen, settings.metrics_listen) = (Some("127.0.0.1:0".into()), Some("127.0.0.1:0".into()));
    let server = d_engine_etcd::EtcdPort::bind(&settings).await.unwrap().serve(&etcd.node).unwrap();
    let ask = async |address, line| exchange(TcpStream::connect(address).await.unwrap(), line, "", "").await;
    let (main, metrics) = (server.address(), server.metrics_address().unwrap());
    assert!(ask(main, "GET /metrics").await.contains("user name is empty"));
    let page = ask(metrics, "GET /metrics").await;
    let request_len = "GET /metrics HTTP/1.0\r\nContent-Length: 0\r\n\r\n".len();
    assert!(page.contains(&format!("\netcd_network_client_grpc_received_bytes_total {request_len}\n")), "{page}");
    assert_eq!(ask(metrics, "GET /livez?verbose").await, "[+]serializable_read ok\nok\n");
    assert!(ask(metrics, "POST /v3/kv/range").await.contains("serves only /metrics"));
    server.shutdown().await;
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
    // Metrics belong to the process, and a node that stops withdraws the gauges of its id. No other test uses this one.
    let dir = tempfile::tempdir().unwrap();
    let node = d_engine::Node::builder(d_engine::NodeConfig::new(41, dir.path())).start().await.unwrap();
    node.wait_ready(PATIENCE).await.unwrap();
    let server = d_engine_etcd::serve(&node, "127.0.0.1:0").await.unwrap();
    let ask = async |line, body| exchange(TcpStream::connect(server.address()).await.unwrap(), line, "", body).await;
    assert!(ask("POST /v3/kv/put", r#"{"key": "YQ=="}"#).await.contains(r#""revision":"2""#));
    assert_eq!(ask("GET /version", "").await, r#"{"etcdserver":"3.5.30","etcdcluster":"3.5.0"}"#);
    assert_eq!(ask("GET /health", "").await, r#"{"health":"true","reason":""}"#);
    let metrics = ask("GET /metrics", "").await;
    for line in [
        "\netcd_server_has_leader ",
        "\netcd_server_quota_backend_bytes ",
        r#"grpc_server_handling_seconds_bucket{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary",le="+Inf"} 1"#,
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

    // An import sees that the keys are protected, although it has not logged in.
    let mut source = d_engine_etcd::import::Source::new([format!("https://localhost:{}", server.address().port())]);
    source.ca = settings.trusted_ca_file;
    source.certificate = file("root", certificate("root").pem()).zip(settings.key_file);
    assert!(d_engine_etcd::import::download(&source, "".into(), |_, _| ()).await.unwrap().is_protected());
}
