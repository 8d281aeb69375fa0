//! Escapes text from users and peers for messages.

use std::borrow::Cow;

/// Escapes the characters that could control a terminal, start a forged line or hide text. Escaping twice changes nothing more.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return Cow::Borrowed(text);
    }
    let escaped = |char: char| if is_unprintable(char) { char.escape_default().to_string() } else { char.to_string() };
    Cow::Owned(text.chars().map(escaped).collect())
}

/// Control characters, line separators, and the invisible characters that change the direction of text.
fn is_unprintable(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_characters_are_escaped() {
        let escaped = printable("größe \"a\"\u{1b}[2J\r\n\u{9b}\u{202e}:1");
        assert_eq!(escaped, r#"größe "a"\u{1b}[2J\r\n\u{9b}\u{202e}:1"#);
        assert_eq!(printable(&escaped), escaped);
    }
}
