//! Keeps the advice in an error message separable from its cause.

use std::fmt;

const SEPARATOR: &str = ". What to do: ";

/// Advice for an operator, to be formatted directly after the cause of an error.
///
/// The variants of [`Error`](crate::Error) hold only text, so the advice is marked within it. A node that repairs the damage
/// automatically records the cause alone.
///
/// ```
/// use d_engine_types::{Error, Remedy};
///
/// let error = Error::corrupt(format!("log: wrong checksum{}", Remedy("replace the member")));
/// assert_eq!(Remedy::strip(&error.to_string()), "damaged data: log: wrong checksum");
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Remedy(pub &'static str);

impl Remedy {
    /// Returns a message without its remedy.
    pub fn strip(message: &str) -> &str {
        message.split_once(SEPARATOR).map_or(message, |(cause, _)| cause)
    }

    /// Returns whether a message has a remedy.
    pub fn is_in(message: &str) -> bool {
        message.contains(SEPARATOR)
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SEPARATOR}{}", self.0)
    }
}
