//! Parses a configuration file into settings with their source positions.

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
    /// Whether a syntax error has kept the settings from being read.
    pub(in crate::config) is_malformed: bool,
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
        let (root, errors) = DeTable::parse_recoverable(self.text);
        let (repetitions, errors): (Vec<_>, Vec<_>) = errors.into_iter().partition(is_repetition);
        if !errors.is_empty() {
            return Content { settings: Vec::new(), is_malformed: true, problems: self.syntax_problems(errors) };
        }
        let problems = repetitions.iter().take(BROKEN_MAX).map(|error| self.repetition(start_of(error))).collect();
        Content { settings: self.settings(root.get_ref()), is_malformed: false, problems }
    }

    /// Reports the first of the parser's errors in each statement.
    fn syntax_problems(self, mut errors: Vec<Error>) -> Vec<ConfigProblem> {
        errors.sort_by_key(start_of);
        let mut problems = Vec::new();
        let mut reported = None;
        for error in &errors {
            // An error at the end of the text belongs to the last statement.
            let at = start_of(error).min(self.text.trim_end().len());
            if reported.is_some_and(|end| at <= end) {
                continue;
            }
            let statement = self.statement_at(at);
            if problems.len() == BROKEN_MAX {
                let why = format!("the rest of the file is not valid TOML: {}", error.message());
                problems.push(ConfigProblem::new("", why).at(Some(self.place(statement))));
                break;
            }
            problems.push(self.syntax_problem(error, statement.clone()));
            // The parser takes the rest of the file for a part of the list, so its later errors are misleading.
            if is_unclosed(&self.text[statement.clone()]) {
                break;
            }
            reported = Some(statement.end);
        }
        problems
    }

    /// The lines of the list that holds this byte or is still unclosed there, or else the byte's own line.
    fn statement_at(self, at: usize) -> Range<usize> {
        let mut above = self.outline.statements().take_while(|statement| statement.start <= at);
        let list = above
            .find(|statement| is_unclosed(&self.text[statement.start..character_at(self.text, at.min(statement.end))]));
        list.unwrap_or_else(|| line_at(self.text, at))
    }

    /// Says what is wrong with a statement.
    fn syntax_problem(self, error: &Error, statement: Range<usize>) -> ConfigProblem {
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
        ConfigProblem::new(key.unwrap_or_default(), why).at(Some(self.place(span)))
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

/// The beginning of the character that holds this byte.
fn character_at(text: &str, at: usize) -> usize {
    (0..=at.min(text.len())).rfind(|start| text.is_char_boundary(*start)).unwrap_or(0)
}

/// The line that holds this byte, without its end.
fn line_at(text: &str, at: usize) -> Range<usize> {
    let start = text[..character_at(text, at)].rfind('\n').map_or(0, |end| end + 1);
    start..start + text[start..].lines().next().unwrap_or_default().len()
}

/// Whether the text sets a key to a list, and ends before its closing bracket.
fn is_unclosed(text: &str) -> bool {
    let value = text.split_once('=').map_or("", |(_, value)| value.trim_start());
    value.starts_with('[') && value.matches('[').count() > value.matches(']').count()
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
