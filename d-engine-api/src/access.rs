//! Access control: tokens, and the methods that manage users and permissions.

use std::fmt;

use d_engine_core::command::{AccessChange, AccessError, AccessRights, AccessSecret, AccessUser, check_user_name};
use d_engine_core::{KvAnswer, KvCommand, KvOutcome, KvQuery};

use super::key_value::{another_answer, another_outcome};
use super::{ClientError, KeyValue, ReadMode, Result};

/// Random bytes of a token's secret.
const SECRET_LEN: usize = 32;

/// A user's bearer token: the user name, a dot and 256 random bits.
///
/// Anyone who has the token can act as that user. The cluster stores only its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken(String);

impl AccessToken {
    /// Generates a token for `user`. The token is valid once the cluster has stored its hash.
    ///
    /// # Errors
    /// Fails if the user name is invalid or the operating system cannot provide random numbers.
    pub fn generate(user: &str) -> Result<Self> {
        check_user_name(user)?;
        let mut secret = [0; SECRET_LEN];
        getrandom::fill(&mut secret).map_err(|error| {
            ClientError::unavailable(format!("failed to get random numbers from the operating system: {error}"))
        })?;
        let digits: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self(format!("{user}.{digits}")))
    }

    /// Parses a token as printed by `d-engine access`.
    ///
    /// A leading byte-order mark and surrounding whitespace are ignored, so the content of a token file can be passed
    /// as is.
    ///
    /// # Errors
    /// Fails if the text is not a token. The error does not include the text.
    pub fn parse(text: &str) -> Result<Self> {
        let token = text.trim_start_matches('\u{feff}').trim();
        let parts = token.rsplit_once('.').filter(|(user, secret)| {
            let is_digit = |c: u8| c.is_ascii_digit() || (b'a'..=b'f').contains(&c);
            check_user_name(user).is_ok() && secret.len() == 2 * SECRET_LEN && secret.bytes().all(is_digit)
        });
        if parts.is_none() {
            return Err(AccessError::WrongToken { user: String::new() }.into());
        }
        Ok(Self(token.to_owned()))
    }

    /// Returns the name of the user that the token belongs to.
    pub fn user(&self) -> &str {
        self.0.rsplit_once('.').map_or("", |(user, _)| user)
    }

    /// Returns the token, including its secret. Store it where only its user can read it.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    #[doc(hidden)]
    pub fn secrets(&self) -> Vec<AccessSecret> {
        vec![AccessSecret::of_token(&self.0)]
    }
}

/// Omits the secret.
impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessToken({}.…)", self.user())
    }
}

/// The users of a cluster and their permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessList {
    /// Whether access control is on. While it is off, every client has full access.
    pub is_on: bool,
    /// All users, sorted by name.
    pub users: Vec<AccessUser>,
}

/// Access control.
///
/// While access control is on, a `Client` needs an admin's token to call these methods. A node in this
/// process needs no token for any request.
impl KeyValue {
    /// Turns access control on and makes the user of `admin` an admin, atomically.
    ///
    /// From then on, every client request requires a token. It is safe to retry with the same token.
    ///
    /// Upgrade every member to a version with access control first. The request is rejected if a member is known to be
    /// older; an older member that receives the command anyway stops.
    ///
    /// # Errors
    /// `Rejected` with `AlreadyOn`, or with `Unsupported` if a member runs an older version.
    pub async fn access_on(&self, admin: &AccessToken) -> Result<()> {
        let user = admin.user().to_owned();
        self.change_access(AccessChange::On { user, secrets: admin.secrets() }).await.map(drop)
    }

    /// Turns access control off, which gives full access to anyone who can reach a node. Existing users are kept.
    pub async fn access_off(&self) -> Result<()> {
        self.change_access(AccessChange::Off).await.map(drop)
    }

    /// Grants permissions to a user, creating the user if necessary.
    ///
    /// Returns the token of a newly created user, or `None` if the user already existed. The token cannot be retrieved
    /// later.
    pub async fn access_grant(&self, user: &str, rights: AccessRights) -> Result<Option<AccessToken>> {
        let token = AccessToken::generate(user)?;
        let change = AccessChange::Grant { user: user.to_owned(), rights, secrets: token.secrets() };
        Ok(self.change_access(change).await?.then_some(token))
    }

    /// Revokes permissions from a user. Each permission must name exactly the keys that it was granted for.
    ///
    /// # Errors
    /// `Rejected` with `UserNotFound`, `GrantNotFound` or `LastAdmin`.
    pub async fn access_revoke(&self, user: &str, rights: AccessRights) -> Result<()> {
        self.change_access(AccessChange::Revoke { user: user.to_owned(), rights }).await.map(drop)
    }

    /// Removes a user. Its later requests are rejected and its watches are cancelled.
    ///
    /// # Errors
    /// `Rejected` with `UserNotFound` or `LastAdmin`.
    pub async fn access_remove(&self, user: &str) -> Result<()> {
        self.change_access(AccessChange::Remove { user: user.to_owned() }).await.map(drop)
    }

    /// Issues a new token for a user and invalidates the old one.
    ///
    /// # Errors
    /// `Rejected` with `UserNotFound`.
    pub async fn access_token(&self, user: &str) -> Result<AccessToken> {
        let token = AccessToken::generate(user)?;
        self.change_access(AccessChange::SetSecrets { user: user.to_owned(), secrets: token.secrets() }).await?;
        Ok(token)
    }

    /// Lists all users and their permissions, with a linearizable read.
    pub async fn access_list(&self) -> Result<AccessList> {
        match self.ask(KvQuery::Access, ReadMode::Linearizable).await? {
            (_, KvAnswer::Access { is_on, users, .. }) => Ok(AccessList { is_on, users }),
            _ => Err(another_answer()),
        }
    }

    async fn change_access(&self, change: AccessChange) -> Result<bool> {
        match self.propose(KvCommand::Access(change)).await? {
            (_, KvOutcome::AccessChanged { created, .. }) => Ok(created),
            _ => Err(another_outcome()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_however_its_file_was_saved_and_shown_never() {
        let token = AccessToken::generate("ops@example.org").unwrap();
        assert_eq!(token.user(), "ops@example.org");
        let text = token.reveal();
        for saved in [text.to_owned(), format!("{text}\n"), format!("\u{feff}{text}\r\n"), format!("\n  {text} \n\n")] {
            assert_eq!(AccessToken::parse(&saved), Ok(token.clone()));
        }
        assert_ne!(AccessToken::generate("ops@example.org").unwrap(), token);
        assert_eq!(format!("{token:?}"), "AccessToken(ops@example.org.…)");
        let cut = &text[..text.len() - 1];
        for wrong in ["", "secret", cut, &format!("{text}\n{text}"), &format!("a b{}", &text[15..])] {
            let error = AccessToken::parse(wrong).unwrap_err().to_string();
            assert!(error.contains("64 hexadecimal digits") && !error.contains(&text[20..40]), "{error}");
        }
        assert!(AccessToken::generate("no name").is_err());
    }
}
