//! Who may do what: users with secrets and rights, and the changes of them that stand in the log.
//!
//! Secrets are stored as hashes only, and commands already carry the hash: neither log nor snapshots hold a token.

mod control;
mod error;
mod needs;
mod permissions;
mod role;

use std::fmt;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::codec::{self, Item, codec};
use super::{KeySpan, KvReject};
use crate::Result;
pub use control::AccessControl;
pub use error::AccessError;
pub use needs::AccessNeed;
pub use permissions::Permissions;
pub use role::{ADMIN_ROLE, AccessRole, MAX_ROLES, MAX_USER_ROLES, RoleChange};

/// The maximum length of a user name, in bytes.
pub const MAX_USER_LEN: usize = 128;
/// The maximum number of grants per user.
pub const MAX_GRANTS: usize = 1_024;
/// The maximum number of users.
pub const MAX_USERS: usize = 10_000;
/// The most secrets of a user.
const MAX_SECRETS: usize = 8;

/// A change to the access control settings.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessChange {
    /// Turns access control on and atomically makes `user` an admin with the given secrets. All sessions are closed, because
    /// their ids could be guessed.
    On {
        /// The admin's name. The user may already exist.
        user: String,
        /// The user's credentials, which replace any existing ones.
        secrets: Vec<AccessSecret>,
    },
    /// Turns access control off. Users are kept.
    Off,
    /// Grants permissions to a user. A new user is created with the given secrets; an existing user's secrets are unchanged.
    Grant {
        /// The user.
        user: String,
        /// The permissions to grant.
        rights: AccessRights,
        /// The secrets to use if the user is new.
        secrets: Vec<AccessSecret>,
    },
    /// Revokes permissions from a user. Each key range must match an existing grant exactly.
    Revoke {
        /// The user.
        user: String,
        /// The permissions to revoke.
        rights: AccessRights,
    },
    /// Removes a user.
    Remove {
        /// The user.
        user: String,
    },
    /// Replaces a user's secrets. The old ones stop working.
    SetSecrets {
        /// The user.
        user: String,
        /// The new secrets.
        secrets: Vec<AccessSecret>,
    },
    /// Creates a user with no permissions. The name must be unused.
    Add {
        /// The user.
        user: String,
        /// The user's credentials. If empty, the user can authenticate only with a certificate.
        secrets: Vec<AccessSecret>,
    },
    /// Turns access control on, like [`On`](AccessChange::On), without changing any user.
    Enable {
        /// A user who must have the role [`ADMIN_ROLE`].
        user: String,
    },
    /// Changes a role.
    Role {
        /// The role's name.
        role: String,
        /// The change.
        change: RoleChange,
    },
}

codec! { enum AccessChange "{}: change of the access settings of kind" {
    1 = On { user, secrets },
    2 = Off,
    3 = Grant { user, rights, secrets },
    4 = Revoke { user, rights },
    5 = Remove { user },
    6 = SetSecrets { user, secrets },
    7 = Add { user, secrets },
    8 = Enable { user },
    9 = Role { role, change },
} }

impl AccessChange {
    pub(super) fn check(&self) -> Result<(), KvReject> {
        let (user, rights, secrets) = match self {
            Self::Off => return Ok(()),
            Self::Role { role, change } => {
                check_user_name(role)?;
                return change.check();
            }
            Self::On { user, secrets } | Self::Add { user, secrets } | Self::SetSecrets { user, secrets } => {
                (user, None, &secrets[..])
            }
            Self::Grant { user, rights, secrets } => (user, Some(rights), &secrets[..]),
            Self::Revoke { user, rights } => (user, Some(rights), &[][..]),
            Self::Enable { user } | Self::Remove { user } => (user, None, &[][..]),
        };
        check_user_name(user)?;
        if secrets.len() > MAX_SECRETS {
            return Err(AccessError::TooMany { what: "secrets".into(), limit: MAX_SECRETS as u64 }.into());
        }
        if matches!(self, Self::On { .. } | Self::SetSecrets { .. }) && secrets.is_empty() {
            return Err(KvReject::Malformed { why: format!("no secret for user {user}") });
        }
        rights.map_or(Ok(()), AccessRights::check)
    }
}

/// Checks that `name` is a valid user name. Only ASCII letters, digits and `-_.@` are allowed, so that names need no escaping in
/// tokens, command lines or logs.
///
/// # Errors
/// Returns `InvalidName` if the name is not valid.
pub fn check_user_name(name: &str) -> Result<(), AccessError> {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || b"-_.@".contains(&c);
    // One that begins with a hyphen would be taken for a flag.
    if (1..=MAX_USER_LEN).contains(&name.len()) && name.bytes().all(is_plain) && !name.starts_with('-') {
        return Ok(());
    }
    Err(AccessError::InvalidName { limit: MAX_USER_LEN as u64 })
}

/// The permissions granted to a user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AccessRights {
    /// Whether the user has full access: all keys, membership, leadership, snapshots and the access control settings.
    pub admin: bool,
    /// Permissions on key ranges.
    pub grants: Vec<KeyGrant>,
}

codec! { struct AccessRights { grants, [admin] } }

/// Permissions on a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyGrant {
    /// The range of keys.
    pub span: KeySpan,
    /// Whether the keys may be read and watched.
    pub read: bool,
    /// Whether the keys may be set and deleted.
    pub write: bool,
}

impl KeyGrant {
    /// Creates a grant for the keys in `span`.
    pub const fn new(span: KeySpan, read: bool, write: bool) -> Self {
        Self { span, read, write }
    }
}

codec! { struct KeyGrant { span, [read, write] } }

impl Item for KeyGrant {
    const LEN_MIN: usize = 6;
}

impl AccessRights {
    /// Creates an empty set of permissions. Such a user can still request the status and use leases and sessions.
    pub const fn none() -> Self {
        Self { admin: false, grants: Vec::new() }
    }

    /// Adds read permission for the keys in `span`.
    #[must_use]
    pub fn read(mut self, span: KeySpan) -> Self {
        self.grants.push(KeyGrant { span, read: true, write: false });
        self
    }

    /// Adds read and write permission for the keys in `span`.
    #[must_use]
    pub fn write(mut self, span: KeySpan) -> Self {
        self.grants.push(KeyGrant { span, read: true, write: true });
        self
    }

    /// Adds admin permission.
    #[must_use]
    pub fn admin(mut self) -> Self {
        self.admin = true;
        self
    }

    fn check(&self) -> Result<(), KvReject> {
        if self.grants.len() > MAX_GRANTS {
            return Err(AccessError::TooMany { what: "grants".into(), limit: MAX_GRANTS as u64 }.into());
        }
        self.grants.iter().try_for_each(|grant| grant.span.check())
    }

    /// Adds the permissions in `other`. Grants for the same key range are merged.
    ///
    /// # Errors
    /// Returns `TooMany` if there would be too many grants. Nothing is added in that case.
    pub fn add(&mut self, other: &Self) -> Result<(), AccessError> {
        let mut grants = self.grants.clone();
        for new in &other.grants {
            match grants.iter_mut().find(|grant| grant.span == new.span) {
                Some(grant) => (grant.read, grant.write) = (grant.read || new.read, grant.write || new.write),
                None => grants.push(new.clone()),
            }
        }
        if grants.len() > MAX_GRANTS {
            return Err(AccessError::TooMany { what: "grants".into(), limit: MAX_GRANTS as u64 });
        }
        self.grants = grants;
        self.admin |= other.admin;
        Ok(())
    }

    /// Removes the permissions in `other`.
    ///
    /// # Errors
    /// Returns the first key range in `other` that has no matching grant. Nothing is removed in that case.
    pub fn remove(&mut self, other: &Self) -> Result<(), KeySpan> {
        let mut grants = self.grants.clone();
        for taken in &other.grants {
            let Some(grant) = grants.iter_mut().find(|grant| grant.span == taken.span) else {
                return Err(taken.span.clone());
            };
            (grant.read, grant.write) = (grant.read && !taken.read, grant.write && !taken.write);
        }
        grants.retain(|grant| grant.read || grant.write);
        self.grants = grants;
        self.admin &= !other.admin;
        Ok(())
    }
}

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
}

codec! { enum AccessSecret "{}: secret of kind" {
    1 = Token { sha256 },
    2 = Password { salt, rounds, sha256 },
} }

impl Item for AccessSecret {
    /// Every kind takes more; see [`Item::LEN_MIN`] before changing it.
    const LEN_MIN: usize = 2;
}

impl AccessSecret {
    /// Returns the hash of the token that this secret accepts.
    pub const fn sha256(&self) -> &[u8; 32] {
        let (Self::Token { sha256 } | Self::Password { sha256, .. }) = self;
        sha256
    }

    /// Creates the stored form of a token.
    pub fn of_token(token: &str) -> Self {
        Self::Token { sha256: Sha256::digest(token.as_bytes()).into() }
    }
}

impl fmt::Debug for AccessSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token { .. } => f.write_str("Token(…)"),
            Self::Password { .. } => f.write_str("Password(…)"),
        }
    }
}

/// A user, with permissions, credentials and roles.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessUser {
    /// The name.
    pub name: String,
    /// The user's permissions.
    pub rights: AccessRights,
    /// The user's credentials. Always empty in query responses.
    pub secrets: Vec<AccessSecret>,
    /// The user's roles, sorted by name. In query responses, `rights` includes the permissions of these roles.
    pub roles: Vec<String>,
}

codec! { struct AccessUser { name, rights, secrets, roles } }

impl Item for AccessUser {
    const LEN_MIN: usize = 13;
}

const USER: &str = "user of the key-value state machine";

/// The record of a user in a store: the envelope of a command with this tag.
#[derive(Debug)]
enum StoredUser {
    User(AccessUser),
}

codec! { enum StoredUser "{} of kind" {
    1 = User(user),
} }

impl AccessUser {
    /// Creates a user with no roles.
    pub const fn new(name: String, rights: AccessRights, secrets: Vec<AccessSecret>) -> Self {
        Self { name, rights, secrets, roles: Vec::new() }
    }

    /// Encodes the user for storage: the command envelope with tag 1, then `name grants options u8 secrets roles`, where option
    /// bit 0 means admin. A grant is `start end? options u8`, where bit 0 means read and bit 1 means write. A secret is a kind
    /// byte followed by its fields (1: token, `SHA-256`; 2: password, `salt rounds u32 SHA-256`).
    pub fn encode(&self) -> Bytes {
        codec::encode(&StoredUser::User(self.clone()))
    }

    /// Decodes the output of [`encode`](AccessUser::encode).
    ///
    /// # Errors
    /// Returns `Unsupported` for a newer version, an unknown kind or an unknown flag, and `Corrupt` for malformed bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        // Copied, because users are kept long, and slices would keep all that the bytes are part of.
        let StoredUser::User(user) = codec::decode(&Bytes::copy_from_slice(bytes), USER)?;
        Ok(user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_stand_on_a_command_line_and_in_a_token() {
        for name in ["a", "app-1", "ops@example.org", "x_y.z", &"n".repeat(MAX_USER_LEN)] {
            assert_eq!(check_user_name(name), Ok(()), "{name}");
        }
        for name in ["", "-x", "a b", "ä", "a\n", "a/b", &"n".repeat(MAX_USER_LEN + 1)] {
            assert!(check_user_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn rights_are_added_and_taken_away_by_the_keys_that_they_are_for() {
        let (a, b) = (KeySpan::prefix("a"), KeySpan::prefix("b"));
        let mut rights = AccessRights::none().read(a.clone());
        rights.add(&AccessRights::none().write(a.clone()).read(b.clone())).unwrap();
        assert_eq!(rights, AccessRights::none().write(a.clone()).read(b.clone()));
        let writing = KeyGrant { span: a.clone(), read: false, write: true };
        rights.remove(&AccessRights { admin: false, grants: vec![writing] }).unwrap();
        assert_eq!(rights, AccessRights::none().read(a.clone()).read(b.clone()));
        assert_eq!(rights.remove(&AccessRights::none().read(a).read(KeySpan::ALL)), Err(KeySpan::ALL));
        assert_eq!(rights.grants.len(), 2, "nothing was taken away");
    }

    #[test]
    fn a_secret_is_never_shown() {
        let user = AccessUser::new("u".into(), AccessRights::none(), vec![AccessSecret::of_token("u.secret")]);
        let shown = format!("{user:?}");
        assert!(shown.contains("Token(…)") && !shown.contains("secret:") && shown.len() < 200, "{shown}");
    }
}
