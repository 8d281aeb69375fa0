//! The targets of the comparison with other systems.

use serde_json::{Value, json};

use super::super::report::{Line, at_least, below, number, rate, thousands, time};

const IN_PROCESS: &str = "d-engine in process";
const BY_CLIENT: &str = "d-engine by its client";
const BY_UNARY_CALLS: &str = "d-engine by unary calls";
const CONSENSUS: &str = "d-engine consensus";
/// The upper bound of unary calls.
const UNARY_ALONE: &str = "unary gRPC alone";
const ETCD: &str = "etcd";
const OPENRAFT: &str = "openraft";
const PUBLISHED: &str = "published 0.2 in process";
const PUBLISHED_GRPC: &str = "published 0.2 over gRPC";

#[derive(Clone, Copy)]
enum Target {
    /// Calls per second relative to another system, at least.
    Times(&'static str, f64),
    /// Median latency relative to another system, at most.
    OfMedian(&'static str, f64),
    /// Calls per second, at least.
    Rate(f64),
    /// Median latency in seconds, at most.
    Median(f64),
    /// 99th percentile of the latency in seconds, at most.
    P99(f64),
}

/// Subject, work, callers, target.
const TARGETS: &[(&str, &str, u64, Target)] = &[
    (IN_PROCESS, "put", 1, Target::Median(200e-6)),
    (IN_PROCESS, "put", 1, Target::Times(ETCD, 3.5)),
    (IN_PROCESS, "put", 100, Target::Times(PUBLISHED, 3.0)),
    (IN_PROCESS, "put", 1000, Target::Times(PUBLISHED, 3.0)),
    (IN_PROCESS, "put", 100, Target::Rate(200_000.0)),
    (IN_PROCESS, "put", 1000, Target::Rate(300_000.0)),
    (IN_PROCESS, "put", 100, Target::P99(5e-3)),
    (IN_PROCESS, "get", 100, Target::Rate(600_000.0)),
    (IN_PROCESS, "get-lease", 1, Target::Rate(3_000_000.0)),
    (BY_CLIENT, "put", 1, Target::OfMedian(ETCD, 0.6)),
    (BY_CLIENT, "put", 100, Target::Times(ETCD, 8.0)),
    (BY_CLIENT, "put", 100, Target::Times(PUBLISHED_GRPC, 5.0)),
    (BY_CLIENT, "put", 100, Target::Rate(85_000.0)),
    (BY_CLIENT, "put", 1000, Target::Rate(150_000.0)),
    (BY_CLIENT, "get", 100, Target::Times(ETCD, 10.0)),
    (BY_CLIENT, "get", 100, Target::Times(PUBLISHED_GRPC, 5.0)),
    (BY_CLIENT, "get", 100, Target::Rate(115_000.0)),
    (BY_UNARY_CALLS, "put", 100, Target::Times(ETCD, 3.0)),
    (BY_UNARY_CALLS, "put", 100, Target::Times(UNARY_ALONE, 0.7)),
    (BY_UNARY_CALLS, "get", 100, Target::Times(UNARY_ALONE, 0.7)),
    (CONSENSUS, "put", 64, Target::Times(OPENRAFT, 1.0)),
    (CONSENSUS, "put", 1024, Target::Times(OPENRAFT, 1.3)),
];

/// Compares all targets with figures and ratios.
pub(super) fn judge_all(measured: &[Value], ratios: &[Value]) -> Vec<Line> {
    let judge = |(subject, work, clients, target): &(&str, &str, u64, Target)| {
        let same = |one: &&Value| one["work"] == *work && one["clients"] == *clients;
        let figures = measured.iter().find(|one| same(one) && one["api"] == *subject);
        let ratio = |against: &str| {
            ratios.iter().find(|one| same(one) && one["subject"] == *subject && one["against"] == against)
        };
        let latency = |name: &str, most: f64| {
            let seconds = figures.map(|one| number(&one["latency_ns"][name]) / 1e9);
            let (target, met) = below(seconds, most, time);
            (format!("{name} {target}"), seconds.map(time), met)
        };
        let (target, found, met) = match *target {
            Target::Times(against, least) => {
                let found = ratio(against);
                let (target, met) = at_least(found.and_then(|one| one["ratio"].as_f64()), least, |least| {
                    format!("{least} × {against}")
                });
                let with_spread = |one: &Value| match spread(one) {
                    spread if spread.is_empty() => times(one, "ratio"),
                    spread => format!("{} ({spread})", times(one, "ratio")),
                };
                (target, found.map(with_spread), met)
            }
            Target::OfMedian(against, most) => {
                let found = ratio(against);
                let (target, met) =
                    below(found.and_then(|one| one["p50_ratio"].as_f64()), most, |most| format!("{most} × {against}"));
                (format!("p50 {target}"), found.map(|one| times(one, "p50_ratio")), met)
            }
            Target::Rate(least) => {
                let found = |name: &str| figures.map(|one| number(&one["per_second"][name]));
                let (target, met) = at_least(found("median"), least, rate);
                let bounds = found("min").zip(found("max"));
                let with_spread =
                    |(median, (min, max))| format!("{} ({}–{})", rate(median), thousands(min), thousands(max));
                (target, found("median").zip(bounds).map(with_spread), met)
            }
            Target::Median(most) => latency("p50", most),
            Target::P99(most) => latency("p99", most),
        };
        let what = format!("{subject}: {work}, {clients} clients");
        let found = found.unwrap_or_else(|| "not measured".to_owned());
        let json = json!({ "what": what, "target": target, "found": found, "met": met });
        (vec![what, target, found], json)
    };
    TARGETS.iter().map(judge).collect()
}

/// A ratio, or why there is none.
pub(super) fn times(ratio: &Value, name: &str) -> String {
    match (ratio[name].as_f64(), ratio["why"].as_str()) {
        (Some(ratio), _) => format!("{ratio:.2} ×"),
        (None, Some(why)) => why.to_owned(),
        (None, None) => "not measured".to_owned(),
    }
}

/// Lowest and highest ratio; empty without any.
pub(super) fn spread(ratio: &Value) -> String {
    match (ratio["lowest"].as_f64(), ratio["highest"].as_f64()) {
        (Some(lowest), Some(highest)) => format!("{lowest:.2}–{highest:.2}"),
        _ => String::new(),
    }
}
