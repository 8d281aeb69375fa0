//! Bounds the text of stores and applications, and hides the secret options in it.
//!
//! The secrets belong to the process instead of a node, because neither `Display` nor a panic hook knows its node.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::fmt::Display;
use std::sync::RwLock;

use percent_encoding::percent_decode_str;

use crate::remedy::Remedy;
use crate::sync::{read_lock, write_lock};

/// Enough for any explanation. A database may append all of its contents.
const SHOWN_BYTES_MAX: usize = 2048;
/// A shorter secret is hidden only as a whole word, because it also occurs within unrelated words and numbers.
const DISTINCT_BYTES_MIN: usize = 6;

static SECRETS: RwLock<Secrets> = RwLock::new(Secrets(Vec::new()));

/// Replaces `value` with the name of its option from now on.
pub fn register_secret(option: &str, value: &str) {
    write_lock(&SECRETS).add(option, value);
}

/// Returns the beginning of `text` and its [`Remedy`], without secrets.
pub fn excerpt(text: impl Display) -> String {
    let text = text.to_string();
    let (cause, remedy) = text.split_at(Remedy::strip(&text).len());
    [cause, remedy].map(|part| read_lock(&SECRETS).hide(part, SHOWN_BYTES_MAX).into_owned()).concat()
}

/// Returns all of `text`, without secrets.
pub fn hide_secrets(text: &str) -> Cow<'_, str> {
    read_lock(&SECRETS).hide(text, usize::MAX)
}

/// Returns the message of a panic.
pub fn panic_message(payload: &(dyn std::any::Any + Send)) -> &str {
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// Returns the value of each `password=` or `pwd=` in a connection string.
pub fn password_parameters(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('=').filter_map(|(at, _)| {
        let name = text[..at].trim_end().rsplit(|char: char| !char.is_ascii_alphabetic()).next()?.to_ascii_lowercase();
        let value = text[at + 1..].trim_start();
        let value = match value.strip_prefix(['\'', '"']) {
            Some(quoted) => quoted.split(&value[..1]).next()?,
            None => value.split([' ', '\n', '&', ';', '"']).next()?,
        };
        (name.ends_with("password") || name == "pwd").then_some(value)
    })
}

/// Each text to hide and its replacement, longest first.
struct Secrets(Vec<(String, String)>);

impl Secrets {
    /// A client may quote its connection string in another form, so the password in it is also a secret on its own.
    fn add(&mut self, option: &str, value: &str) {
        let placeholder = format!("<storage.options.{option}>");
        let parts = [value.trim()].into_iter().chain(url_password(value)).chain(password_parameters(value));
        let forms = parts.flat_map(|part| {
            let quoted = format!("{part:?}");
            [
                part.to_owned(),
                quoted[1..quoted.len() - 1].to_owned(),
                percent_decode_str(part).decode_utf8_lossy().into_owned(),
            ]
        });
        // The placeholder maps to itself, so that a second pass changes nothing.
        for form in forms.chain([placeholder.clone()]) {
            if !form.is_empty() && self.0.iter().all(|(known, _)| *known != form) {
                self.0.push((form, placeholder.clone()));
            }
        }
        self.0.sort_by_key(|(secret, _)| Reverse(secret.len()));
    }

    /// Hides and truncates in one pass, so that the cut never leaves half of a secret.
    fn hide<'a>(&self, text: &'a str, bytes_max: usize) -> Cow<'a, str> {
        if text.len() <= bytes_max && !self.0.iter().any(|(secret, _)| text.contains(secret)) {
            return Cow::Borrowed(text);
        }
        let mut shown = String::new();
        let mut rest = text;
        while let Some(next) = rest.chars().next() {
            if shown.len() >= bytes_max {
                return Cow::Owned(shown + "… (truncated)");
            }
            let found = self.0.iter().find_map(|(secret, placeholder)| {
                let after = rest.strip_prefix(secret)?;
                let is_word = !shown.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric);
                (is_word || secret.len() >= DISTINCT_BYTES_MIN).then_some((placeholder.as_str(), after))
            });
            let (part, after) = found.unwrap_or_else(|| rest.split_at(next.len_utf8()));
            shown.push_str(part);
            rest = after;
        }
        Cow::Owned(shown)
    }
}

/// Returns the password of `scheme://user:password@host`. The scheme is optional.
fn url_password(url: &str) -> Option<&str> {
    let (credentials, _) = url.split_once("://").map_or(url, |(_, rest)| rest).rsplit_once('@')?;
    Some(credentials.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hide(secret: &str, text: &str, bytes_max: usize) -> String {
        let mut secrets = Secrets(Vec::new());
        secrets.add("url", secret);
        secrets.hide(text, bytes_max).into_owned()
    }

    #[test]
    fn a_cut_keeps_the_remedy() {
        let remedy = Remedy("replace the member");
        let shown = excerpt(format!("{}{remedy}", "x".repeat(2 * SHOWN_BYTES_MAX)));
        assert!(shown.ends_with(&format!("(truncated){remedy}")), "{shown}");
    }

    #[test]
    fn a_secret_is_hidden_in_the_forms_in_which_clients_quote_it() {
        for (secret, text, expected) in [
            ("db://a:hunter2@b/c\n", "no route to db://a:hunter2@b/c.", "no route to #."),
            ("db://a:hunter2@b", "db://a:hunter2@b:5432", "#:5432"),
            ("db://a:hunter%402@b", "password hunter@2, host b", "password #, host b"),
            ("host=b Password = 'hunter 2' user=a", "hunter 2 is wrong", "# is wrong"),
            ("db://b?pwd=hunter2&user=a", "hunter2 is wrong", "# is wrong"),
            ("hun\"ter2", r#"Config("hun\"ter2")"#, r##"Config("#")"##),
            ("test", "the latest password, test", "the latest password, #"),
            ("storage", "storage", "#"),
            ("", "unchanged", "unchanged"),
        ] {
            let shown = hide(secret, text, 100);
            assert_eq!(shown, expected.replace('#', "<storage.options.url>"));
            assert_eq!(hide(secret, &shown, 100), shown);
        }
    }

    #[test]
    fn a_cut_splits_neither_a_secret_nor_a_character() {
        for bytes_max in 0..60 {
            let shown = hide("HUNTER2", &"ä HUNTER2 ".repeat(100), bytes_max);
            assert!(!shown.contains('H') && shown.len() < 100 && shown.ends_with("(truncated)"), "{shown}");
        }
    }
}
