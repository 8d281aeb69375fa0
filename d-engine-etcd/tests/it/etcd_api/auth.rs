//! Tests of the Auth service, and of access control on the etcd port.

use d_engine::access::{AccessRights, AccessToken};
use serde_json::json;

use super::*;

/// The users root and app, whose passwords are `secret`; app may read and write the key `a`.
pub(super) async fn enable(etcd: &Etcd) {
    for (path, request, error) in [
        ("enable", json!({}), "root user does not exist"),
        ("authenticate", json!({"name": "root"}), "authentication is not enabled"),
        ("user/add", json!({"name": "root", "password": "secret"}), ""),
        ("user/add", json!({"name": "root"}), "user name already exists"),
        ("enable", json!({}), "root user does not have root role"),
        ("user/grant", json!({"user": "root", "role": "root"}), ""),
        ("user/add", json!({"name": "app", "password": "secret"}), ""),
        ("user/grant", json!({"user": "app", "role": "r"}), "role name not found"),
        ("role/add", json!({"name": "r"}), ""),
        ("role/add", json!({"name": "r"}), "role name already exists"),
        ("user/revoke", json!({"name": "app", "role": "r"}), "role is not granted to the user"),
        ("user/grant", json!({"user": "app", "role": "r"}), ""),
        ("role/revoke", json!({"role": "r", "key": "YQ=="}), "permission is not granted to the role"),
        ("role/grant", json!({"name": "r", "perm": {"permType": "READWRITE", "key": "YQ=="}}), ""),
        ("enable", json!({}), ""),
        (
            "authenticate",
            json!({"name": "app", "password": "wrong"}),
            "authentication failed, invalid user ID or password",
        ),
    ] {
        assert_eq!(error_of(etcd, "", &format!("auth/{path}"), request).await, error, "{path}");
    }
}

async fn error_of(etcd: &Etcd, token: &str, path: &str, request: serde_json::Value) -> String {
    let answer = etcd.post(token, path, &request.to_string()).await;
    answer["message"].as_str().or(answer["error"]["message"].as_str()).unwrap_or_default().replace("etcdserver: ", "")
}

async fn log_in(etcd: &Etcd, name: &str) -> String {
    let request = json!({"name": name, "password": "secret"}).to_string();
    etcd.post("", "auth/authenticate", &request).await["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_backup_user_with_any_name_logs_in_and_saves_keys_that_it_cannot_read() {
    let (etcd, name) = (Etcd::start(1).await, "system:nightly backup");
    etcd.post("", "lease/grant", r#"{"TTL": 600, "ID": 1}"#).await;
    etcd.kv().put(PutRequest { lease: 1, ..put("b", "") }).await.unwrap();
    assert_eq!(error_of(&etcd, "", "auth/user/add", json!({"name": name, "password": "secret"})).await, "");
    etcd.node.access_grant(name, AccessRights::none().backup()).await.unwrap();
    etcd.node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    let token = log_in(&etcd, name).await;
    assert!(etcd.http("POST /v3/maintenance/snapshot", &token, "{}").await.contains(r#""blob":"#));
    assert_eq!(error_of(&etcd, &token, "kv/range", json!({"key": "Yg=="})).await, "permission denied");
}

#[tokio::test]
async fn a_snapshot_records_whether_access_control_is_on() {
    let etcd = Etcd::start(1).await;
    let admin = AccessToken::generate("admin").unwrap();
    let mut client = maintenance_client::MaintenanceClient::new(etcd.channel.clone());
    let mut is_protected = async |request| {
        let mut parts = client.snapshot(request).await.unwrap().into_inner();
        let mut file = tempfile::tempfile().unwrap();
        while let Some(part) = parts.message().await.unwrap() {
            std::io::Write::write_all(&mut file, &part.blob).unwrap();
        }
        d_engine_etcd::snapshot_file::Reader::open(file).unwrap().is_protected()
    };
    assert!(!is_protected(tonic::Request::new(SnapshotRequest {})).await);
    etcd.node.access_on(&admin).await.unwrap();
    assert!(is_protected(with_token(admin.reveal(), SnapshotRequest {})).await);
}

#[tokio::test]
async fn a_snapshot_stream_fails_once_its_user_is_removed() {
    let etcd = Etcd::start(1).await;
    // More than flow control lets the server send ahead.
    for key in 0..24 {
        etcd.put(&key.to_string(), &"v".repeat(1 << 19)).await;
    }
    etcd.node.access_on(&AccessToken::generate("admin").unwrap()).await.unwrap();
    let token = etcd.node.access_grant("backup", AccessRights::none().backup()).await.unwrap().unwrap();
    let mut client = maintenance_client::MaintenanceClient::new(etcd.channel.clone());
    let mut parts = client.snapshot(with_token(token.reveal(), SnapshotRequest {})).await.unwrap().into_inner();
    parts.message().await.unwrap();
    etcd.node.access_remove("backup").await.unwrap();
    let ended = loop {
        match parts.message().await {
            Ok(Some(_)) => {}
            ended => break ended,
        }
    };
    assert_eq!(refusal(ended), "Unauthenticated etcdserver: invalid auth token");
}

#[tokio::test]
async fn a_user_does_only_what_its_roles_allow_also_after_a_restart() {
    let etcd = Etcd::start(1).await;
    let lease = etcd.post("", "lease/grant", r#"{"TTL": 600, "ID": 1}"#).await;
    assert_eq!(lease["ID"], "1");
    etcd.kv().put(PutRequest { lease: 1, ..put("b", "") }).await.unwrap();
    enable(&etcd).await;
    let app = log_in(&etcd, "app").await;
    let etcd = etcd.restart().await;
    etcd.kv().put(with_token(&app, put("a", ""))).await.unwrap();
    let foreign_lease = with_token(&app, PutRequest { lease: 1, ..put("a", "") });
    assert_eq!(refusal(etcd.kv().put(foreign_lease).await), "PermissionDenied etcdserver: permission denied");
    let paths = "kv/range kv/put kv/deleterange kv/txn kv/compaction lease/revoke lease/keepalive lease/timetolive lease/leases \
        cluster/member/add cluster/member/remove cluster/member/update cluster/member/promote maintenance/defragment \
        maintenance/hash maintenance/hashkv maintenance/snapshot maintenance/transfer-leadership auth/disable auth/user/add \
        auth/user/get auth/user/list auth/user/delete auth/user/changepw auth/user/grant auth/user/revoke auth/role/add \
        auth/role/get auth/role/list auth/role/delete auth/role/revoke lock/lock lock/unlock election/campaign election/leader \
        election/observe";
    // Each method ignores the fields of the others.
    let request = json!({
        "key": "Yg==", "compare": [{"key": "Yg=="}], "ID": 1, "keys": true, "name": "root", "user": "app", "role": "root",
        "peerURLs": [format!("http://{}", etcd.server.address())]
    });
    for path in paths.split(' ') {
        for (token, error) in [("", "user name is empty"), ("app.0", "invalid auth token"), (&app, "permission denied")]
        {
            assert_eq!(error_of(&etcd, token, path, request.clone()).await, error, "{path}");
        }
    }
    for path in ["cluster/member/list", "maintenance/status", "maintenance/alarm", "lease/grant"] {
        for (token, error) in [("", "user name is empty"), ("app.0", "invalid auth token"), (&app, "")] {
            assert_eq!(error_of(&etcd, token, path, json!({})).await, error, "{path}");
        }
    }
    assert_eq!(error_of(&etcd, &app, "maintenance/alarm", json!({"action": "DEACTIVATE"})).await, "permission denied");
    assert!(etcd.watches(&app).await.create(watch_all(0)).await.cancel_reason.ends_with("permission denied"));
}

#[tokio::test]
async fn rights_end_with_their_role_and_tokens_with_their_password() {
    let etcd = Etcd::start(3).await;
    enable(&etcd).await;
    let (root, app) = (log_in(&etcd, "root").await, log_in(&etcd, "app").await);
    let mut watches = etcd.watches(&app).await;
    assert!(!watches.create(WatchCreateRequest { key: bytes("a"), ..Default::default() }).await.canceled);
    assert_eq!(error_of(&etcd, &root, "auth/role/delete", json!({"role": "r"})).await, "");
    assert_eq!(
        watches.next().await.cancel_reason,
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    );
    assert_eq!(error_of(&etcd, &root, "auth/user/changepw", json!({"name": "app", "password": "new"})).await, "");
    assert_eq!(
        refusal(etcd.kv().put(with_token(&app, put("a", ""))).await),
        "Unauthenticated etcdserver: invalid auth token"
    );
    for path in ["auth/user/delete", "auth/user/revoke", "auth/role/delete"] {
        assert_eq!(
            error_of(&etcd, &root, path, json!({"name": "root", "role": "root"})).await,
            "invalid auth management"
        );
    }
    etcd.cluster.digests_agree().await.unwrap();
}

#[tokio::test]
async fn a_programs_authorizer_guards_the_etcd_port() {
    use d_engine::access::{AccessAction, AccessRequest, AccessVerdict};

    let decide = |request: &AccessRequest<'_>| match (request.token, request.action) {
        (None, _) => AccessVerdict::Unauthenticated,
        (Some(token), AccessAction::Command(_) | AccessAction::Query(_)) => {
            AccessVerdict::allow_if(token == "app", "user")
        }
        (Some(token), action) => AccessVerdict::allow_if(token == "admin" || action == AccessAction::Status, "user"),
    };
    let cluster = Cluster::builder(1).stores(move |node, _| Ok(node.authorize(decide))).start().await.unwrap();
    let etcd = Etcd::of(cluster).await;
    for (path, request, allowed) in [
        ("kv/put", json!({"key": "YQ==", "value": "Yg=="}), "app"),
        ("kv/range", json!({"key": "YQ=="}), "app"),
        ("kv/range", json!({"key": "AA==", "range_end": "AA=="}), "app"),
        ("kv/txn", json!({"success": [{"request_range": {"key": "YQ=="}}]}), "app"),
        ("lease/grant", json!({"TTL": 600}), "app"),
        ("lease/timetolive", json!({"ID": 1}), "app"),
        ("auth/user/add", json!({"name": "root", "options": {"no_password": true}}), "admin"),
        ("maintenance/defragment", json!({}), "admin"),
    ] {
        for token in ["", "guest", "app", "admin"] {
            let response = etcd.post(token, path, &request.to_string()).await;
            let expected = match token {
                "" => Some("etcdserver: user name is empty"),
                _ if token == allowed => None,
                _ => Some("etcdserver: permission denied"),
            };
            assert_eq!(response["message"].as_str(), expected, "{path} as {token}");
        }
    }
    assert!(etcd.watches("guest").await.create(watch_all(0)).await.canceled);
    assert!(!etcd.watches("app").await.create(watch_all(0)).await.canceled);
    assert!(!etcd.http("GET /metrics", "", "").await.contains("etcd_server_id"));
}
