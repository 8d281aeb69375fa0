//! Roles: named sets of permissions that users share.

use bytes::Bytes;

use super::super::KeySpan;
use super::super::codec::{self, Item, codec};
use super::KeyGrant;
use crate::Result;

/// The role that makes its users admins. It can be assigned without being created first.
pub const ADMIN_ROLE: &str = "root";
/// The maximum number of roles.
pub const MAX_ROLES: usize = 10_000;
/// The maximum number of roles per user.
pub const MAX_USER_ROLES: usize = 256;

/// A named set of key permissions, shared by every user who has the role.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessRole {
    /// The role's name, which follows the same rules as a user name.
    pub name: String,
    /// Permissions on key ranges.
    pub grants: Vec<KeyGrant>,
}

codec! { struct AccessRole { name, grants } }

impl Item for AccessRole {
    const LEN_MIN: usize = 8;
}

#[derive(Debug)]
enum StoredRole {
    Role(AccessRole),
}

codec! { enum StoredRole "{} of kind" {
    1 = Role(role),
} }

impl AccessRole {
    /// Creates a role.
    pub const fn new(name: String, grants: Vec<KeyGrant>) -> Self {
        Self { name, grants }
    }

    /// Encodes the role for storage: the command envelope with tag 1, then `name grants`.
    pub fn encode(&self) -> Bytes {
        codec::encode(&StoredRole::Role(self.clone()))
    }

    /// Decodes the output of [`encode`](AccessRole::encode), copying `bytes`.
    ///
    /// # Errors
    /// Returns `Unsupported` for a newer version, an unknown kind or an unknown flag, and `Corrupt` for malformed bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let StoredRole::Role(role) = codec::decode(&Bytes::copy_from_slice(bytes), "role record")?;
        Ok(role)
    }
}

/// A change to one role.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoleChange {
    /// Creates the role with no permissions.
    Add,
    /// Deletes the role and removes it from its users.
    Remove,
    /// Sets the permissions for exactly this key range.
    Grant(KeyGrant),
    /// Removes the grant for exactly these keys.
    Revoke(KeySpan),
    /// Assigns the role to this user.
    Assign(String),
    /// Removes the role from this user.
    Unassign(String),
}

codec! { enum RoleChange "{}: change of a role of kind" {
    1 = Add,
    2 = Remove,
    3 = Grant(grant),
    4 = Revoke(span),
    5 = Assign(user),
    6 = Unassign(user),
} }
