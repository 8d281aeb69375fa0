//! `status`: shows the leader, each node's lag and the fault tolerance. It fails if the cluster cannot accept writes, or if a member
//! has failed or cannot return without an operator.

use std::time::{Duration, Instant};

use d_engine::cluster::{FailureKind, NoteLevel};
use d_engine_net::{ClientError, ClusterObserver, ClusterView, NodeView};

use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, after_wrong_directory, awaits_repair};
use crate::common::output::{Format, print, print_error, print_table};
use crate::common::text::{readable, shortened};

/// How long to wait for an election to finish, or for an automatic repair to begin.
const ELECTION: Duration = Duration::from_secs(2);
/// How often a cluster is asked that cannot be written to.
const POLL: Duration = Duration::from_millis(200);

pub(crate) async fn status(client: ClientArguments) -> Result<(), Failure> {
    let mut observer = observe(&client).await?;
    let patient_until = Instant::now() + ELECTION;
    let view = loop {
        let view = observer.look(client.timeout()).await;
        let is_healthy = view.summary().is_ok() && lasting_problem(&view).is_none();
        if is_healthy || disagreement(&view).is_some() || Instant::now() >= patient_until {
            break view;
        }
        tokio::time::sleep(POLL).await;
    };
    print_view(&view, client.output);
    let summary = view.summary();
    for report in view.nodes.iter().filter_map(|node| node.report.as_ref().ok()) {
        if let Some((next, why)) = after_wrong_directory(report).zip(report.status.failure.as_ref()) {
            return Err(Failure::new(format!("node {} has stopped: {why}", report.status.node)).next(next));
        }
    }
    if let Some((why, address)) = disagreement(&view) {
        if client.output == Format::Table {
            print_error(summary.unwrap_or_else(|why| why));
        }
        return Err(Failure::new(why).next(format!("d-engine status --endpoints {address}")));
    }
    match summary {
        Ok(summary) if client.output == Format::Table => print_error(summary),
        Ok(_) => {}
        Err(why) if view.nodes.iter().flat_map(|node| &node.report).any(awaits_repair) => {
            return Err(Failure::new(why).next("d-engine doctor"));
        }
        Err(why) if view.lost_majority().is_some() => return Err(Failure::new(why).next("d-engine recover --help")),
        Err(why) if view.is_blocked_by_leader() || view.nodes.iter().all(|node| node.report.is_ok()) => {
            return Err(Failure::new(why).next("d-engine doctor"));
        }
        Err(why) => return Err(Failure::new(why).next("d-engine serve …, for each member that is down")),
    }
    lasting_problem(&view).map_or(Ok(()), |why| Err(Failure::new(readable(why.as_bytes())).next("d-engine doctor")))
}

/// Returns a member's failure, or a problem with its data or identity. A member that is down may just be restarting.
pub(super) fn lasting_problem(view: &ClusterView) -> Option<String> {
    // A node that cannot read its stores may not know which member it is.
    let may_be_member = |node: &&NodeView| {
        node.kind.is_some() || node.report.as_ref().is_ok_and(|it| awaits_repair(it) || it.awaits_storage())
    };
    let mut members = view.nodes.iter().filter(may_be_member).flat_map(|node| &node.report);
    let stopped = members.find_map(|report| {
        let (status, kind) = (&report.status, report.failure_kind?);
        let is_lasting = match kind {
            _ if status.has_failed() || report.awaits_storage() => true,
            FailureKind::Damaged | FailureKind::Diverged | FailureKind::NotAdmitted => true,
            // It has started on an empty directory. A node that is still starting has no incarnation.
            FailureKind::Other => status.cluster == 0 && status.incarnation != 0,
            _ => false,
        };
        Some(format!("node {}: {}", status.node, status.failure.as_ref().filter(|_| is_lasting)?))
    });
    let mut notes = view.notes().into_iter().filter(|note| note.level == NoteLevel::Problem);
    notes.find(|note| ["identity", "consistency", "scrub"].contains(&note.topic)).map(|note| note.text).or(stopped)
}

/// What looks at the cluster, once one of the endpoints has answered.
pub(crate) async fn observe(client: &ClientArguments) -> Result<ClusterObserver, Failure> {
    let connection = client.connect()?;
    match connection.status().await {
        Ok(_) => Ok(connection.observe()),
        Err(error @ ClientError::Rejected { .. }) => Err(Failure::of_request(&error, "d-engine status")),
        Err(error) => {
            let endpoints = client.endpoints.join(", ");
            if let Some(failure) = Failure::of_tls(&error) {
                let why = format!("cannot get the status from {endpoints}: {}", failure.why);
                return Err(Failure { why, ..failure });
            }
            if let Some(address) = first_listening(&client.endpoints).await {
                // A node is running there, and its health check says what it waits for.
                let why = format!("cannot get the status from {endpoints}: {error}");
                return Err(Failure::new(why).next(format!("d-engine health {address}")));
            }
            let next = "d-engine serve --data DIR --id N --listen IP:PORT";
            Err(Failure::new(format!("no response from {endpoints}: {error}")).next(next))
        }
    }
}

async fn first_listening(endpoints: &[String]) -> Option<&str> {
    for address in endpoints.iter().filter_map(|endpoint| endpoint.trim_end_matches('/').rsplit('/').next()) {
        if matches!(tokio::time::timeout(POLL, tokio::net::TcpStream::connect(address)).await, Ok(Ok(_))) {
            return Some(address);
        }
    }
    None
}

/// Why the answers cannot all be meant, and an address to look at.
fn disagreement(view: &ClusterView) -> Option<(String, &str)> {
    let foreign: Vec<_> = view.foreign().collect();
    let (node, _) = foreign.first()?;
    let named = foreign.iter().map(|(node, status)| {
        format!("node {} at {} belongs to cluster {:032x}", status.node, node.address, status.cluster)
    });
    let why = format!(
        "the nodes belong to different clusters: {}, while the other nodes belong to cluster {:032x}",
        named.collect::<Vec<_>>().join(", "),
        view.cluster
    );
    Some((why, &node.address))
}

/// Prints the nodes in a table or line by line, or everything as JSON.
pub(super) fn print_view(view: &ClusterView, format: Format) {
    if format == Format::Json {
        return print(view.to_json());
    }
    let mut rows: Vec<Vec<String>> = view.nodes.iter().map(cells).collect();
    if format == Format::Plain {
        rows.iter().for_each(|row| print(row.join("\t")));
        return;
    }
    // A long note would break the lines of the table: it stands below in full.
    let mut notes = Vec::new();
    for row in &mut rows {
        if let [node, address, .., note] = &mut row[..]
            && shortened(note) != *note
        {
            notes.push(format!("node {node} at {address}: {note}"));
            *note = shortened(note);
        }
    }
    print_table(&["NODE", "ADDRESS", "ROLE", "TERM", "COMMIT", "APPLIED", "BEHIND", "FSYNC p50/p99", "NOTE"], &rows);
    notes.iter().for_each(print_error);
    for note in view.notes() {
        print_error(format_args!("{}: {}", note.topic, readable(note.text.as_bytes())));
    }
}

fn cells(node: &NodeView) -> Vec<String> {
    let number = node.node.map_or_else(|| "?".to_owned(), |node| node.to_string());
    let Some(status) = node.status() else {
        let dashes = ["unreachable", "-", "-", "-", "-", "-"].map(str::to_owned);
        return [number, node.address.clone()].into_iter().chain(dashes).chain([node.remarks()]).collect();
    };
    let sync = match (status.sync_micros_p50, status.sync_micros_p99) {
        (Some(p50), Some(p99)) => format!("{p50}/{p99} µs"),
        _ => "-".to_owned(),
    };
    vec![
        number,
        node.address.clone(),
        status.role.to_string(),
        status.term.to_string(),
        status.commit.to_string(),
        status.applied.to_string(),
        node.behind.map_or_else(|| "-".to_owned(), |behind| behind.to_string()),
        sync,
        node.remarks(),
    ]
}

#[cfg(test)]
mod tests {
    use d_engine_net::{MemberStatus, NodeAnswer, NodeReport, NodeStatus};

    use super::*;

    #[test]
    fn nodes_of_different_clusters_are_a_failure_that_names_them() {
        let answer = |node, cluster| {
            let members =
                (1..=3).map(|node| MemberStatus { node, address: format!("h{node}:1"), ..Default::default() });
            let status = NodeStatus { node, cluster, members: members.collect(), ..Default::default() };
            NodeAnswer::new(format!("h{node}:1"), Ok(NodeReport::new(status)))
        };
        let view = ClusterView::of(&[answer(1, 7), answer(3, 7), answer(2, 8)]);
        let (why, address) = disagreement(&view).unwrap();
        assert!(why.contains("node 2 at h2:1 belongs to cluster 00000000000000000000000000000008"), "{why}");
        assert_eq!(address, "h2:1");
        assert!(disagreement(&ClusterView::of(&[answer(1, 7)])).is_none());
    }

    #[test]
    fn a_member_that_has_failed_or_cannot_open_its_store_is_a_problem_whatever_the_cause() {
        let problem = |role: &str, incarnation, kind| {
            let members = vec![MemberStatus { node: 1, ..Default::default() }];
            let failure = Some("why".to_owned());
            let mut report = NodeReport::new(NodeStatus {
                node: 1,
                cluster: 7,
                incarnation,
                role: role.into(),
                members,
                failure,
                ..Default::default()
            });
            report.failure_kind = Some(kind);
            lasting_problem(&ClusterView::of(&[NodeAnswer::new("h1:1", Ok(report))]))
        };
        for kind in [FailureKind::Other, FailureKind::Backend, FailureKind::ReadOnly, FailureKind::DiskFull] {
            assert_eq!(problem("failed", 1, kind).as_deref(), Some("node 1: why"));
            assert_eq!(problem("unformed", 0, kind).is_some(), kind != FailureKind::Other);
            assert_eq!(problem("follower", 1, kind), None);
        }
    }

    #[test]
    fn a_node_that_cannot_read_its_stores_is_a_problem_even_if_it_matches_no_member() {
        let problem = |kind| {
            let members = vec![MemberStatus { node: 1, address: "h1:1".into(), ..Default::default() }];
            let member = NodeReport::new(NodeStatus { node: 1, cluster: 7, members, ..Default::default() });
            let mut other = NodeReport::new(NodeStatus { node: 9, failure: Some("why".into()), ..Default::default() });
            other.failure_kind = Some(kind);
            let answers = [NodeAnswer::new("h1:1", Ok(member)), NodeAnswer::new("h9:1", Ok(other))];
            lasting_problem(&ClusterView::of(&answers))
        };
        for kind in [FailureKind::Damaged, FailureKind::Backend, FailureKind::ReadOnly, FailureKind::DiskFull] {
            assert_eq!(problem(kind).as_deref(), Some("node 9: why"));
        }
        assert_eq!([FailureKind::NotAdmitted, FailureKind::Other].map(problem), [None, None]);
    }
}
