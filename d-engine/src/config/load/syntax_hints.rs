//! Hints for common TOML mistakes: comments and booleans from other languages, unquoted strings and typographic quotes.
//! Each hint is worded to follow the name of the key.

use std::ops::Range;

/// Characters that look like a quote and are none.
const QUOTES: &str = "“”„‟‘’‚‛«»″′´`";
/// Characters that are not seen; spaces of other widths are found by being spaces.
const INVISIBLE: &str = "\u{200b}\u{200c}\u{200d}\u{2060}\u{feff}";
const WRONG_COMMENT: &str = "has a comment that does not start with #";

/// What is wrong with a statement, and where in it.
pub(super) fn find(statement: &str) -> Option<(String, Range<usize>)> {
    let code = statement.trim_start();
    let begin = statement.len() - code.len();
    let line = code.lines().next().unwrap_or_default().trim_end();
    let whole = begin..begin + line.len();
    if let Some(hint) = of_characters(statement) {
        return Some(hint);
    }
    if code.starts_with('[') {
        return (!line.contains(']')).then(|| ("is missing the ] after the section name".to_owned(), whole));
    }
    let Some((name, value)) = line.split_once('=') else {
        let why = match line.split_once(':') {
            Some((key, value)) => format!("is missing an equals sign; write {} = {}", key.trim(), value.trim()),
            None => "has no value; write KEY = VALUE".to_owned(),
        };
        return Some((why, whole));
    };
    let at = begin + name.len() + 1 + (value.len() - value.trim_start().len());
    let value = value.trim();
    of_value(value, statement).map(|why| (why, at..at + value.len()))
}

/// Like [`find`], but only for a misplaced character. These hints do not quote the value.
pub(super) fn of_characters(statement: &str) -> Option<(String, Range<usize>)> {
    let code = statement.trim_start();
    let begin = statement.len() - code.len();
    if let Some(mark) = [";", "//", "--"].into_iter().find(|mark| code.starts_with(mark)) {
        return Some((format!("starts with \"{mark}\", but TOML comments start with #"), begin..begin + mark.len()));
    }
    if let Some((at, char)) = statement.char_indices().find(|(_, char)| QUOTES.contains(*char)) {
        let why = format!("contains the typographic quote {char}; use a straight quote (\" or ') instead");
        return Some((why, at..at + char.len_utf8()));
    }
    let is_odd = |char: char| INVISIBLE.contains(char) || char.is_whitespace() && !char.is_ascii();
    if let Some((at, char)) = statement.char_indices().find(|(_, char)| is_odd(*char)) {
        let why = format!(
            "contains an invisible character or non-ASCII space (U+{:04X}), often copied from a web page; replace it \
             with a plain space",
            u32::from(char)
        );
        return Some((why, at..at + char.len_utf8()));
    }
    None
}

/// What is wrong with the value of a key.
fn of_value(value: &str, statement: &str) -> Option<String> {
    match value.chars().next() {
        None | Some('#') => Some("has no value".to_owned()),
        Some('=') => Some("has two equals signs".to_owned()),
        // It may go on in other lines.
        Some('[') => (!statement.contains(']')).then(|| "is missing the closing ] of its list".to_owned()),
        Some(quote @ ('"' | '\'')) => match value[1..].split_once(quote) {
            None => Some(format!("is missing the closing {quote} of its string")),
            Some((text, _)) if quote == '"' && text.contains('\\') => Some(format!(
                "contains a backslash, which starts an escape sequence in double quotes; use single quotes \
                     instead: '{text}'"
            )),
            Some((_, after)) if after.trim_start().starts_with([';', '/']) => Some(WRONG_COMMENT.to_owned()),
            Some(_) => None,
        },
        Some(_) => of_bare_value(value.split('#').next().unwrap_or_default().trim()),
    }
}

/// A value without quotes.
fn of_bare_value(value: &str) -> Option<String> {
    if value.contains(" ;") || value.contains(" //") {
        return Some(WRONG_COMMENT.to_owned());
    }
    if value.contains('=') {
        return Some("is on the same line as another key; put each key on its own line".to_owned());
    }
    let digits: String = value.chars().filter(|char| !",.' ".contains(*char)).collect();
    let written = match value.to_lowercase().as_str() {
        "true" | "yes" | "on" => "true",
        "false" | "no" | "off" => "false",
        _ if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) => "",
        _ => match digits.trim_start_matches('0') {
            "" => "0",
            number => number,
        },
    };
    if written == value {
        return None;
    }
    Some(match written {
        "" if value.starts_with(|char: char| char.is_ascii_digit()) && value.chars().all(char::is_alphanumeric) => {
            format!("is not a number; if it is a string, quote it: \"{value}\"")
        }
        "" => format!("must be quoted: \"{value}\""),
        written => format!("must be written as {written} in TOML"),
    })
}

/// The key that a line sets, without quotes around it.
pub(super) fn name(line: &str) -> Option<&str> {
    as_name(line.split_once(['=', ':'])?.0)
}

pub(super) fn as_name(name: &str) -> Option<&str> {
    let name = name.trim();
    let is_name = |char: char| char.is_alphanumeric() || "_-.".contains(char);
    // A member in a list begins with its number.
    let is_key = !name.is_empty() && name.chars().all(is_name) && !name.starts_with(|char: char| char.is_ascii_digit());
    is_key.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_often_write_is_named_with_its_place() {
        for (statement, why, at) in [
            ("; the node", "TOML comments start with #", ";"),
            ("id = 1 // the node", "a comment that does not start with #", "1 // the node"),
            ("listen = “127.0.0.1:9081”", "the typographic quote “", "“"),
            ("id =\u{a0}1", "non-ASCII space (U+00A0)", "\u{a0}"),
            ("[raft", "is missing the ]", "[raft"),
            ("id: 3", "is missing an equals sign; write id = 3", "id: 3"),
            ("id", "has no value; write KEY = VALUE", "id"),
            ("id = # the node", "has no value", "# the node"),
            ("id = = 3", "two equals signs", "= 3"),
            ("listen = 127.0.0.1:9081 # here", "must be quoted: \"127.0.0.1:9081\"", "127.0.0.1:9081 # here"),
            ("lease_reads = True", "must be written as true in TOML", "True"),
            ("lease_reads = yes", "must be written as true in TOML", "yes"),
            ("bytes = 1,000,000", "must be written as 1000000 in TOML", "1,000,000"),
            ("bytes = 16MiB", "is not a number; if it is a string, quote it: \"16MiB\"", "16MiB"),
            ("id = 007", "must be written as 7 in TOML", "007"),
            ("data_dir = \"C:\\data\"", "use single quotes instead: 'C:\\data'", "\"C:\\data\""),
            ("data_dir = \"data", "is missing the closing \"", "\"data"),
            ("peers = [\"1=a:1\",", "is missing the closing ]", "[\"1=a:1\","),
            ("id = 1 listen = 2", "is on the same line as another key", "1 listen = 2"),
        ] {
            let (found, place) = find(statement).unwrap_or_else(|| panic!("{statement}"));
            assert!(found.contains(why), "{statement}: {found}");
            assert_eq!(&statement[place], at, "{statement}");
        }
        for sound in ["peers = [\n1 2\n]", "id = 4", "lease_reads = true # here"] {
            assert_eq!(find(sound), None, "{sound}");
        }
    }
}
