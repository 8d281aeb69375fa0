//! `/metrics` under etcd's names, for the dashboards and alerts that exist. A metric without an equal here is left out.

use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use d_engine::ReadMode;
use d_engine_net::port::CODES;
use tonic::Code;

use super::gateway::descriptor;
use super::methods::METHODS;
use crate::backend::convert::etcd_revision;
use crate::backend::{Call, Result, VERSION, errors};
use crate::services::{cluster, maintenance};

/// The node's metrics behind `d_engine_`, and etcd's names for them.
const RENAMED: &[(&str, &str)] = &[
    ("raft_has_leader", "etcd_server_has_leader"),
    ("raft_is_leader", "etcd_server_is_leader"),
    ("raft_leader_changes_total", "etcd_server_leader_changes_seen_total"),
    ("raft_commit_index", "etcd_server_proposals_committed_total"),
    ("raft_applied_index", "etcd_server_proposals_applied_total"),
    ("raft_proposals_pending", "etcd_server_proposals_pending"),
    ("raft_proposals_failed_total", "etcd_server_proposals_failed_total"),
    ("storage_capacity_bytes", "etcd_server_quota_backend_bytes"),
    ("storage_sync_duration_seconds", "etcd_disk_wal_fsync_duration_seconds"),
    ("kv_apply_duration_seconds", "etcd_disk_backend_commit_duration_seconds"),
    ("kv_keys", "etcd_debugging_mvcc_keys_total"),
    ("kv_watchers", "etcd_debugging_mvcc_watcher_total"),
    ("net_peer_round_trip_seconds", "etcd_network_peer_round_trip_time_seconds"),
    ("net_peer_sent_bytes_total", "etcd_network_peer_sent_bytes_total"),
    ("net_peer_received_bytes_total", "etcd_network_peer_received_bytes_total"),
    ("process_", "process_"),
];

/// The calls of one method.
#[derive(Default)]
pub(super) struct Calls {
    started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
}

/// A call until it ends. One that is dropped before was cancelled by its client.
pub(super) struct Counted {
    calls: Arc<Calls>,
    code: Code,
}

impl Counted {
    pub(super) fn new(calls: &Arc<Calls>) -> Self {
        calls.started.fetch_add(1, Ordering::Relaxed);
        Self { calls: Arc::clone(calls), code: Code::Cancelled }
    }

    pub(super) fn ends_with(&mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.calls.handled[self.code as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// `calls` are in the order of [`METHODS`].
pub(super) async fn text(call: &Call, calls: &[Arc<Calls>]) -> Result<String> {
    call.check_locally(&[]).await?;
    let (size, status, (received, sent)) =
        (maintenance::size(call).await?, call.node.status(), call.client.port_bytes());
    let is_learner = status.members.iter().any(|member| member.node == status.node && cluster::is_learner(member));
    let mut text = renamed(&call.node.metrics_text().unwrap_or_default(), status.node);
    let mut add = |name: &str, kind: &str, labels: &str, value: i64| {
        text += &format!("# TYPE {name} {kind}\n{name}{labels} {value}\n")
    };
    add("etcd_server_version", "gauge", &format!("{{server_version=\"{VERSION}\"}}"), 1);
    add("etcd_server_id", "gauge", &format!("{{server_id=\"{:x}\"}}", status.node), 1);
    add("etcd_server_is_learner", "gauge", "", is_learner.into());
    add("etcd_mvcc_db_total_size_in_bytes", "gauge", "", size);
    add("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", "", size);
    add("etcd_network_client_grpc_received_bytes_total", "counter", "", received.cast_signed());
    add("etcd_network_client_grpc_sent_bytes_total", "counter", "", sent.cast_signed());
    // A node that has failed still has its other metrics.
    if let Ok(revisions) = call.revisions(ReadMode::Local).await {
        add("etcd_debugging_mvcc_current_revision", "gauge", "", etcd_revision(revisions.current));
    }
    write_calls(&mut text, calls).map_err(|error| errors::own(Code::Internal, error))?;
    Ok(text)
}

fn write_calls(text: &mut String, calls: &[Arc<Calls>]) -> fmt::Result {
    let mut handled = String::from("# TYPE grpc_server_handled_total counter\n");
    text.push_str("# TYPE grpc_server_started_total counter\n");
    for (method, calls) in METHODS.iter().zip(calls) {
        let kind = match descriptor(method) {
            found if found.is_client_streaming() => "bidi_stream",
            found if found.is_server_streaming() => "server_stream",
            _ => "unary",
        };
        let labels = format!(r#"grpc_method="{}",grpc_service="{}",grpc_type="{kind}""#, method.name, method.service);
        writeln!(text, "grpc_server_started_total{{{labels}}} {}", calls.started.load(Ordering::Relaxed))?;
        let counts = CODES.iter().zip(calls.handled.iter().map(|count| count.load(Ordering::Relaxed)));
        for (code, count) in counts.filter(|(code, count)| *count > 0 || **code == "OK") {
            writeln!(handled, "grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}} {count}")?;
        }
    }
    text.write_str(&handled)
}

/// The lines of this node and of its process that etcd has too. The label `node` is dropped: alerts sum over members by `instance` alone.
fn renamed(ours: &str, node: u64) -> String {
    let own = format!("node=\"{node}\"");
    let rename = |line: &str| {
        let (comment, name) = line.split_once("d_engine_")?;
        let (rest, name) = RENAMED.iter().find_map(|(ours, etcds)| Some((name.strip_prefix(ours)?, etcds)))?;
        let peer = if name.contains("received") { "From=" } else { "To=" };
        let rest = rest
            .replace(&format!("{own},"), "")
            .replace(&format!(",{own}"), "")
            .replace(&format!("{{{own}}}"), "")
            .replace("peer=", peer);
        (!rest.contains("node=\"")).then(|| format!("{comment}{name}{rest}\n"))
    };
    ours.lines().filter_map(rename).collect()
}
