//! `/metrics` under etcd's names, for existing dashboards and alerts. Metrics without an equivalent are omitted.

use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine::ReadMode;
use d_engine_net::port::{CODES, PortTraffic};
use tokio::time::Instant;
use tonic::Code;

use super::gateway::descriptor;
use super::methods::METHODS;
use crate::backend::convert::etcd_revision;
use crate::backend::{Backend, Result, VERSION, errors};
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
    ("storage_sync_duration_seconds", "etcd_disk_wal_fsync_duration_seconds"),
    ("kv_apply_duration_seconds", "etcd_disk_backend_commit_duration_seconds"),
    ("kv_keys", "etcd_debugging_mvcc_keys_total"),
    ("kv_watchers", "etcd_debugging_mvcc_watcher_total"),
    ("net_peer_round_trip_seconds", "etcd_network_peer_round_trip_time_seconds"),
    ("net_peer_sent_bytes_total", "etcd_network_peer_sent_bytes_total"),
    ("net_peer_send_failures_total", "etcd_network_peer_sent_failures_total"),
    ("net_peer_received_bytes_total", "etcd_network_peer_received_bytes_total"),
    ("process_", "process_"),
];

/// The upper bounds of the buckets of `grpc_server_handling_seconds`, as in etcd.
const BUCKETS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// What the etcd port has served. Clones share the counts.
#[derive(Clone)]
pub(super) struct Counts {
    /// In the order of [`METHODS`].
    calls: Arc<[Arc<Calls>]>,
    pub(super) traffic: PortTraffic,
}

impl Counts {
    pub(super) fn new() -> Self {
        Self { calls: METHODS.iter().map(|_| Arc::default()).collect(), traffic: PortTraffic::default() }
    }

    /// Counts a call of the method at this position in [`METHODS`].
    pub(super) fn start(&self, method: usize, timeout: Option<Duration>) -> Counted {
        let calls = Arc::clone(&self.calls[method]);
        calls.started.fetch_add(1, Ordering::Relaxed);
        Counted { calls, since: Instant::now(), timeout, code: None }
    }
}

/// The calls of one method.
#[derive(Default)]
struct Calls {
    started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    /// Not cumulative. The last bucket has no upper bound.
    buckets: [AtomicU64; BUCKETS_MS.len() + 1],
    micros: AtomicU64,
}

/// A call in flight. If it is dropped without a status, it has timed out or was cancelled.
pub(super) struct Counted {
    calls: Arc<Calls>,
    since: Instant,
    timeout: Option<Duration>,
    code: Option<Code>,
}

impl Counted {
    pub(super) fn ends_with(&mut self, code: Code) {
        self.code = Some(code);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let elapsed = self.since.elapsed();
        let is_late = self.timeout.is_some_and(|timeout| elapsed >= timeout);
        let code = self.code.unwrap_or(if is_late { Code::DeadlineExceeded } else { Code::Cancelled });
        let micros = elapsed.as_micros() as u64;
        let bucket = BUCKETS_MS.iter().take_while(|bound| micros > **bound * 1_000).count();
        self.calls.handled[code as usize].fetch_add(1, Ordering::Relaxed);
        self.calls.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.calls.micros.fetch_add(micros, Ordering::Relaxed);
    }
}

/// Returns the page in Prometheus's format.
pub(super) async fn text(backend: &Backend, counts: &Counts) -> Result<String> {
    let (space, status, (received, sent)) =
        (maintenance::space(backend).await?, backend.node.status(), counts.traffic.bytes());
    let is_learner = status.members.iter().any(|member| member.node == status.node && cluster::is_learner(member));
    let mut text = renamed(&backend.node.metrics_text().unwrap_or_default(), status.node);
    let mut add = |name: &str, kind: &str, labels: &str, value: i64| {
        text += &format!("# TYPE {name} {kind}\n{name}{labels} {value}\n")
    };
    add("etcd_server_version", "gauge", &format!("{{server_version=\"{VERSION}\"}}"), 1);
    add("etcd_server_id", "gauge", &format!("{{server_id=\"{:x}\"}}", status.node), 1);
    add("etcd_server_is_learner", "gauge", "", is_learner.into());
    add("etcd_mvcc_db_total_size_in_bytes", "gauge", "", space.used);
    add("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", "", space.used);
    add("etcd_server_quota_backend_bytes", "gauge", "", space.quota);
    add("etcd_network_client_grpc_received_bytes_total", "counter", "", received.cast_signed());
    add("etcd_network_client_grpc_sent_bytes_total", "counter", "", sent.cast_signed());
    // A node that has failed still has its other metrics.
    if let Ok(revisions) = backend.revisions(ReadMode::Local).await {
        add("etcd_debugging_mvcc_current_revision", "gauge", "", etcd_revision(revisions.current));
    }
    write_calls(&mut text, &counts.calls).map_err(|error| errors::own(Code::Internal, error))?;
    Ok(text)
}

fn write_calls(text: &mut String, calls: &[Arc<Calls>]) -> fmt::Result {
    let mut handled = String::from("# TYPE grpc_server_handled_total counter\n");
    let mut durations = String::from("# TYPE grpc_server_handling_seconds histogram\n");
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
        if calls.started.load(Ordering::Relaxed) > 0 {
            write_durations(&mut durations, &labels, calls)?;
        }
    }
    write!(text, "{handled}{durations}")
}

fn write_durations(text: &mut String, labels: &str, calls: &Calls) -> fmt::Result {
    let bounds = BUCKETS_MS.iter().map(|ms| (*ms as f64 / 1e3).to_string()).chain(["+Inf".to_owned()]);
    let mut count = 0;
    for (bound, bucket) in bounds.zip(&calls.buckets) {
        count += bucket.load(Ordering::Relaxed);
        writeln!(text, "grpc_server_handling_seconds_bucket{{{labels},le=\"{bound}\"}} {count}")?;
    }
    let seconds = calls.micros.load(Ordering::Relaxed) as f64 / 1e6;
    writeln!(text, "grpc_server_handling_seconds_sum{{{labels}}} {seconds}")?;
    writeln!(text, "grpc_server_handling_seconds_count{{{labels}}} {count}")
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
