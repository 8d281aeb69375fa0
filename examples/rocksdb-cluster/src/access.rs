//! Decides who may call the server: the admin may do everything, and the application may only use the documents.

use std::ffi::OsString;
use std::path::Path;

use d_engine::NodeBuilder;
use d_engine::access::{AccessAction, AccessRequest, AccessToken, AccessVerdict};
use d_engine::state_machine::SnapshotChecksum;
use subtle::ConstantTimeEq as _;

const ADMIN: &str = "DOCUMENTS_ADMIN_TOKEN";
const APP: &str = "DOCUMENTS_APP_TOKEN";

/// The SHA-256 hashes of the tokens. They have one length, so the time of a comparison reveals nothing about a token.
#[derive(Clone, Copy)]
pub(crate) struct Tokens {
    admin: SnapshotChecksum,
    app: Option<SnapshotChecksum>,
}

impl Tokens {
    /// Reads the tokens that the environment names. Returns `None` if it names none, which leaves the server open.
    pub(crate) fn load(variable: impl Fn(&str) -> Option<OsString>) -> Result<Option<Self>, String> {
        match (hash_of(ADMIN, &variable)?, hash_of(APP, &variable)?) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(format!("nobody could manage the cluster; set {ADMIN} or {ADMIN}_FILE too")),
            (Some(admin), Some(app)) if admin == app => {
                Err("the application would be an admin, because both tokens are equal; give each its own".to_owned())
            }
            (Some(admin), app) => Ok(Some(Self { admin, app })),
        }
    }

    pub(crate) fn guard(self, node: NodeBuilder) -> NodeBuilder {
        node.authorize(move |request| self.decide(request))
    }

    fn decide(&self, request: &AccessRequest<'_>) -> AccessVerdict {
        let Some(token) = request.token else { return AccessVerdict::Unauthenticated };
        let given = SnapshotChecksum::of(token.as_bytes());
        let is_given = |known: &SnapshotChecksum| bool::from(<[u8]>::ct_eq(known.as_ref(), given.as_ref()));
        match (is_given(&self.admin), self.app.as_ref().is_some_and(is_given)) {
            (true, _) => AccessVerdict::Allow("admin".into()),
            (_, true) => AccessVerdict::allow_if(
                matches!(request.action, AccessAction::Command(_) | AccessAction::Query(_) | AccessAction::Status),
                "app",
            ),
            _ => AccessVerdict::Unauthenticated,
        }
    }
}

/// Hashes the token in the variable `name`, or in the file that `name`_FILE names. An empty one is an error, because it usually comes
/// from a secret that is missing.
fn hash_of(name: &str, variable: impl Fn(&str) -> Option<OsString>) -> Result<Option<SnapshotChecksum>, String> {
    let file_name = format!("{name}_FILE");
    let (place, text) = match (variable(name), variable(&file_name)) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(format!("both {name} and {file_name} are set; unset one")),
        (Some(text), None) => (name.to_owned(), text.to_string_lossy().into_owned()),
        (None, Some(path)) => {
            let place = format!("{} ({file_name})", Path::new(&path).display());
            let text = std::fs::read_to_string(&path).map_err(|error| format!("cannot read {place}: {error}"))?;
            (place, text)
        }
    };
    // Clients trim their tokens in the same way.
    let token = AccessToken::parse_any(&text).map_err(|error| format!("{place}: {error}"))?;
    Ok(Some(SnapshotChecksum::of(token.reveal().as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(variables: &[(&str, &str)]) -> Result<Option<Tokens>, String> {
        Tokens::load(|name| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| value.into()))
    }

    #[test]
    fn each_token_has_its_rights_however_it_was_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for saved in ["root", "root\n", "\u{feff}root\r\n"] {
            std::fs::write(&file, saved).unwrap();
            let variables = [("DOCUMENTS_ADMIN_TOKEN_FILE", file.path().to_str().unwrap()), (APP, "user\r\n")];
            let tokens = load(&variables).unwrap().unwrap();
            let decide = |token, action| tokens.decide(&AccessRequest::new(token, action));
            for (action, is_for_app) in [
                (AccessAction::Command(b""), true),
                (AccessAction::Query(b""), true),
                (AccessAction::Status, true),
                (AccessAction::Monitor, false),
                (AccessAction::Backup, false),
                (AccessAction::Admin, false),
            ] {
                assert_eq!(decide(Some("root"), action), AccessVerdict::Allow("admin".into()));
                assert_eq!(decide(Some("user"), action), AccessVerdict::allow_if(is_for_app, "app"));
                for token in [None, Some(""), Some("roo")] {
                    assert_eq!(decide(token, action), AccessVerdict::Unauthenticated);
                }
            }
        }
    }

    #[test]
    fn a_mistake_in_the_tokens_never_leaves_the_server_open() {
        assert!(load(&[]).unwrap().is_none());
        for (variables, cause) in [
            (&[(ADMIN, "")][..], "expected one token"),
            (&[(ADMIN, "one\ntwo")], "expected one token"),
            (&[(APP, "user")], "nobody could manage"),
            (&[(ADMIN, "same"), (APP, "same\n")], "both tokens are equal"),
            (&[("DOCUMENTS_ADMIN_TOKEN_FILE", "missing")], "cannot read missing"),
            (&[(ADMIN, "root"), ("DOCUMENTS_ADMIN_TOKEN_FILE", "file")], "unset one"),
        ] {
            let error = load(variables).err().unwrap();
            assert!(error.contains(cause), "{error}");
        }
    }
}
