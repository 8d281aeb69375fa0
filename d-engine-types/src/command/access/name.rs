//! User and role names: which are valid, and how they are written in tokens, messages and command lines.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::AccessError;

/// The maximum length of a user or role name, in bytes.
pub const MAX_USER_LEN: usize = 1_024;
/// The maximum length of a plain name.
const PLAIN_LEN_MAX: usize = 128;
/// The bytes of a name that are percent-encoded in a token. Changing the set would invalidate issued tokens.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'@');

/// Checks that `name` is a valid user or role name: any text of 1 to [`MAX_USER_LEN`] bytes.
///
/// # Errors
/// Returns `InvalidName` if the name is empty or too long.
pub fn check_user_name(name: &str) -> Result<(), AccessError> {
    if (1..=MAX_USER_LEN).contains(&name.len()) {
        return Ok(());
    }
    Err(AccessError::InvalidName { limit: MAX_USER_LEN as u64 })
}

/// Whether the name needs no escaping anywhere. This decides a flag in the encoding of `AccessChange`, so it must not change.
pub(super) fn is_plain(name: &str) -> bool {
    (1..=PLAIN_LEN_MAX).contains(&name.len()) && percent_encoded(name) == name && !name.starts_with('-')
}

/// Formats a name for a message or a log line. A name with characters other than ASCII letters, digits and `-_.@` is quoted, and
/// its control characters are escaped.
pub fn shown_name(name: &str) -> Cow<'_, str> {
    if is_plain(name) { name.into() } else { format!("{name:?}").into() }
}

/// Formats a token: the user name, a dot and `secret` in hexadecimal. The name is percent-encoded, so that the token is a valid
/// HTTP header value.
pub fn format_token(user: &str, secret: &[u8; 32]) -> String {
    format!("{}.{}", percent_encoded(user), hex::encode(secret))
}

/// Returns the user name in a token, or `None` if the text does not start with an encoded name and a dot.
pub fn user_of_token(token: &str) -> Option<Cow<'_, str>> {
    let (encoded, _) = token.rsplit_once('.')?;
    let name = percent_decode_str(encoded).decode_utf8().ok()?;
    (check_user_name(&name).is_ok() && percent_encoded(&name) == encoded).then_some(name)
}

fn percent_encoded(name: &str) -> Cow<'_, str> {
    utf8_percent_encode(name, ESCAPED).into()
}

/// Formats `d-engine access VERB USER FLAGS` for a POSIX shell. `flags` is empty or starts with a space.
pub(super) fn access_command(verb: &str, user: &str, flags: &str) -> String {
    let is_printable = |c: char| matches!(c, '\'' | '"' | '\\') || c.escape_debug().len() == 1;
    let word = shlex::try_quote(user).ok().filter(|_| user.chars().all(is_printable)).unwrap_or("NAME".into());
    match user.starts_with('-') {
        true => format!("d-engine access {verb}{flags} -- {word}"),
        false => format!("d-engine access {verb} {word}{flags}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn any_text_up_to_the_limit_is_a_name() {
        for name in ["a", "system:apiserver", "etcd client", "/service/rw", "-x", "ä\n", &"n".repeat(MAX_USER_LEN)] {
            assert_eq!(check_user_name(name), Ok(()), "{name}");
        }
        assert!(check_user_name("").is_err() && check_user_name(&"n".repeat(MAX_USER_LEN + 1)).is_err());
    }

    #[test]
    fn a_name_stays_text_in_messages_and_commands() {
        assert_eq!(shown_name("ops@example.org"), "ops@example.org");
        assert_eq!(shown_name("a\n\u{1b}[2J\u{202e}\"ä"), r#""a\n\u{1b}[2J\u{202e}\"ä""#);
        let grant = |user| access_command("grant", user, " --admin");
        assert_eq!(grant("app"), "d-engine access grant app --admin");
        assert_eq!(grant("it's $(id)"), r#"d-engine access grant "it's "'$(id)' --admin"#);
        assert_eq!(grant("--admin"), "d-engine access grant --admin -- --admin");
        assert_eq!(grant("a\nb"), "d-engine access grant NAME --admin");
    }

    #[test]
    fn a_name_has_exactly_one_spelling_in_tokens() {
        assert!(format_token("a.b c%", &[0xab; 32]).starts_with("a.b%20c%25.abab"));
        let token = format_token("\0 !\"#$%&'()*+,-./09:;<=>?@AZ[\\]^_`az{|}~\u{7f}ä", &[0x0f; 32]);
        let name = "%00%20%21%22%23%24%25%26%27%28%29%2A%2B%2C-.%2F09%3A%3B%3C%3D%3E%3F@AZ%5B%5C%5D%5E_%60az%7B%7C%7D%7E%7F%C3%A4";
        assert_eq!(token, format!("{name}.{}", "0f".repeat(32)));
        for token in ["secret", ".secret", "a b.secret", "%61.secret", "a%3a.secret", "a%2.secret", "%FF.secret"] {
            assert_eq!(user_of_token(token), None, "{token}");
        }
    }

    proptest! {
        #[test]
        fn a_token_is_visible_ascii_and_names_its_user(user in "(?s).{1,40}") {
            let token = format_token(&user, &[7; 32]);
            prop_assert!(token.bytes().all(|byte| byte.is_ascii_graphic()));
            prop_assert_eq!(user_of_token(&token).map(Cow::into_owned), Some(user));
        }
    }
}
