//! Prints the contents of a log directory.

use d_engine::file::{SegmentPart, SegmentView};
use d_engine::storage::LogSummary;
use d_engine::{Error, HardState, LogId};
use serde_json::{Value, json};

use super::view::View;
use crate::common::output::{Format, json_members, print, print_table};
use crate::common::text::thousands;

/// Runs of terms shown in a cell.
const RUNS_SHOWN: usize = 4;

/// Prints everything.
pub(super) fn view(view: &View, format: Format) {
    if format == Format::Json {
        return print(as_json(view));
    }
    let damage: Vec<String> = view.damage.iter().map(ToString::to_string).collect();
    if format == Format::Plain {
        plain_facts(view).iter().for_each(|(name, fact)| print(format!("{name}\t{fact}")));
        view.segments.iter().for_each(|segment| print(format!("segment\t{}", row(segment, format).join("\t"))));
        damage.iter().for_each(|place| print(format!("damage\t{place}")));
        return;
    }
    let facts: Vec<Vec<String>> =
        table_facts(view).into_iter().map(|(name, fact)| vec![name.to_owned(), fact]).collect();
    print_table(&[&view.engine.to_uppercase(), &view.dir.display().to_string()], &facts);
    let segments: Vec<Vec<String>> = view.segments.iter().map(|segment| row(segment, format)).collect();
    if !segments.is_empty() {
        print("");
        print_table(&["SEGMENT", "STATE", "BYTES", "BASE", "ENTRIES", "END", "SYNCED", "TERMS"], &segments);
    }
    if !damage.is_empty() {
        print("");
        print("CORRUPTION");
        damage.iter().for_each(print);
    }
}

/// Prints what was verified.
pub(super) fn check(view: &View, format: Format) {
    match format {
        Format::Json => print(json!({
            "directory": view.dir.display().to_string(),
            "engine": view.engine,
            "sound": view.damage.is_empty(),
            "entries": view.log.as_ref().map(range),
            "damage": view.damage.iter().map(damage).collect::<Vec<_>>(),
        })),
        Format::Plain => {
            let word = if view.damage.is_empty() { "sound" } else { "damaged" };
            print(format!("{word}\t{}", view.log.as_ref().map(range).unwrap_or_default()));
            view.damage.iter().for_each(|place| print(format!("damage\t{place}")));
        }
        Format::Table => {
            if let (true, Some(log)) = (view.damage.is_empty(), &view.log) {
                print(format!("no corruption found; {}", extent(log)));
            } else if view.damage.is_empty() {
                print("the log has not been initialized");
            }
            view.damage.iter().for_each(print);
        }
    }
}

/// The rows of the table format.
fn table_facts(view: &View) -> Vec<(&'static str, String)> {
    let state = view.hard_state.as_ref().map(|state| match state.voted_for {
        Some(_) => hard_state(state),
        None => format!("term {}, no vote cast", state.term),
    });
    let mut facts = vec![("hard state", state.unwrap_or_else(|| "none".to_owned()))];
    if let Some(identity) = view.hard_state.and_then(|state| state.identity) {
        let formed = if identity.formed { "bootstrapped" } else { "not bootstrapped yet" };
        facts.push(("node", format!("{} in cluster {:032x} ({formed})", identity.node, identity.cluster)));
        facts.push(("incarnation", format!("{:032x}", identity.incarnation)));
    }
    match &view.log {
        None => facts.push(("log", "missing or unreadable".to_owned())),
        Some(log) => {
            facts.push(("log", extent(log)));
            facts.push(("purge boundary", format!("index {}, term {}", log.purged.index, log.purged.term)));
            facts.push(("terms", runs(&log.runs, Format::Table)));
            for (index, membership) in &log.memberships {
                let members: Vec<String> = membership
                    .members
                    .iter()
                    .map(|member| format!("{}={} ({})", member.node, member.address, member.kind))
                    .collect();
                facts.push(("membership", format!("at index {index}: {}", members.join(", "))));
            }
        }
    }
    if let Some(state) = &view.state {
        facts.push(("log UUID", format!("{:032x}", state.uuid)));
        facts.push(("first segment", state.first_segment.to_string()));
        facts.push(("synced up to", format!("segment {}, offset {}", state.synced.0, state.synced.1)));
    }
    facts
}

/// The rows of the plain format. Scripts may match these labels and values, so they must not change.
fn plain_facts(view: &View) -> Vec<(&'static str, String)> {
    let mut facts = vec![("hard state", view.hard_state.as_ref().map_or("none".to_owned(), hard_state))];
    if let Some(identity) = view.hard_state.and_then(|state| state.identity) {
        let formed = if identity.formed { "formed" } else { "not formed yet" };
        facts.push(("node", format!("{} of cluster {:032x}, {formed}", identity.node, identity.cluster)));
        facts.push(("incarnation", format!("{:032x}", identity.incarnation)));
    }
    match &view.log {
        None => facts.push(("log", "none that could be opened".to_owned())),
        Some(log) => {
            facts.push(("log", plain_extent(log)));
            facts.push(("purged", log.purged.to_string()));
            facts.push(("terms", runs(&log.runs, Format::Plain)));
            for (index, membership) in &log.memberships {
                let members: Vec<String> = membership
                    .members
                    .iter()
                    .map(|member| {
                        let mut kind = member.kind.to_string();
                        kind[..1].make_ascii_uppercase();
                        format!("{}={} {kind}", member.node, member.address)
                    })
                    .collect();
                facts.push(("membership", format!("at {index}: {}", members.join(", "))));
            }
        }
    }
    if let Some(state) = &view.state {
        facts.push(("log uuid", format!("{:032x}", state.uuid)));
        facts.push(("first segment", state.first_segment.to_string()));
        facts.push(("synced", format!("segment {} offset {}", state.synced.0, state.synced.1)));
    }
    facts
}

fn hard_state(state: &HardState) -> String {
    let vote = state.voted_for.map_or("nobody".to_owned(), |node| format!("node {node}"));
    format!("term {}, voted for {vote}", state.term)
}

fn range(log: &LogSummary) -> String {
    if log.last == log.purged { String::new() } else { format!("{}..={}", log.purged.index + 1, log.last.index) }
}

fn extent(log: &LogSummary) -> String {
    let LogId { term, index: last } = log.last;
    match last - log.purged.index {
        0 if last == 0 => "no entries".to_owned(),
        0 => format!("no entries after index {last}"),
        1 => format!("1 entry at index {last}, in term {term}"),
        count => format!(
            "{} entries from index {} to index {last}, ending in term {term}",
            thousands(count),
            log.purged.index + 1
        ),
    }
}

fn plain_extent(log: &LogSummary) -> String {
    if log.last == log.purged {
        return format!("no entries behind {}", log.purged);
    }
    let count = thousands(log.last.index - log.purged.index);
    format!("{count} entries, {}, the last {}", range(log), log.last)
}

fn runs(runs: &[LogId], format: Format) -> String {
    let (from, noun) = if format == Format::Plain { ("from", "runs") } else { ("from index", "terms in total") };
    let mut shown: Vec<String> =
        runs.iter().take(RUNS_SHOWN).map(|run| format!("{} {from} {}", run.term, run.index)).collect();
    if runs.len() > RUNS_SHOWN {
        shown.push(format!("… {} {noun}", runs.len()));
    }
    if shown.is_empty() { "-".to_owned() } else { shown.join(", ") }
}

fn part(segment: &SegmentView) -> &'static str {
    match segment.part {
        SegmentPart::Purged => "purged",
        SegmentPart::Sealed => "sealed",
        SegmentPart::Active if segment.has_damaged_tail => "active, damaged",
        SegmentPart::Active if segment.torn => "active, torn",
        SegmentPart::Active => "active",
        _ => "unknown",
    }
}

fn row(segment: &SegmentView, format: Format) -> Vec<String> {
    let number = |number: Option<u64>| number.map_or("?".to_owned(), |number| number.to_string());
    let entries = segment.entries.as_ref().map_or("-".to_owned(), |all| format!("{}..={}", all.start(), all.end()));
    vec![
        segment.sequence.to_string(),
        part(segment).to_owned(),
        segment.bytes.to_string(),
        number(segment.base),
        entries,
        number(segment.end),
        number(segment.synced),
        runs(&segment.runs, format),
    ]
}

fn as_json(view: &View) -> Value {
    let id = |id: &LogId| json!({ "term": id.term, "index": id.index });
    let runs = |runs: &[LogId]| runs.iter().map(id).collect::<Vec<_>>();
    json!({
        "directory": view.dir.display().to_string(),
        "engine": view.engine,
        "hard_state": view.hard_state.map(|state| json!({
            "term": state.term,
            "voted_for": state.voted_for,
            "identity": state.identity.map(|identity| json!({
                "cluster": format!("{:032x}", identity.cluster),
                "node": identity.node,
                "incarnation": format!("{:032x}", identity.incarnation),
                "formed": identity.formed,
            })),
        })),
        "log": view.log.as_ref().map(|log| json!({
            "purged": id(&log.purged),
            "last": id(&log.last),
            "runs": runs(&log.runs),
            "memberships": log.memberships.iter().map(|(index, membership)| json!({
                "index": index,
                "members": json_members(membership),
            })).collect::<Vec<_>>(),
        })),
        "state": view.state.map(|state| json!({
            "uuid": format!("{:032x}", state.uuid),
            "first_segment": state.first_segment,
            "purged": id(&state.purged),
            "synced": { "segment": state.synced.0, "offset": state.synced.1 },
        })),
        "segments": view.segments.iter().map(|segment| json!({
            "sequence": segment.sequence,
            "path": segment.path.display().to_string(),
            "part": part(segment),
            "bytes": segment.bytes,
            "base": segment.base,
            "first": segment.entries.as_ref().map(|entries| *entries.start()),
            "last": segment.entries.as_ref().map(|entries| *entries.end()),
            "runs": runs(&segment.runs),
            "end": segment.end,
            "synced": segment.synced,
        })).collect::<Vec<_>>(),
        "damage": view.damage.iter().map(damage).collect::<Vec<_>>(),
    })
}

fn damage(error: &Error) -> Value {
    match error {
        Error::Corrupt { place, indexes } => json!({
            "kind": "corrupt",
            "place": place,
            "first": indexes.as_ref().map(|indexes| *indexes.start()),
            "last": indexes.as_ref().map(|indexes| *indexes.end()),
        }),
        Error::Unsupported { what } => json!({ "kind": "unsupported", "place": what }),
        other => json!({ "kind": "unreadable", "place": other.to_string() }),
    }
}
