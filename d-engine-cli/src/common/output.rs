//! Prints results to standard output in one of three formats, and everything else to standard error, without colour.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::ExitCode;

use clap::ValueEnum;
use d_engine::cluster::Membership;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};

use super::failure::{Exit, Failure};
use super::streams;
use super::text::table;

/// How answers are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable output; `get` writes the raw value when its output is a file or a pipe
    #[default]
    Table,
    /// A single JSON object. Keys and values are strings. Data that is not valid UTF-8 is hex-encoded in a field with the suffix
    /// _hex,
    /// such as key_hex
    Json,
    /// For scripts: tab-separated fields, no header, raw keys and values
    Plain,
}

impl Format {
    /// Prints the form of an answer that was asked for.
    pub(crate) fn print(self, people: impl Display, plain: impl Display, json: Value) {
        match self {
            Self::Table => print(people),
            Self::Plain => print(plain),
            Self::Json => print(json),
        }
    }

    /// Prints rows under a heading, or separated by tabs without one, or `json`.
    pub(crate) fn print_rows(self, heading: &[&str], rows: &[Vec<String>], json: impl FnOnce() -> Value) {
        match self {
            Self::Table => print_table(heading, rows),
            Self::Plain => print_bytes(String::from_iter(rows.iter().map(|row| row.join("\t") + "\n")).as_bytes()),
            Self::Json => print(json()),
        }
    }
}

/// Prints one line of the answer.
pub(crate) fn print(line: impl Display) {
    print_bytes(format!("{line}\n").as_bytes());
}

/// Prints bytes of the answer unchanged.
pub(crate) fn print_bytes(bytes: &[u8]) {
    streams::answer(bytes);
}

/// Prints one line on standard error.
pub(crate) fn print_error(line: impl Display) {
    streams::write(streams::Stream::Error, format!("{line}\n").as_bytes());
}

/// Prints rows under a heading.
pub(crate) fn print_table(heading: &[&str], rows: &[Vec<String>]) {
    print(table(heading, rows).join("\n"));
}

/// A progress bar on standard error, if that is a terminal.
pub(crate) fn progress_bar(total: u64, template: &str) -> Option<ProgressBar> {
    std::io::stderr().is_terminal().then(|| {
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr_with_hz(10)).with_style(style)
    })
}

/// The result of a command that has done its work: a failure if its answer could not be written. A reader that has closed the
/// pipe, as `head` does, has what it wanted.
pub(crate) fn written() -> Result<(), Failure> {
    streams::failure().map_or(Ok(()), |why| Err(unwritten(why)))
}

/// Prints the output of `--help` or `--version`. clap's own `exit` reports success even if the output is lost.
pub(crate) fn print_help(help: &clap::Error) -> ExitCode {
    let Some(error) = help.print().err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) else {
        return ExitCode::SUCCESS;
    };
    let failure = unwritten(error);
    failure.report(Format::Table);
    failure.exit.into()
}

fn unwritten(why: impl Display) -> Failure {
    let why = format!("cannot write to standard output: {why}. The command succeeded; only its output was lost");
    Failure { exit: Exit::Unwritten, ..Failure::new(why) }
}

/// Standard output is for the report if that goes there: everything else then goes to standard error.
pub(crate) fn make_room_for(report: Option<&Path>) {
    if report == Some(Path::new("-")) {
        streams::keep_output_for_data();
    }
}

/// Writes a report to a file, or to standard output if that is named `-`.
pub(crate) fn write_report(path: &Path, page: &str) -> Result<(), String> {
    let written: io::Result<()> =
        if path == Path::new("-") { streams::data(page.as_bytes()) } else { std::fs::write(path, page) };
    written.map_err(|error| format!("cannot write the report to {}: {error}", path.display()))
}

/// Puts bytes into a JSON object: as text under `name`, or under `name_hex` if they are none.
pub(crate) fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_hex")] = hex::encode(bytes).into(),
    }
}

/// Keys as a list in JSON: each as text, or as an object that has `key_hex` if it is none.
pub(crate) fn json_keys(keys: &[bytes::Bytes]) -> Value {
    let item = |key: &bytes::Bytes| match std::str::from_utf8(key) {
        Ok(text) => text.into(),
        Err(_) => json!({ "key_hex": hex::encode(key) }),
    };
    keys.iter().map(item).collect()
}

/// The members as a list in JSON.
pub(crate) fn json_members(membership: &Membership) -> Value {
    let members = membership
        .members
        .iter()
        .map(|member| json!({ "node": member.node, "address": member.address, "kind": member.kind.to_string() }));
    members.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_no_text_go_to_json_as_digits() {
        let mut object = json!({});
        set_bytes(&mut object, "key", b"k");
        set_bytes(&mut object, "value", b"\xff\x01");
        assert_eq!(object, json!({ "key": "k", "value_hex": "ff01" }));
        assert_eq!(json_keys(&["ä\n".into(), b"\xff"[..].into()]), json!(["ä\n", { "key_hex": "ff" }]));
    }
}
