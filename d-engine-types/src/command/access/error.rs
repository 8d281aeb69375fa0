//! Access control errors: denied requests and rejected changes to the settings.

use std::fmt;

use super::super::codec::codec;
use super::super::{KeySpan, KvReject};
use super::name::{access_command, shown_name};
use super::permissions::shown;

/// The reason why access control rejected a request or a change to its settings. It never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessError {
    /// Access control is on, and the request has no token.
    NoToken,
    /// The token is not valid for any user, or has been replaced or has expired.
    WrongToken {
        /// The user named in the token, or empty if the token is malformed or a program's authorizer has refused it.
        user: String,
    },
    /// The user lacks the required permission.
    Denied {
        /// The user.
        user: String,
        /// The permission that the request requires.
        needed: String,
        /// The permissions that the user has.
        has: String,
        /// The command that grants the missing permission, or empty if a program's authorizer withholds it.
        grant: String,
    },
    /// Only cluster nodes may make this request.
    NodesOnly,
    /// Access control is already on.
    AlreadyOn,
    /// There is no such user.
    UserNotFound {
        /// The name.
        user: String,
    },
    /// The change would remove the last admin, leaving nobody able to change the settings.
    LastAdmin {
        /// The user.
        user: String,
    },
    /// The user has no grant for exactly these keys.
    GrantNotFound {
        /// The user.
        user: String,
        /// The keys.
        keys: String,
    },
    /// The user or role name is not valid.
    InvalidName {
        /// The maximum name length, in bytes.
        limit: u64,
    },
    /// The change would exceed the limit on users, roles, grants or secrets.
    TooMany {
        /// The kind of item that is limited.
        what: String,
        /// The maximum number allowed.
        limit: u64,
    },
    /// A user with this name already exists.
    UserExists {
        /// The name.
        user: String,
    },
    /// A role with this name already exists.
    RoleExists {
        /// The name.
        role: String,
    },
    /// There is no such role.
    RoleNotFound {
        /// The name.
        role: String,
    },
    /// The user does not have the role.
    RoleNotAssigned {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
}

codec! { enum AccessError "{}: access control error of kind" {
    1 = NoToken,
    2 = WrongToken { user },
    3 = Denied { user, needed, has, grant },
    4 = NodesOnly,
    5 = AlreadyOn,
    6 = UserNotFound { user },
    7 = LastAdmin { user },
    8 = GrantNotFound { user, keys },
    9 = InvalidName { limit },
    10 = TooMany { what, limit },
    11 = UserExists { user },
    12 = RoleExists { role },
    13 = RoleNotFound { role },
    14 = RoleNotAssigned { user, role },
} }

impl AccessError {
    /// Creates the error for a `user` who has no grant for exactly `span`.
    pub fn grant_not_found(user: &str, span: &KeySpan) -> Self {
        Self::GrantNotFound { user: user.to_owned(), keys: shown(span) }
    }

    /// Returns whether authentication failed. A different token may help; more permissions will not.
    pub fn is_about_token(&self) -> bool {
        matches!(self, Self::NoToken | Self::WrongToken { .. })
    }

    /// Returns whether the caller lacks permission for the request.
    pub fn is_about_rights(&self) -> bool {
        matches!(self, Self::Denied { .. } | Self::NodesOnly)
    }

    /// Describes the error, without the suggested command.
    pub fn cause(&self) -> String {
        match self {
            Self::NoToken => {
                "access control is on, but the request has no token; pass a token with Client::with_token in \
                 Rust, or in the gRPC metadata as `authorization: Bearer TOKEN`"
                    .to_owned()
            }
            Self::WrongToken { user } if user.is_empty() => {
                "the token was not recognized; use it exactly as it was issued for this cluster. A token from \
                 `d-engine access` is a user name, a dot and 64 hexadecimal digits"
                    .to_owned()
            }
            Self::WrongToken { user } => format!(
                "the token is not valid for user {}: the token was replaced, has expired or belongs to another \
                 cluster, or the user was removed",
                shown_name(user)
            ),
            Self::Denied { user, needed, has, .. } => {
                let user = shown_name(user);
                format!("permission denied for user {user}: the request requires {needed}, but {user} has {has}")
            }
            Self::NodesOnly => "only cluster nodes may make this request, but it came from a client".to_owned(),
            Self::AlreadyOn => "access control is already on".to_owned(),
            Self::UserExists { user } => format!("user {} already exists", shown_name(user)),
            Self::RoleExists { role } => format!("role {} already exists", shown_name(role)),
            Self::RoleNotFound { role } => format!("role {} does not exist", shown_name(role)),
            Self::RoleNotAssigned { user, role } => {
                format!("user {} does not have the role {}", shown_name(user), shown_name(role))
            }
            Self::UserNotFound { user } => format!("user {} does not exist", shown_name(user)),
            Self::LastAdmin { user } => format!(
                "{} is the last admin, and access control requires at least one; add another admin first, or turn \
                 access control off",
                shown_name(user)
            ),
            Self::GrantNotFound { user, keys } => {
                format!("user {} has no grant that exactly matches {keys}", shown_name(user))
            }
            Self::InvalidName { limit } => format!("invalid user or role name: a name must be 1 to {limit} bytes long"),
            Self::TooMany { what, limit } => format!("too many {what}; the maximum is {limit}"),
        }
    }

    /// Returns the command that an admin can run to fix the error, if there is one.
    pub fn remedy(&self) -> Option<String> {
        let command = |rest: &str| Some(format!("d-engine access {rest}"));
        match self {
            Self::Denied { grant, .. } => (!grant.is_empty()).then(|| grant.clone()),
            // A program's authorizer issues its own tokens.
            Self::NoToken => None,
            Self::WrongToken { user } if !user.is_empty() => Some(access_command("token", user, "")),
            Self::LastAdmin { .. } => command("grant NAME --admin"),
            Self::RoleExists { .. } | Self::RoleNotFound { .. } | Self::RoleNotAssigned { .. } => None,
            Self::UserExists { .. } | Self::AlreadyOn | Self::UserNotFound { .. } | Self::GrantNotFound { .. } => {
                command("list")
            }
            Self::WrongToken { .. } | Self::NodesOnly | Self::InvalidName { .. } | Self::TooMany { .. } => None,
        }
    }
}

impl fmt::Display for AccessError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause())?;
        self.remedy().map_or(Ok(()), |command| write!(f, "; an admin can run: {command}"))
    }
}

impl std::error::Error for AccessError {}

impl From<AccessError> for KvReject {
    fn from(why: AccessError) -> Self {
        Self::Access(why)
    }
}
