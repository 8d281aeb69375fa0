//! Checks the transcripts in the pages: `console` blocks in which lines that start with `$ ` are commands, and the rest
//! is their output. All commands of a page share one session.
//!
//! A page is left unchanged if only the values that vary between runs differ.

use std::path::Path;

use super::session::Session;

const FENCE: &str = "```";
const CONSOLE: &str = "```console";
const PROMPT: &str = "$ ";
const ANY_LINES: &str = "…";
/// Words before a number that differs from run to run.
const BEFORE: &[&str] = &["term", "entry", "index", "pid", "process", "replaced"];
/// Words after such a number.
const AFTER: &[&str] = &["µs", "ms", "s", "bytes", "KiB", "MiB", "GiB", "%", "files", "open", "allowed", "leads"];
/// In a line that has an address and one of these words, all numbers may differ.
const ROLES: &[&str] = &["leader", "follower", "voter", "learner"];
/// Hexadecimal digits of the shortest id.
const ID_LEN_MIN: usize = 8;

pub(super) fn has_any(page: &str) -> bool {
    page.lines().any(|line| line == CONSOLE)
}

/// The page with what its commands print now. With `update` the output on the page is not waited for.
pub(super) fn rerun(page: &str, binary: &Path, update: bool) -> Result<String, String> {
    rerun_in(&mut Session::begin(binary)?, page, update)
}

/// Checks that the commands in the body of a `console` block print what it shows.
pub(crate) fn check(session: &mut Session, body: &str) -> Result<(), String> {
    let shown = format!("{CONSOLE}\n{body}{FENCE}\n");
    let now = rerun_in(session, &shown, false)?;
    if now == shown { Ok(()) } else { Err(format!("shown (-) and printed (+):\n{}", differences(&shown, &now))) }
}

fn rerun_in(session: &mut Session, page: &str, update: bool) -> Result<String, String> {
    let mut written = String::new();
    let mut lines = page.lines().peekable();
    let mut in_console = false;
    while let Some(line) = lines.next() {
        written += &format!("{line}\n");
        in_console = if in_console { !line.starts_with(FENCE) } else { line == CONSOLE };
        let Some(command) = line.strip_prefix(PROMPT).filter(|_| in_console) else { continue };
        let mut shown = Vec::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with(PROMPT) && !line.starts_with(FENCE)) {
            shown.push(line.to_owned());
        }
        if command.trim_end().ends_with('&') && shown.last().is_some_and(|line| line == ANY_LINES) {
            // Nothing marks the end of its output, so the rest would count as that of a later command.
            return Err(format!("`{command}` runs in the background: show its last line, or redirect its output"));
        }
        let printed = session.run(command, (!update).then_some(|printed: &[String]| are_alike(&shown, printed)))?;
        let is_same = are_alike(&shown, &printed);
        let count = if is_same { shown.len() } else { printed.len() };
        for place in 0..count {
            let (line, now) = (shown.get(place), printed.get(place));
            let is_kept = is_same || line.zip(now).is_some_and(|(line, now)| essence(line) == essence(now));
            written += if is_kept { line } else { now }.map_or("", String::as_str);
            written.push('\n');
        }
    }
    Ok(written)
}

/// Whether both say the same, but for what differs from run to run. A line `…` on the page stands for any lines.
fn are_alike(shown: &[String], printed: &[String]) -> bool {
    match (shown, printed) {
        ([line, shown @ ..], _) if line == ANY_LINES => {
            (0..=printed.len()).any(|count| are_alike(shown, &printed[count..]))
        }
        ([line, shown @ ..], [other, printed @ ..]) => essence(line) == essence(other) && are_alike(shown, printed),
        (shown, printed) => shown.len() == printed.len(),
    }
}

/// A line without what differs from run to run.
fn essence(line: &str) -> Vec<&str> {
    let line = line.split_once("Z ").filter(|(time, _)| is_time(time)).map_or(line, |(_, after)| after);
    let is_between = |char: char| !char.is_alphanumeric() && !['.', '%'].contains(&char);
    let words = line.split(is_between).map(|word| word.trim_matches('.')).filter(|word| !word.is_empty());
    let words: Vec<&str> = words.collect();
    let is_row = line.contains(" UTC") || line.contains("127.0.0.1") && words.iter().any(|word| ROLES.contains(word));
    let differs = |place: usize| {
        let word = words[place];
        let is_number = word.trim_end_matches('%').bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let is_id = word.len() >= ID_LEN_MIN && !is_number && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let before = place.checked_sub(1).is_some_and(|place| BEFORE.contains(&words[place]));
        let after = word.ends_with('%') || words.get(place + 1).is_some_and(|word| AFTER.contains(word));
        // Among equal quotas, the leader reports its own.
        let is_leader = words[place + 1..].starts_with(&["is", "the", "leader"])
            || words[..place].ends_with(&["quota", "of", "node"]);
        is_id || is_number && (is_row || before || after || is_leader)
    };
    (0..words.len()).map(|place| if differs(place) { "#" } else { words[place] }).collect()
}

/// Whether it is a time like `2026-12-22T07:22:07.884764`.
fn is_time(text: &str) -> bool {
    text.contains('T') && text.bytes().all(|byte| byte.is_ascii_digit() || b"-:.T".contains(&byte))
}

/// Lines that only one of two versions of a page has.
pub(super) fn differences(shown: &str, now: &str) -> String {
    let only = |sign: char, of: &str, other: &str| -> Vec<String> {
        let missing = of.lines().filter(|line| other.lines().all(|other| other != *line));
        missing.map(|line| format!("{sign} {line}")).collect()
    };
    [only('-', shown, now), only('+', now, shown)].concat().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_alike(shown: &str, printed: &str, expected: bool) {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(are_alike(&lines(shown), &lines(printed)), expected, "{shown}\n{printed}");
    }

    #[test]
    fn only_what_differs_from_run_to_run_may_differ() {
        assert_alike("1  127.0.0.1:9081  leader  2  815/33 µs", "1   127.0.0.1:9081  leader  3  7/3353 µs", true);
        assert_alike("a cluster of 3; node 1 leads", "a cluster of 3; node 2 leads", true);
        assert_alike("digest  23f2ddf1e58c3d7cbd00", "digest  7447b0cc7db2e77f5e30", true);
        assert_alike("2026-12-22T07:22:07.88Z node 4 ends", "2027-01-02T17:02:07.1Z node 4 ends", true);
        assert_alike("1.5 GiB of 30 GiB are left, 9.5 %", "2 GiB of 31.25 GiB are left, 10 %", true);
        assert_alike("ok, revision 1", "ok, revision 2", false);
        assert_alike("node 3 is removed", "node 2 is removed", false);
        assert_alike("blue", "blue\ngreen", false);
        assert_alike("…\nblue", "red\ngreen\nblue", true);
        assert_alike("…\nblue", "blue\nred", false);
    }

    #[test]
    fn output_of_a_background_command_needs_a_last_line() {
        let run = |shown| rerun(&format!("```console\n$ seq 3 &\n{shown}\n```\n"), Path::new("/bin/sh"), false);
        assert!(run("1\n…").unwrap_err().contains("show its last line"));
        run("…\n3").unwrap();
    }

    #[test]
    fn commands_run_in_order_and_only_output_that_differs_is_replaced() {
        let page = "```console\n$ colour=blue\n$ echo $colour; echo in term 7\nred\nin term 3\n```\n$ echo no\n";
        let now = rerun(page, Path::new("/bin/sh"), true).unwrap();
        assert_eq!(now, page.replace("red", "blue"));
        assert_eq!(rerun(&now, Path::new("/bin/sh"), false).unwrap(), now);
        assert_eq!(differences(page, &now), "- red\n+ blue");
    }
}
