//! Users, their permissions, and the commands that change them.
//!
//! Commands carry only the hashes of secrets, so neither the log nor a snapshot contains a token.

mod control;
mod error;
mod name;
mod needs;
mod permissions;
mod role;
mod secret;

use bytes::Bytes;

use super::codec::{self, Item, codec};
use super::{KeySpan, KvReject};
use crate::Result;
pub use control::AccessControl;
pub use error::AccessError;
pub use name::{MAX_USER_LEN, check_user_name, format_token, shown_name, user_of_token};
pub use needs::AccessNeed;
pub use permissions::Permissions;
pub use role::{ADMIN_ROLE, AccessRole, MAX_ROLES, MAX_USER_ROLES, RoleChange};
pub use secret::{AccessSecret, unix_time_ms};

/// The maximum number of grants per user.
pub const MAX_GRANTS: usize = 1_024;
/// The maximum number of users.
pub const MAX_USERS: usize = 10_000;
/// The maximum number of secrets per user.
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
    /// Gives a user a new secret, and makes the existing ones expire after an overlap.
    RotateSecret {
        /// The user.
        user: String,
        /// The new secret.
        secret: AccessSecret,
        /// The proposer's time in milliseconds since the Unix epoch. Secrets that have expired by then are removed.
        now_ms: u64,
        /// The maximum time for which the existing secrets stay valid, in milliseconds.
        overlap_ms: u64,
    },
}

// The flag is part of the replicated bytes, so it cannot be dropped.
codec! { enum AccessChange "{}: access control change of kind" flag 0x80 if has_extended_name {
    1 = On { user, secrets },
    2 = Off,
    3 = Grant { user, rights, secrets },
    4 = Revoke { user, rights },
    5 = Remove { user },
    6 = SetSecrets { user, secrets },
    7 = Add { user, secrets },
    8 = Enable { user },
    9 = Role { role, change },
    10 = RotateSecret { user, secret, now_ms, overlap_ms },
} }

impl AccessChange {
    pub(super) fn check(&self) -> Result<(), KvReject> {
        self.names().try_for_each(check_user_name)?;
        match self {
            _ if self.secrets().len() > MAX_SECRETS => {
                Err(AccessError::TooMany { what: "secrets".into(), limit: MAX_SECRETS as u64 }.into())
            }
            Self::On { user, secrets } | Self::SetSecrets { user, secrets } if secrets.is_empty() => {
                Err(KvReject::Malformed { why: format!("no secret for user {}", shown_name(user)) })
            }
            Self::Grant { rights, .. } | Self::Revoke { rights, .. } => rights.check(),
            Self::Role { change: RoleChange::Grant(KeyGrant { span, .. }) | RoleChange::Revoke(span), .. } => {
                span.check()
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the change withdraws a credential or a permission.
    pub fn is_revocation(&self) -> bool {
        match self {
            Self::Remove { .. } | Self::Revoke { .. } | Self::SetSecrets { .. } => true,
            Self::Role { change, .. } => {
                matches!(change, RoleChange::Remove | RoleChange::Revoke(_) | RoleChange::Unassign(_))
            }
            _ => false,
        }
    }

    /// Whether a name is not [plain](name::is_plain), which the encoding flags.
    fn has_extended_name(&self) -> bool {
        !self.names().all(name::is_plain)
    }

    /// Returns the names of the user and the role that the change refers to.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let names = match self {
            Self::Off => [None, None],
            Self::Role { role, change: RoleChange::Assign(user) | RoleChange::Unassign(user) } => {
                [Some(role), Some(user)]
            }
            Self::Role { role, .. } => [Some(role), None],
            Self::On { user, .. }
            | Self::Grant { user, .. }
            | Self::Revoke { user, .. }
            | Self::Remove { user }
            | Self::SetSecrets { user, .. }
            | Self::Add { user, .. }
            | Self::Enable { user }
            | Self::RotateSecret { user, .. } => [None, Some(user)],
        };
        names.into_iter().flatten().map(String::as_str)
    }

    fn secrets(&self) -> &[AccessSecret] {
        match self {
            Self::On { secrets, .. }
            | Self::Grant { secrets, .. }
            | Self::SetSecrets { secrets, .. }
            | Self::Add { secrets, .. } => secrets,
            Self::RotateSecret { secret, .. } => std::slice::from_ref(secret),
            Self::Off | Self::Revoke { .. } | Self::Remove { .. } | Self::Enable { .. } | Self::Role { .. } => &[],
        }
    }
}

/// The permissions granted to a user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AccessRights {
    /// Whether the user has full access: all keys, membership, leadership, snapshots and the access control settings.
    pub admin: bool,
    /// Permissions on key ranges.
    pub grants: Vec<KeyGrant>,
    /// Whether the user may download snapshots, which contain all keys.
    pub backup: bool,
    /// Whether the user may read the host diagnostics of nodes.
    pub monitor: bool,
}

codec! { struct AccessRights { grants, [admin, backup, monitor] } }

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
        Self { admin: false, grants: Vec::new(), backup: false, monitor: false }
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

    /// Adds permission to download snapshots.
    #[must_use]
    pub fn backup(mut self) -> Self {
        self.backup = true;
        self
    }

    /// Adds permission to read host diagnostics.
    #[must_use]
    pub fn monitor(mut self) -> Self {
        self.monitor = true;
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
        self.backup |= other.backup;
        self.monitor |= other.monitor;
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
        self.backup &= !other.backup;
        self.monitor &= !other.monitor;
        Ok(())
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
    /// The user's credentials. Query responses omit or [redact](AccessSecret::redacted) them.
    pub secrets: Vec<AccessSecret>,
    /// The user's roles, sorted by name. In query responses, `rights` includes the permissions of these roles.
    pub roles: Vec<String>,
}

codec! { struct AccessUser { name, rights, secrets, roles } }

impl Item for AccessUser {
    const LEN_MIN: usize = 13;
}

const USER: &str = "user record";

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

    /// Applies [`AccessChange::RotateSecret`]. Applying the same change again has no effect.
    ///
    /// # Errors
    /// Returns `TooMany` if the user would have too many valid secrets. Nothing is changed in that case.
    pub fn rotate_secret(&mut self, secret: AccessSecret, now_ms: u64, overlap_ms: u64) -> Result<(), AccessError> {
        let others = self.secrets.iter().filter(|other| other.sha256() != secret.sha256());
        let others = others.map(|other| other.expiring_by(now_ms.saturating_add(overlap_ms)));
        let mut secrets: Vec<_> = others.filter(|other| other.is_valid(|| now_ms)).collect();
        if secrets.len() >= MAX_SECRETS {
            return Err(AccessError::TooMany { what: "overlapping tokens".into(), limit: MAX_SECRETS as u64 });
        }
        secrets.push(secret);
        self.secrets = secrets;
        Ok(())
    }

    /// Encodes the user for storage: the command envelope with tag 1, then `name grants options u8 secrets roles`, where option
    /// bits 0 to 2 mean admin, backup and monitor. A grant is `start end? options u8`, where bit 0 means read and bit 1 means
    /// write. A secret is a kind byte followed by its fields (1: token, `SHA-256`; 2: password, `salt rounds u32 SHA-256`; 3 and 4:
    /// the same, followed by `expires_at_ms u64`).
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
    fn a_rotation_never_extends_a_secret_and_removes_expired_ones() {
        let token = |number: u64| AccessSecret::of_token(&number.to_string());
        let password = AccessSecret::Password { salt: [1; 32], rounds: 5, sha256: [2; 32] };
        let mut user = AccessUser::new("u".into(), AccessRights::none(), vec![password.clone()]);
        for _retry in 0..2 {
            user.rotate_secret(token(1), 100, 50).unwrap();
            assert_eq!(user.secrets, [password.expiring_by(150), token(1)]);
        }
        assert_eq!(user.secrets[0].password_parameters(), Some(([1; 32], 5)));
        user.rotate_secret(token(2), 120, 500).unwrap();
        assert_eq!(user.secrets, [password.expiring_by(150), token(1).expiring_by(620), token(2)]);
        user.rotate_secret(token(3), 150, 10).unwrap();
        assert_eq!(user.secrets, [token(1).expiring_by(160), token(2).expiring_by(160), token(3)]);
        (4..=8).for_each(|number| user.rotate_secret(token(number), 150, 10).unwrap());
        assert!(matches!(user.rotate_secret(token(9), 150, 10), Err(AccessError::TooMany { .. })));
        user.rotate_secret(token(9), 150, 0).unwrap();
        assert_eq!(user.secrets, [token(9)]);
    }

    #[test]
    fn rights_are_added_and_taken_away_by_the_keys_that_they_are_for() {
        let (a, b) = (KeySpan::prefix("a"), KeySpan::prefix("b"));
        let mut rights = AccessRights::none().read(a.clone());
        rights.add(&AccessRights::none().write(a.clone()).read(b.clone())).unwrap();
        assert_eq!(rights, AccessRights::none().write(a.clone()).read(b.clone()));
        let writing = KeyGrant { span: a.clone(), read: false, write: true };
        rights.remove(&AccessRights { grants: vec![writing], ..AccessRights::none() }).unwrap();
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
