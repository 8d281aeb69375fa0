//! Hashed credentials and their expiry.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use sha2::{Digest as _, Sha256};

use super::super::codec::{Item, codec};

/// A user's credential in the hashed form that replicas store. The token or password itself is never stored.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessSecret {
    /// A token of 256 random bits.
    Token {
        /// The SHA-256 of the whole token. Unlike a password, a random token cannot be brute-forced, so a slow hash is
        /// unnecessary.
        sha256: [u8; 32],
    },
    /// A password. The user's token is derived from it with PBKDF2-HMAC-SHA256, so logging in writes nothing to the log. Neither
    /// the password nor the token can be recovered from the stored data.
    Password {
        /// The salt, chosen at random for each password.
        salt: [u8; 32],
        /// The number of PBKDF2 iterations.
        rounds: u32,
        /// SHA-256 of the derived token.
        sha256: [u8; 32],
    },
    /// A [`Token`](AccessSecret::Token) that expires.
    ExpiringToken {
        /// The SHA-256 of the whole token.
        sha256: [u8; 32],
        /// The expiry time, in milliseconds since the Unix epoch.
        expires_at_ms: u64,
    },
    /// A [`Password`](AccessSecret::Password) that expires.
    ExpiringPassword {
        /// The salt.
        salt: [u8; 32],
        /// The number of PBKDF2 iterations.
        rounds: u32,
        /// SHA-256 of the derived token.
        sha256: [u8; 32],
        /// The expiry time, in milliseconds since the Unix epoch.
        expires_at_ms: u64,
    },
}

codec! { enum AccessSecret "{}: secret of kind" {
    1 = Token { sha256 },
    2 = Password { salt, rounds, sha256 },
    3 = ExpiringToken { sha256, expires_at_ms },
    4 = ExpiringPassword { salt, rounds, sha256, expires_at_ms },
} }

impl Item for AccessSecret {
    /// Every kind is longer; see [`Item::LEN_MIN`] before changing it.
    const LEN_MIN: usize = 2;
}

impl AccessSecret {
    /// Creates the stored form of a token.
    pub fn of_token(token: &str) -> Self {
        Self::Token { sha256: Sha256::digest(token.as_bytes()).into() }
    }

    /// Returns the hash of the token that this secret accepts.
    pub const fn sha256(&self) -> &[u8; 32] {
        let (Self::Token { sha256 }
        | Self::Password { sha256, .. }
        | Self::ExpiringToken { sha256, .. }
        | Self::ExpiringPassword { sha256, .. }) = self;
        sha256
    }

    /// Returns the expiry time in milliseconds since the Unix epoch, or `None` if the secret never expires.
    pub const fn expires_at_ms(&self) -> Option<u64> {
        match self {
            Self::Token { .. } | Self::Password { .. } => None,
            Self::ExpiringToken { expires_at_ms, .. } | Self::ExpiringPassword { expires_at_ms, .. } => {
                Some(*expires_at_ms)
            }
        }
    }

    /// Makes the secret expire at `at_ms`, in milliseconds since the Unix epoch, unless it already expires earlier.
    #[must_use]
    pub fn expiring_by(&self, at_ms: u64) -> Self {
        let (sha256, expires_at_ms) = (*self.sha256(), self.expires_at_ms().map_or(at_ms, |own| own.min(at_ms)));
        match self.password_parameters() {
            Some((salt, rounds)) => Self::ExpiringPassword { salt, rounds, sha256, expires_at_ms },
            None => Self::ExpiringToken { sha256, expires_at_ms },
        }
    }

    /// Returns a token with the same expiry time and a hash of zeros, which is safe to return to a client.
    #[must_use]
    pub fn redacted(&self) -> Self {
        let blank = Self::Token { sha256: [0; 32] };
        self.expires_at_ms().map_or(blank.clone(), |at_ms| blank.expiring_by(at_ms))
    }

    /// Calls `now_ms` only if the secret has an expiry time.
    pub(super) fn is_valid(&self, now_ms: impl FnOnce() -> u64) -> bool {
        self.expires_at_ms().is_none_or(|at_ms| now_ms() < at_ms)
    }

    pub(super) const fn password_parameters(&self) -> Option<([u8; 32], u32)> {
        match self {
            Self::Password { salt, rounds, .. } | Self::ExpiringPassword { salt, rounds, .. } => Some((*salt, *rounds)),
            Self::Token { .. } | Self::ExpiringToken { .. } => None,
        }
    }
}

impl fmt::Debug for AccessSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.password_parameters().is_some() { "Password(…)" } else { "Token(…)" })?;
        self.expires_at_ms().map_or(Ok(()), |at_ms| write!(f, " until {at_ms}"))
    }
}

/// Returns the system time in milliseconds since the Unix epoch, the unit of expiry times. A state machine must not call this.
pub fn unix_time_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
