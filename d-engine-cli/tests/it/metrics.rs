//! The metrics at `/metrics` match those in the documentation, the alert rules and the dashboard.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::common::{PATIENCE, Server, eventually, free_address, members, run};

const DOCUMENTATION: &str = include_str!("../../../docs/metrics.md");
const ALERTS: &str = include_str!("../../../deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../deploy/grafana/d-engine.json");

/// Labels that every metric of a node has, that buckets have, and that Prometheus adds.
const IMPLIED: [&str; 4] = ["node", "le", "job", "instance"];

/// Whether the nodes of this test export a metric. Some metrics depend on `/proc`, and one on a configured backup.
fn is_available(name: &str) -> bool {
    if name == "d_engine_backup_lag_seconds" {
        return false;
    }
    let from_proc = ["_process_start_time_seconds", "_process_resident_memory_bytes", "_process_open_fds"];
    let of_quota = ["_kv_data_bytes", "_kv_quota_bytes", "_kv_quota_exceeded"];
    cfg!(target_os = "linux") || !from_proc.iter().chain(&of_quota).any(|suffix| name.ends_with(suffix))
}

/// Type, meaning and labels of a metric.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Metric {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
}

type Metrics = BTreeMap<String, Metric>;

/// The answer to a request for `/metrics`.
fn scrape(address: &str) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(socket, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    answer
}

/// Adds the metrics in a text of Prometheus' format.
fn read(text: &str, metrics: &mut Metrics) {
    let mut name = "";
    for line in text.lines() {
        if let Some((found, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            metrics.entry(found.to_owned()).or_default().help = help.to_owned();
        } else if let Some((found, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            name = found;
            metrics.entry(found.to_owned()).or_default().kind = kind.to_owned();
        } else if line.starts_with("d_engine_") {
            assert!(line.starts_with(name), "{line} stands below {name}");
            let metric = metrics.get_mut(name).unwrap();
            metric.labels.extend(labels(line).map(str::to_owned).filter(|label| label != "node" && label != "le"));
        }
    }
}

/// The names of the labels in braces.
fn labels(selector: &str) -> impl Iterator<Item = &str> {
    let inside = selector.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map_or("", |(inside, _)| inside);
    // Every second part is a value, which may contain commas and equals signs.
    let names = inside.split('"').step_by(2).filter_map(|part| part.split_once('='));
    names.map(|(name, _)| name.trim_matches([',', ' ', '!']))
}

/// The tables of the page: name, type, labels, meaning.
fn documented() -> Metrics {
    let rows = DOCUMENTATION.lines().map(|line| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>());
    let rows = rows.filter_map(|cells| match cells[..] {
        [name, kind, labels, help] if name.starts_with("`d_engine_") => {
            let labels = labels.split(", ").map(|label| label.trim_matches('`').to_owned());
            let labels = labels.filter(|label| !label.is_empty()).collect();
            Some((name.trim_matches('`').to_owned(), Metric { kind: kind.into(), help: help.into(), labels }))
        }
        _ => None,
    });
    rows.collect()
}

/// The metrics that a text with queries names, with the labels that it selects by.
fn used(text: &str) -> BTreeMap<String, BTreeSet<&str>> {
    let mut found: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (at, _) in text.match_indices("d_engine_") {
        let rest = &text[at..];
        let end = rest.find(|char: char| !char.is_ascii_alphanumeric() && char != '_').unwrap_or(rest.len());
        let suffix = ["_bucket", "_sum", "_count"].into_iter().find_map(|suffix| rest[..end].strip_suffix(suffix));
        let selectors = if rest[end..].starts_with('{') { labels(rest).collect() } else { BTreeSet::new() };
        found.entry(suffix.unwrap_or(&rest[..end]).to_owned()).or_default().extend(selectors);
    }
    found
}

#[test]
fn the_page_the_alerts_and_the_dashboard_name_what_nodes_export() {
    let directory = tempfile::tempdir().unwrap();
    let set = directory.path().join("certificates");
    run(&["certs", "dev", set.to_str().unwrap()]).ok();
    let file = |name: &str| set.join(name).display().to_string();
    let (cert, key, ca) = (file("localhost.pem"), file("localhost.key"), file("nodes-ca.pem"));
    let tls = ["--tls-mode", "optional", "--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca];
    let addresses: Vec<String> = std::iter::repeat_with(free_address).take(3).collect();
    let peers = members(&addresses);
    let node = |(id, address): (u64, &String)| {
        let data = directory.path().join(format!("n{id}"));
        Server::start(&data, id, address, &[&["--peers", &peers], &tls[..]].concat())
    };
    let nodes: Vec<Server> = (1..).zip(&addresses).map(node).collect();
    nodes.iter().for_each(|node| drop(node.wait_for_line("leads")));
    nodes[0].run(&["put", "k", "v"]).ok();
    let mut exported = Metrics::new();
    let mut documented = documented();
    documented.retain(|name, _| is_available(name));
    // Some are measured a little after the start.
    eventually("every documented metric is exported", || {
        addresses.iter().for_each(|address| read(&scrape(address), &mut exported));
        documented.keys().all(|name| exported.get(name).is_some_and(|metric| !metric.kind.is_empty()))
    });
    exported.retain(|name, _| name.starts_with("d_engine_"));
    for (name, metric) in &exported {
        assert_eq!(
            documented.get(name),
            Some(metric),
            "docs/metrics.md (left) about {name}, which is exported as on the right"
        );
    }
    assert_eq!(documented.len(), exported.len());
    for (file, text) in [("alerts.yml", ALERTS), ("d-engine.json", DASHBOARD)] {
        let used = used(text);
        assert!(used.len() > 10, "{file} names {} metrics", used.len());
        for (name, labels) in used.into_iter().filter(|(name, _)| is_available(name)) {
            let metric = exported.get(&name).unwrap_or_else(|| panic!("{file} names {name}, which no node exports"));
            let unknown = labels.iter().find(|label| !IMPLIED.contains(label) && !metric.labels.contains(**label));
            assert_eq!(unknown, None, "{file} selects {name} by a label that it does not have");
        }
    }
}
