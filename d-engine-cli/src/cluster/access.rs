//! access: who may do what, and the tokens that prove who somebody is.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use d_engine_net::{AccessRights, AccessToken, AccessUser, ClientError, KeyGrant, KeySpan};
use serde_json::{Value, json};

use crate::common::client::ClientArguments;
use crate::common::failure::{Exit, Failure, OrFail as _};
use crate::common::input::Spelling;
use crate::common::output::{Format, print_error, set_bytes};

/// The command that shows what has become of a change.
const CHECK: &str = "d-engine access list";

#[derive(Debug, Subcommand)]
pub(crate) enum Access {
    /// Turns access control on and prints the first admin's token; all subsequent requests require a token
    On {
        /// Name of the admin user
        #[arg(long, value_name = "NAME", default_value = "admin")]
        admin: String,
        #[command(flatten)]
        client: ClientArguments,
    },
    /// Turns access control off, which gives full access to anyone who can reach a node. Existing users are kept
    Off(ClientArguments),
    /// Lists users and their permissions
    List(ClientArguments),
    /// Grants permissions to a user. If the user does not exist, this command creates the user and prints a new token
    Grant(OfUser),
    /// Revokes permissions from a user; each prefix must match a granted prefix exactly. If no permission flag is given, the user
    /// is removed
    Revoke(OfUser),
    /// Issues and prints a new token for a user; the old token stops working
    Token {
        /// User name
        name: String,
        #[command(flatten)]
        client: ClientArguments,
    },
}

#[derive(Debug, Args)]
pub(crate) struct OfUser {
    /// User name
    name: String,
    /// Permission to read and watch keys with this prefix; '' matches every key. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    read: Vec<OsString>,
    /// Permission to read and write keys with this prefix; '' matches every key. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    write: Vec<OsString>,
    /// Full permissions: all keys, membership, leadership, snapshots and access control
    #[arg(long)]
    admin: bool,
    #[command(flatten)]
    spelling: Spelling,
    #[command(flatten)]
    client: ClientArguments,
}

impl OfUser {
    /// The rights that the flags name; `for_read` is what --read stands for, and `for_write` what --write does.
    fn rights(&mut self, for_read: (bool, bool), for_write: (bool, bool)) -> Result<AccessRights, Failure> {
        let mut rights = AccessRights::none();
        rights.admin = self.admin;
        for (prefixes, (read, write)) in [(&mut self.read, for_read), (&mut self.write, for_write)] {
            for prefix in std::mem::take(prefixes) {
                rights.grants.push(KeyGrant::new(KeySpan::prefix(self.spelling.bytes(prefix)?), read, write));
            }
        }
        Ok(rights)
    }
}

pub(crate) async fn access(command: Access) -> Result<(), Failure> {
    match command {
        Access::On { admin, client } => turn_on(&admin, &client).await,
        Access::Off(client) => {
            client.connect()?.access_off().await.or_check(CHECK)?;
            done(client.output, "access control is off: anyone who can reach a node has full access");
            Ok(())
        }
        Access::List(client) => list(&client).await,
        Access::Grant(mut of) => {
            let rights = of.rights((true, false), (true, true))?;
            match of.client.connect()?.access_grant(&of.name, rights).await.or_check(CHECK)? {
                Some(token) => print_token(&token, of.client.output),
                None => {
                    done(of.client.output, &format!("granted permissions to user {}; the token is unchanged", of.name))
                }
            }
            Ok(())
        }
        Access::Revoke(mut of) => {
            // Who may not read a key may not write it either; who may not write it may still read it.
            let rights = of.rights((true, true), (false, true))?;
            let client = of.client.connect()?;
            if rights == AccessRights::none() {
                client.access_remove(&of.name).await.or_check(CHECK)?;
                done(of.client.output, &format!("removed user {}", of.name));
            } else {
                client.access_revoke(&of.name, rights).await.or_check(CHECK)?;
                done(of.client.output, &format!("revoked permissions from user {}", of.name));
            }
            Ok(())
        }
        Access::Token { name, client } => {
            let token = client.connect()?.access_token(&name).await.or_check(CHECK)?;
            print_token(&token, client.output);
            Ok(())
        }
    }
}

async fn turn_on(admin: &str, client: &ClientArguments) -> Result<(), Failure> {
    let token = AccessToken::generate(admin).or_check(CHECK)?;
    let connection = client.connect()?;
    let mut turned = connection.access_on(&token).await;
    if turned == Err(ClientError::Unknown) {
        // If it is on by now, only the new token shows it.
        turned = connection.with_token(token.clone()).access_on(&token).await;
    }
    match turned {
        Ok(()) => {
            print_token(&token, client.output);
            if client.output == Format::Table {
                print_error("access control is on: every request now requires a token");
            }
            Ok(())
        }
        Err(ClientError::Unknown) => {
            // Without it nobody could get in if access control is on.
            print_token(&token, client.output);
            let why = "access control may or may not have been turned on. Keep the printed admin token, because you will \
                need it if access control is on";
            Err(Failure { exit: Exit::Unknown, ..Failure::new(why).next(CHECK) })
        }
        Err(error) => Err(error).or_check(CHECK),
    }
}

/// Standard output has the token alone, so that it can be sent to a file.
fn print_token(token: &AccessToken, format: Format) {
    let (user, text) = (token.user(), token.reveal());
    format.print(text, text, json!({ "user": user, "token": text }));
    if format == Format::Table {
        print_error(format_args!(
            "the token for user {user} is shown only once. Store it in a file that is readable only by its owner, and \
             pass that file with --token-file"
        ));
    }
}

fn done(format: Format, what: &str) {
    format.print(what, what, json!({ "done": what }));
}

async fn list(client: &ClientArguments) -> Result<(), Failure> {
    let list = client.connect()?.access_list().await.or_check(CHECK)?;
    let rows: Vec<_> = list.users.iter().map(|user| vec![user.name.clone(), rights(user, client.output)]).collect();
    if client.output == Format::Table {
        let state = if list.is_on { "on" } else { "off: anyone who can reach a node has full access" };
        print_error(format_args!("access control is {state}"));
    }
    client.output.print_rows(
        &["USER", "PERMISSIONS"],
        &rows,
        || json!({ "on": list.is_on, "users": list.users.iter().map(user_json).collect::<Value>() }),
    );
    Ok(())
}

fn rights(user: &AccessUser, format: Format) -> String {
    // Scripts may match the plain wording, so it must not change.
    let (all, none) =
        if format == Format::Plain { ("everything (admin)", "nothing with keys") } else { ("all (admin)", "none") };
    let admin = user.rights.admin.then(|| all.to_owned());
    let parts: Vec<_> = admin.into_iter().chain(user.rights.grants.iter().map(KeyGrant::to_string)).collect();
    if parts.is_empty() { none.to_owned() } else { parts.join(", ") }
}

fn user_json(user: &AccessUser) -> Value {
    let grant = |grant: &KeyGrant| {
        let mut json = json!({ "read": grant.read, "write": grant.write });
        match (grant.span.as_prefix(), &grant.span.end) {
            (Some(prefix), _) => set_bytes(&mut json, "prefix", prefix),
            (None, end) => {
                set_bytes(&mut json, "start", &grant.span.start);
                end.iter().for_each(|end| set_bytes(&mut json, "end", end));
            }
        }
        json
    };
    let grants: Value = user.rights.grants.iter().map(grant).collect();
    json!({ "name": user.name, "admin": user.rights.admin, "grants": grants })
}
