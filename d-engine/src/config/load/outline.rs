//! An index of a file's lines and sections, so that locating a setting does not scan the text above it.

use std::ops::Range;

use super::syntax_hints;

/// Each list holds ascending byte offsets.
pub(super) struct Outline<'a> {
    text: &'a str,
    line_starts: Vec<usize>,
    /// The lines that begin with a bracket.
    headers: Vec<usize>,
    /// Those among them that name a section.
    sections: Vec<(usize, &'a str)>,
    /// The lines that begin with a key or name a section.
    statements: Vec<usize>,
    brackets: Vec<usize>,
}

impl<'a> Outline<'a> {
    pub(super) fn of(text: &'a str) -> Self {
        let line_starts = Vec::from_iter([0].into_iter().chain(text.match_indices('\n').map(|(end, _)| end + 1)));
        let lines = || line_starts.iter().copied().zip(text.lines());
        let is_statement = |line: &str| section_of(line).or_else(|| syntax_hints::name(line)).is_some();
        Self {
            text,
            headers: lines().filter(|(_, line)| line.trim_start().starts_with('[')).map(|(start, _)| start).collect(),
            sections: lines().filter_map(|(start, line)| Some((start, section_of(line)?))).collect(),
            statements: lines().filter(|(_, line)| is_statement(line)).map(|(start, _)| start).collect(),
            brackets: text.match_indices(['[', ']']).map(|(at, _)| at).collect(),
            line_starts,
        }
    }

    /// The number of the line that holds this byte, starting at 1.
    pub(super) fn line_number(&self, at: usize) -> usize {
        self.line_starts.partition_point(|start| *start <= at)
    }

    /// The last line before this byte that begins with a bracket.
    pub(super) fn header_before(&self, at: usize) -> Option<&'a str> {
        self.text[last_before(&self.headers, at)?..].lines().next()
    }

    pub(super) fn section_before(&self, at: usize) -> Option<&'a str> {
        self.sections[..self.sections.partition_point(|(start, _)| *start < at)].last().map(|(_, name)| *name)
    }

    /// The text from each key or section to the line before the next.
    pub(super) fn statements(&self) -> impl Iterator<Item = Range<usize>> {
        let ends = self.statements.iter().skip(1).map(|next| next - 1).chain([self.text.len()]);
        self.statements.iter().zip(ends).map(|(start, end)| *start..end)
    }

    /// The last opening or closing bracket before this byte.
    pub(super) fn bracket_before(&self, at: usize) -> Option<usize> {
        last_before(&self.brackets, at)
    }
}

fn last_before(offsets: &[usize], at: usize) -> Option<usize> {
    offsets[..offsets.partition_point(|offset| *offset < at)].last().copied()
}

/// `raft` of the line `[raft]`.
pub(super) fn section_of(line: &str) -> Option<&str> {
    syntax_hints::as_name(line.trim_start().strip_prefix('[')?.split(']').next()?)
}
