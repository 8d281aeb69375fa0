//! A node's logging. Operator messages and the audit log are always written; other events must pass the filter.
//!
//! The operator's messages go to standard output, warnings and the rest to standard error, each line with its time; with
//! `--log-json` every line of both is a JSON object. A slow reader never delays the node.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::fmt::Display;
use std::io;

use d_engine::storage::foreign_text::{excerpt, hide_secrets};
use d_engine_net::admission::AUDIT;
use serde_json::{Value, json};
use tracing::{Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

use crate::common::failure::Failure;
use crate::common::streams::{self, Stream};
use crate::common::text::counted;

/// Target of messages for the operator. No module has this name.
const OPERATOR: &str = "d-engine";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The levels below warnings, also as numbers.
const QUIET: [&str; 4] = ["off", "error", "0", "1"];
/// Prefixes of the modules that log.
const PARTS: [&str; 7] = ["d_engine", "h2", "hyper", "mio", "tokio", "tonic", "tower"];

/// Logs an event for the operator.
pub(super) fn info(text: impl Display) {
    tracing::info!(target: OPERATOR, "{text}");
}

/// Logs a warning for the operator.
pub(super) fn warn(text: impl Display) {
    tracing::warn!(target: OPERATOR, "{text}");
}

/// Held while there is something to log or to export.
pub(super) struct Log {
    #[cfg(feature = "otel")]
    _export: Option<super::otel::Export>,
}

/// Sets up the log for the rest of the process.
pub(super) fn begin(filter: &str, is_json: bool) -> Result<Log, Failure> {
    let unknown = unknown_word(filter);
    // RUST_LOG may be meant for other programs: there an unknown word is no error.
    let from_environment = std::env::var("RUST_LOG").is_ok_and(|set| set == filter);
    if let (Some(why), false) = (&unknown, from_environment) {
        return Err(Failure::usage(format!("--log: {why}")).next("d-engine serve --log info"));
    }
    let filter = read_filter(filter)
        .map_err(|error| Failure::usage(format!("--log: {error}")).next("d-engine serve --log info"))?;
    streams::never_wait(if is_json { lost_as_json } else { lost });
    let to_error = || Line(Stream::Error);
    // With the hint, debug and trace events cost one comparison.
    let for_operator =
        filter_fn(|metadata| [OPERATOR, AUDIT].contains(&metadata.target())).with_max_level_hint(Level::INFO);
    let registry = tracing_subscriber::registry();
    #[cfg(feature = "otel")]
    let (exported, _export) = super::otel::begin()?.unzip();
    #[cfg(feature = "otel")]
    let registry = registry.with(exported);
    if is_json {
        let all = fmt::layer().json().with_writer(to_error).with_filter(filter);
        registry.with(all).with(fmt::layer().json().with_writer(ByLevel).with_filter(for_operator)).init();
    } else {
        let all = fmt::layer().with_ansi(false).with_writer(to_error).with_filter(filter);
        let plain = fmt::layer().with_ansi(false).with_target(false).with_level(false);
        registry.with(all).with(plain.with_writer(ByLevel).with_filter(for_operator)).init();
    }
    std::panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
        tracing::error!(target: OPERATOR, "a thread {}{trace}", excerpt(panic));
    }));
    if let Some(why) = unknown {
        warn(format_args!("note: RUST_LOG: {why}"));
    }
    Ok(Log {
        #[cfg(feature = "otel")]
        _export,
    })
}

/// The filter, on top of warnings from everywhere: naming one module silences no other.
fn read_filter(text: &str) -> Result<EnvFilter, tracing_subscriber::filter::ParseError> {
    // The HTTP/2 library warns of each client that cancels too many calls, so any client could fill the log.
    let resets = "h2::proto::streams::recv=error,";
    let takes_warnings = !text.split(',').any(|word| QUIET.iter().any(|level| level.eq_ignore_ascii_case(word.trim())));
    EnvFilter::try_new(format!("warn,{}{text},{OPERATOR}=off,{AUDIT}=off", if takes_warnings { resets } else { "" }))
}

/// A word that is neither a level nor a module of this program.
fn unknown_word(filter: &str) -> Option<String> {
    let is_unknown = |word: &&str| {
        let is_level = LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word)) || word.parse::<u8>().is_ok();
        let is_part = PARTS.iter().any(|part| word.starts_with(part));
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && !is_level && !is_part
    };
    let word = filter.split(',').map(str::trim).find(is_unknown)?;
    Some(format!(
        "{word:?} is neither a level ({}) nor a known log target; use a filter such as d_engine or d_engine_net=debug",
        LEVELS.join(", ")
    ))
}

/// Writes one whole line of the log.
struct Line(Stream);

impl io::Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A backend's libraries log here too.
        streams::write(self.0, hide_in_line(&String::from_utf8_lossy(bytes)).as_bytes());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Hides secrets in the text of an event. Its time and its JSON structure stay intact, even if a password occurs in them.
fn hide_in_line(line: &str) -> Cow<'_, str> {
    if hide_secrets(line) == line {
        return Cow::Borrowed(line);
    }
    if let Ok(Value::Object(mut event)) = serde_json::from_str::<Value>(line) {
        // The strings at the top are the time, the level and the target.
        event.values_mut().filter(|value| !value.is_string()).for_each(hide_in_strings);
        return Cow::Owned(format!("{}\n", Value::Object(event)));
    }
    let (time, text) = line.split_at(line.find(' ').unwrap_or(0));
    Cow::Owned(format!("{time}{}", hide_secrets(text)))
}

fn hide_in_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = hide_secrets(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(hide_in_strings),
        Value::Object(fields) => fields.values_mut().for_each(hide_in_strings),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Warnings go to standard error, everything else to standard output.
struct ByLevel;

impl MakeWriter<'_> for ByLevel {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line(Stream::Output)
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Line {
        Line(if *metadata.level() <= Level::WARN { Stream::Error } else { Stream::Output })
    }
}

fn lost(lines: u64) -> String {
    format!("{} {}\n", now(), lost_text(lines))
}

fn lost_as_json(lines: u64) -> String {
    let fields = json!({ "message": lost_text(lines) });
    format!("{}\n", json!({ "timestamp": now(), "level": "WARN", "fields": fields, "target": OPERATOR }))
}

fn lost_text(lines: u64) -> String {
    format!("dropped {} because the output was not read fast enough", counted(lines, "log line"))
}

fn now() -> String {
    let mut text = String::new();
    // Without the time the line is still useful.
    let _ = SystemTime.format_time(&mut Writer::new(&mut text));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numeric_password_changes_neither_the_time_nor_a_json_number() {
        d_engine::storage::foreign_text::register_secret("pin", "739184");
        let event = |text: &str| json!({ "timestamp": "00.739184Z", "fields": { "index": 739_184, "message": text } });
        let shown: Value = serde_json::from_str(&hide_in_line(&event("739184").to_string())).unwrap();
        assert_eq!(shown, event("<storage.options.pin>"));
        assert_eq!(hide_in_line("00.739184Z 739184\n"), "00.739184Z <storage.options.pin>\n");
    }

    #[test]
    fn a_filter_for_one_part_leaves_the_warnings_of_the_others() {
        let directives = |text| {
            let mut all: Vec<String> = read_filter(text).unwrap().to_string().split(',').map(str::to_owned).collect();
            all.sort();
            all.join(",")
        };
        assert_eq!(
            directives("d_engine=debug"),
            "d-engine=off,d_engine::audit=off,d_engine=debug,h2::proto::streams::recv=error,warn"
        );
        assert_eq!(directives("error"), "d-engine=off,d_engine::audit=off,error");
        assert_eq!(directives("off"), "d-engine=off,d_engine::audit=off,off");
    }

    #[test]
    fn a_misspelt_level_is_no_module() {
        for wrong in ["debg", "warning", "d_engine=info,inf"] {
            assert!(unknown_word(wrong).is_some_and(|why| why.contains("is neither a level")), "{wrong}");
        }
        for right in ["WARN", "3", "d_engine_net", "info,h2=debug", "my_module::part", ""] {
            assert_eq!(unknown_word(right), None, "{right}");
        }
    }

    #[test]
    fn the_mark_of_lost_lines_has_the_form_of_the_others() {
        let line: Value = serde_json::from_str(&lost_as_json(3)).unwrap();
        assert!(line["timestamp"].as_str().unwrap().ends_with('Z'), "{line}");
        assert!(lost(3).contains("dropped 3 log lines"));
    }
}
