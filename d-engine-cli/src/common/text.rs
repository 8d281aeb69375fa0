//! Human-readable formatting of tables, bytes and numbers.

use console::{Alignment, measure_text_width, pad_str};
use indicatif::HumanCount;

/// Characters of a key or a value in a table or in a sentence; of a column that others follow.
const CELL_MAX: usize = 80;

/// The beginning of a text, with a mark if that is not all.
pub(crate) fn shortened(text: &str) -> String {
    match text.char_indices().nth(CELL_MAX) {
        None => text.to_owned(),
        Some(_) => text.chars().take(CELL_MAX - 1).chain(['…']).collect(),
    }
}

/// Bytes for people: text as it is, everything else escaped.
pub(crate) fn readable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Bytes for people, the beginning if there are many.
pub(crate) fn shown(bytes: &[u8]) -> String {
    shortened(&readable(bytes))
}

/// Rows under a heading, each column as wide as its widest cell, within bounds; the last one is never cut.
pub(crate) fn table(heading: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let heading = heading.iter().map(|cell| (*cell).to_owned()).collect();
    let mut lines: Vec<Vec<String>> = [&heading].into_iter().chain(rows).map(|row| fitted(row)).collect();
    for column in 0..heading.len().saturating_sub(1) {
        let cells = lines.iter().filter_map(|line| line.get(column));
        let widest = cells.map(|cell| measure_text_width(cell)).max().unwrap_or(0);
        for cell in lines.iter_mut().filter_map(|line| line.get_mut(column)) {
            *cell = pad_str(cell, widest, Alignment::Left, None).into_owned();
        }
    }
    lines.iter().map(|line| line.join("  ").trim_end().to_owned()).collect()
}

/// The cells of one line: nothing in them moves the cursor, and only the last may be long.
fn fitted(row: &[String]) -> Vec<String> {
    let last = row.len().saturating_sub(1);
    let cells = row.iter().map(|cell| readable(cell.as_bytes())).enumerate();
    cells.map(|(column, cell)| if column < last { shortened(&cell) } else { cell }).collect()
}

/// A number with commas between its thousands.
pub(crate) fn thousands(number: u64) -> String {
    HumanCount(number).to_string()
}

/// A count and a noun whose plural ends in s: "1 key", "2,000 keys".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(count), if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_takes_cells_of_any_length_and_content() {
        let rows = [
            vec!["k".repeat(65_536), "1".to_owned(), "v".repeat(70_000)],
            vec!["ä\n\u{1b}[2J".to_owned(), "2".to_owned(), String::new()],
            vec!["short".to_owned()],
        ];
        let lines = table(&["KEY", "REVISION", "VALUE"], &rows);
        assert_eq!(lines[0], format!("KEY{}  REVISION  VALUE", " ".repeat(CELL_MAX - 3)));
        assert!(lines[1].starts_with(&format!("{}…  1         vv", "k".repeat(CELL_MAX - 1))));
        assert!(lines[1].ends_with('v') && lines[1].len() > 70_000, "the last column is whole");
        assert!(lines[2].starts_with(r"\xc3\xa4\n\x1b[2J "));
        assert_eq!(table(&[], &[]), [""]);
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        assert_eq!(shortened(&"ä".repeat(CELL_MAX)), "ä".repeat(CELL_MAX));
        assert_eq!(shortened(&"ä".repeat(CELL_MAX + 1)), format!("{}…", "ä".repeat(CELL_MAX - 1)));
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let rows = [vec!["日本語".to_owned(), "1".to_owned()]];
        assert_eq!(table(&["KEY", "VALUE"], &rows), ["KEY     VALUE", "日本語  1"]);
    }

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!([0, 1, 2_000].map(|count| counted(count, "key")), ["0 keys", "1 key", "2,000 keys"]);
    }

    #[test]
    fn bytes_that_are_no_text_are_escaped() {
        assert_eq!(readable("größe".as_bytes()), "größe");
        assert_eq!(readable(b"a\nb\xff"), "a\\nb\\xff");
    }
}
