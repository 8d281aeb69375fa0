//! Configuration errors, reported together with their source positions.

use std::fmt;

use d_engine_api::printable;

use super::credentials::hidden_in_error;

/// Characters of a line that are shown, and how many of them before the place of a mistake in a longer one.
const SHOWN_MAX: usize = 160;
const SHOWN_BEFORE: usize = 40;

/// All problems found in a configuration. The `Display` output shows each one with its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrors {
    problems: Vec<ConfigProblem>,
}

/// One problem in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigProblem {
    /// The key, as `section.name`. Empty if the problem does not concern one key, as with an unreadable file.
    pub key: String,
    /// A description of the problem, including the values involved.
    pub why: String,
    /// Where the key was set. `None` if it was not set, or was set in code.
    pub place: Option<Place>,
}

/// The location at which a key was set.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Place {
    /// A configuration file.
    File {
        /// The path of the file.
        path: String,
        /// The line number, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
        /// The length of the offending text, in characters.
        width: usize,
        /// The text of the line.
        text: String,
    },
    /// An environment variable.
    Environment {
        /// The name of the variable.
        variable: String,
    },
    /// An override, such as a command-line flag.
    Override,
}

impl ConfigErrors {
    pub(super) fn new(problems: Vec<ConfigProblem>) -> Self {
        Self { problems }
    }

    /// Returns the individual problems.
    pub fn problems(&self) -> &[ConfigProblem] {
        &self.problems
    }
}

impl ConfigProblem {
    pub(super) fn new(key: impl Into<String>, why: impl Into<String>) -> Self {
        Self { key: key.into(), why: hidden_in_error(&why.into()), place: None }
    }

    pub(super) fn at(self, mut place: Option<Place>) -> Self {
        if let Some(Place::File { text, .. }) = &mut place {
            *text = hidden_in_error(text);
        }
        Self { place, ..self }
    }

    /// What is read first is shown first: a file from above to below, the environment, flags.
    pub(super) fn order(&self) -> (usize, usize) {
        match &self.place {
            None if self.key.is_empty() => (0, 0),
            Some(Place::File { line, .. }) => (1, *line),
            Some(Place::Environment { .. }) => (2, 0),
            Some(Place::Override) => (3, 0),
            None => (4, 0),
        }
    }
}

impl Place {
    /// The first characters of it.
    pub(super) fn begin(mut self, characters: usize) -> Self {
        if let Self::File { width, .. } = &mut self {
            *width = characters.min(*width);
        }
        self
    }
}

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.problems.len() {
            1 => write!(f, "the configuration has an error:")?,
            n => write!(f, "the configuration has {n} errors:")?,
        }
        self.problems.iter().try_for_each(|problem| write!(f, "\n{problem}"))
    }
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {}{}{}", printable(&self.key), if self.key.is_empty() { "" } else { " " }, printable(&self.why))?;
        match &self.place {
            None => Ok(()),
            Some(Place::Override) => write!(f, "\n    --> set by a command-line flag"),
            Some(Place::Environment { variable }) => write!(f, "\n    --> environment variable {variable}"),
            Some(Place::File { path, line, column, width, text }) => {
                let gutter = " ".repeat(line.to_string().len());
                let (text, marks) = underlined(text, *column, *width);
                write!(
                    f,
                    "\n    --> {path}:{line}:{column}\n    {gutter} |\n    {line} | {text}\n    {gutter} | {marks}"
                )
            }
        }
    }
}

/// A line as a terminal shows it, and the marks below a part of it. Of a long line, what is around that part.
fn underlined(line: &str, column: usize, width: usize) -> (String, String) {
    let skipped = if column + width > SHOWN_MAX { column.saturating_sub(SHOWN_BEFORE) } else { 0 };
    // Not what would move the cursor or change colours.
    let shown: String = line
        .chars()
        .skip(skipped)
        .take(SHOWN_MAX)
        .map(|char| if char.is_control() && char != '\t' { char::REPLACEMENT_CHARACTER } else { char })
        .collect();
    let before = column.saturating_sub(skipped + 1);
    // Tabs stay, so that the marks stand below what they mean.
    let indent: String = shown.chars().take(before).map(|char| if char == '\t' { '\t' } else { ' ' }).collect();
    let marks = "^".repeat(width.clamp(1, SHOWN_MAX.saturating_sub(before).max(1)));
    (shown, indent + &marks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_stand_below_their_text_whatever_the_line_holds() {
        let place = |line: &str, column, width| underlined(line, column, width);
        assert_eq!(place("\tid = x", 7, 1), ("\tid = x".to_owned(), "\t     ^".to_owned()));
        assert_eq!(place("größe = \u{1b}[31m", 1, 5), ("größe = \u{fffd}[31m".to_owned(), "^^^^^".to_owned()));
        assert_eq!(place("", 1, 0), (String::new(), "^".to_owned()));
        let long = "x".repeat(5000) + "y" + &"z".repeat(5000);
        let (shown, marks) = place(&long, 5001, 1);
        assert_eq!(shown.chars().count(), SHOWN_MAX);
        assert_eq!(shown.chars().nth(marks.len() - 1), Some('y'));
    }
}
