//! Parses a configuration file into settings with their source positions.
//!
//! One invalid statement must not hide later errors, so it is reported and blanked out, and the file is parsed again.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue, Error};

use super::outline::{Outline, section_of};
use super::syntax_hints;
use crate::config::ConfigProblem;
use crate::config::key::{key, section_about};
use crate::config::options::OPTIONS;
use crate::config::problem::Place;
use crate::config::value::Value;

/// How many broken statements are reported. A file with more is something else than a configuration.
const BROKEN_MAX: usize = 20;
/// How many lines above a mistake its statement may begin.
const STATEMENT_LINES_MAX: usize = 50;
/// How many settings of one line are shown with its text. Each has a copy of it.
const QUOTED_PER_LINE_MAX: usize = 100;

/// A file's text, and how errors call the file.
#[derive(Clone, Copy)]
pub(in crate::config) struct File<'a> {
    pub(in crate::config) path: &'a str,
    pub(in crate::config) text: &'a str,
}

/// What a file says.
#[derive(Default)]
pub(in crate::config) struct Content {
    /// Keys as `section.name`, in the order of the lines.
    pub(in crate::config) settings: Vec<(String, Value, Place)>,
    /// Keys whose statements are broken.
    pub(in crate::config) unread: Vec<String>,
    pub(in crate::config) problems: Vec<ConfigProblem>,
}

impl File<'_> {
    pub(in crate::config) fn read(self) -> Content {
        Reader { path: self.path, text: self.text, outline: &Outline::of(self.text) }.read()
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    path: &'a str,
    text: &'a str,
    outline: &'a Outline<'a>,
}

impl Reader<'_> {
    fn read(self) -> Content {
        let mut content = Content::default();
        let mut rest = self.text.to_owned();
        while let Some(broken) = self.read_rest(&rest, &mut content) {
            // Byte for byte, so that places stay what they are.
            let blank: String =
                rest[broken.clone()].bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect();
            rest.replace_range(broken, &blank);
        }
        content
    }

    /// Reads what is left of the text: its first broken statement, which is reported, or else all settings.
    fn read_rest(self, rest: &str, content: &mut Content) -> Option<Range<usize>> {
        let (root, errors) = DeTable::parse_recoverable(rest);
        let Some(error) = errors.iter().filter(|error| !is_repetition(error)).min_by_key(|error| start_of(error))
        else {
            content.problems.extend(errors.iter().take(BROKEN_MAX).map(|error| self.repetition(start_of(error))));
            content.settings = self.settings(root.get_ref());
            return None;
        };
        let statement = statement_at(rest, start_of(error));
        if rest[statement.clone()].trim().is_empty() || content.unread.len() == BROKEN_MAX {
            let why = format!("the rest of the file is not valid TOML: {}", error.message());
            content.problems.push(ConfigProblem::new("", why).at(Some(self.place(error.span().unwrap_or_default()))));
            return None;
        }
        self.report(error, statement.clone(), content);
        Some(statement)
    }

    /// Says what is wrong with a statement.
    fn report(self, error: &Error, statement: Range<usize>, content: &mut Content) {
        let text = &self.text[statement.clone()];
        let key = self.key_at(statement.start);
        let invalid = format!("is not valid TOML: {}", error.message());
        let is_secret = self.may_hold_secret(statement.start);
        // The other hints may quote the value.
        let hint = if is_secret { syntax_hints::of_characters(text) } else { syntax_hints::find(text) };
        let (why, span) = match hint {
            Some((why, at)) => (why, statement.start + at.start..statement.start + at.end),
            None if is_secret => (invalid, statement),
            None => (invalid, error.span().unwrap_or(statement)),
        };
        let why = if key.is_some() { why } else { format!("this line {why}") };
        let key = key.unwrap_or_default();
        content.problems.push(ConfigProblem::new(&key, why).at(Some(self.place(span))));
        content.unread.push(key);
    }

    /// The settings of all sections.
    fn settings(self, root: &DeTable<'_>) -> Vec<(String, Value, Place)> {
        let mut found: Vec<(String, Range<usize>, &Spanned<DeValue<'_>>)> = Vec::new();
        for (section, content) in root {
            match content.get_ref() {
                DeValue::Table(keys) if !keys.is_empty() => {
                    for (key, value) in keys {
                        let name = format!("{}.{}", section.get_ref(), key.get_ref());
                        match value.get_ref() {
                            DeValue::Table(options) if name.eq_ignore_ascii_case(OPTIONS) => found.extend(
                                options
                                    .iter()
                                    .map(|(key, value)| (format!("{name}.{}", key.get_ref()), key.span(), value)),
                            ),
                            _ => found.push((name, key.span(), value)),
                        }
                    }
                }
                // A section without keys.
                DeValue::Table(_) if section_about(section.get_ref()).is_some() => {}
                _ => found.push((section.get_ref().to_string(), section.span(), content)),
            }
        }
        found.sort_by_key(|(_, key, _)| key.start);
        let mut previous_line = 0;
        let mut earlier_in_line = 0;
        let setting = |(name, key, value): (String, Range<usize>, &Spanned<DeValue<'_>>)| {
            let line = self.outline.line_number(key.start);
            earlier_in_line = if std::mem::replace(&mut previous_line, line) == line { earlier_in_line + 1 } else { 0 };
            let place = if earlier_in_line < QUOTED_PER_LINE_MAX {
                self.place(key.start..value.span().end.max(key.end))
            } else {
                Place::File { path: self.path.to_owned(), line, column: 1, width: 0, text: String::new() }
            };
            (name, plain(value), place)
        };
        found.into_iter().map(setting).collect()
    }

    /// What is wrong where a section or a key comes again.
    fn repetition(self, at: usize) -> ConfigProblem {
        let line = line_at(self.text, at);
        let Some(section) = section_of(&self.text[line.clone()]) else {
            let key = self.key_at(line.start).unwrap_or_default();
            return ConfigProblem::new(key, "is set more than once").at(Some(self.place(line)));
        };
        let begins = |line: &str| {
            section_of(line) == Some(section)
                || line.trim_start().strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
        };
        let first = self.text[..line.start].lines().position(begins).map_or(0, |line| line + 1);
        let why = format!(
            "this line repeats the section [{section}]; move its keys to the first occurrence, on line {first}"
        );
        ConfigProblem::new("", why).at(Some(self.place(line)))
    }

    /// The key that is set in the line which begins here, as `section.name`.
    fn key_at(self, start: usize) -> Option<String> {
        let name = syntax_hints::name(&self.text[line_at(self.text, start)])?;
        let section = self.outline.section_before(start);
        Some(section.map_or_else(|| name.to_owned(), |section| format!("{section}.{name}")))
    }

    /// The line, column and width of a range of bytes.
    fn place(self, span: Range<usize>) -> Place {
        let start = character_at(self.text, span.start);
        let line = line_at(self.text, start);
        let end = character_at(self.text, span.end.clamp(start, line.end.max(start)));
        Place::File {
            path: self.path.to_owned(),
            line: self.outline.line_number(start),
            column: self.text[line.start..start].chars().count() + 1,
            width: self.text[start..end].trim_end().chars().count(),
            text: if self.may_hold_secret(line.start) { masked(&self.text[line]) } else { self.text[line].to_owned() },
        }
    }

    /// Whether the line that begins here may set a backend's option. A mistake can put one under any name and in any section, so
    /// this holds for every line that is not recognized as something else.
    fn may_hold_secret(self, start: usize) -> bool {
        let line = &self.text[line_at(self.text, start)];
        let header = self.outline.header_before(start);
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        let names = format!("{}{name}", header.unwrap_or_default()).to_lowercase();
        let is_in_storage = names.contains("storage") || names.contains("option");
        match self.key_at(start).map(|name| key(&name)) {
            // An option may follow on the same line.
            Some(Some(key)) => key.name == OPTIONS || is_in_storage && value.contains('='),
            Some(None) => is_in_storage || !is_plain(value),
            None => !is_header(line) && (is_in_storage || !self.continues_list(start)),
        }
    }

    /// Whether the line that begins here is within a list that is the value of a known key.
    fn continues_list(self, start: usize) -> bool {
        let bracket = self.outline.bracket_before(start).filter(|at| self.text[*at..].starts_with('['));
        bracket.and_then(|at| self.key_at(line_at(self.text, at).start)).is_some_and(|name| key(&name).is_some())
    }
}

/// Whether a value is a boolean, or a number that is too short for a password.
fn is_plain(value: &str) -> bool {
    value.trim().parse::<u16>().is_ok() || value.trim().parse::<bool>().is_ok()
}

/// Whether a line holds only the name of a section, even if its brackets are wrong.
fn is_header(line: &str) -> bool {
    let line = line.trim();
    line.starts_with('[') && syntax_hints::as_name(line.trim_matches(['[', ']'])).is_some()
}

/// Replaces everything but the key of a line with asterisks.
fn masked(line: &str) -> String {
    let is_key = |key: &str| key.trim().chars().all(|char| char.is_alphanumeric() || "_-.".contains(char));
    let value = line.split_once('=').filter(|(key, _)| is_key(key)).map_or(line, |(_, value)| value.trim_start());
    line[..line.len() - value.len()].to_owned() + &"*".repeat(value.chars().count())
}

/// TOML goes on after these, with all keys.
fn is_repetition(error: &Error) -> bool {
    error.message().starts_with("duplicate key")
}

fn start_of(error: &Error) -> usize {
    error.span().map_or(0, |span| span.start)
}

/// The beginning of the character that holds this byte. Where a statement was blanked, a place may lie within a character.
fn character_at(text: &str, at: usize) -> usize {
    (0..=at.min(text.len())).rfind(|start| text.is_char_boundary(*start)).unwrap_or(0)
}

/// The line that holds this byte, without its end.
fn line_at(text: &str, at: usize) -> Range<usize> {
    let start = text[..character_at(text, at)].rfind('\n').map_or(0, |end| end + 1);
    start..start + text[start..].lines().next().unwrap_or_default().len()
}

/// The lines of the statement that is broken at this byte.
fn statement_at(text: &str, at: usize) -> Range<usize> {
    // An error at the end of the text belongs to what stands above.
    let last = line_at(text, at.min(text.trim_end().len()));
    let begins = |line: &Range<usize>| {
        let line = &text[line.clone()];
        section_of(line).is_some() || syntax_hints::name(line).is_some()
    };
    let is_whole = |before: &str| DeTable::parse_recoverable(before).1.iter().all(is_repetition);
    // A list may go on over many lines. Without its end, what follows is taken for a part of it.
    if is_whole(&text[..last.start]) {
        return last;
    }
    let mut first = last.clone();
    for _ in 0..STATEMENT_LINES_MAX {
        if first.start == 0 {
            break;
        }
        first = line_at(text, first.start - 1);
        if begins(&first) && is_whole(&text[..first.start]) {
            break;
        }
    }
    if first == last || !begins(&first) {
        return last;
    }
    let mut end = if begins(&last) { last.start - 1 } else { last.end };
    while end + 1 < text.len() {
        let next = line_at(text, end + 1);
        if begins(&next) || text[next.clone()].trim().is_empty() {
            break;
        }
        end = next.end;
    }
    first.start..end
}

fn plain(value: &Spanned<DeValue<'_>>) -> Value {
    match value.get_ref() {
        DeValue::String(text) => Value::String(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Value::Integer(number.as_str().replace('_', "")),
        DeValue::Integer(number) => Value::Integer(
            u64::from_str_radix(number.as_str(), number.radix()).map_or_else(|_| number.to_string(), |n| n.to_string()),
        ),
        DeValue::Boolean(truth) => Value::Boolean(*truth),
        DeValue::Array(items) => Value::List(items.iter().map(plain).collect()),
        DeValue::Table(pairs) => {
            let mut pairs: Vec<_> = pairs.iter().collect();
            pairs.sort_by_key(|(key, _)| key.span().start);
            Value::Table(pairs.into_iter().map(|(key, value)| (key.get_ref().to_string(), plain(value))).collect())
        }
        DeValue::Float(_) => Value::Other("a floating-point number"),
        DeValue::Datetime(_) => Value::Other("a date"),
    }
}
