//! Derives a user's token from a password. Replicas keep the salt and the token's hash, never password or token.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use d_engine::command::{AccessSecret, MAX_USERS, format_token};
use d_engine_core::sync::lock;
use ring::pbkdf2;
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;
use tonic::Code;

use crate::backend::{Backend, Result, blocking, errors};

/// Of PBKDF2-HMAC-SHA256.
const ROUNDS: u32 = 600_000;
const PASSWORD_BYTES_MAX: usize = 1_024;
/// A password that waits longer behind others is refused.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// What is stored for a new password.
pub(super) async fn secret(backend: &Backend, user: &str, password: String) -> Result<AccessSecret> {
    let mut salt = [0; 32];
    getrandom::fill(&mut salt)
        .map_err(|error| errors::own(Code::Internal, format!("cannot generate a random salt: {error}")))?;
    let token = derive(backend, user, password, salt, ROUNDS).await?;
    Ok(AccessSecret::Password { salt, rounds: ROUNDS, sha256: *AccessSecret::of_token(&token).sha256() })
}

/// The user's token, if the password is right. A token from `d-engine access` serves as a password too.
pub(super) async fn log_in(backend: &Backend, user: &str, password: String) -> Result<String> {
    let control = backend.control.as_ref().filter(|control| control.version() != 0).ok_or(errors::AUTH_OFF)?;
    let is_valid = |token: &str| control.authenticate(Some(token)).is_ok_and(|(_, found)| found.user() == user);
    if is_valid(&password) {
        return Ok(password);
    }
    if password.is_empty() {
        return Err(errors::LOGIN_FAILED.into());
    }
    // An unknown user takes as long as a wrong password.
    let (salt, rounds) = control.password_parameters(user).unwrap_or(([0; 32], ROUNDS));
    let login = login_of(salt, &password);
    let token = derive(backend, user, password, salt, rounds).await?;
    if !is_valid(&token) {
        return Err(errors::LOGIN_FAILED.into());
    }
    let mut logins = lock(&backend.logins);
    if logins.len() >= MAX_USERS {
        logins.clear();
    }
    logins.insert(login, token.clone());
    Ok(token)
}

fn login_of(salt: [u8; 32], password: &str) -> [u8; 32] {
    Sha256::new_with_prefix(salt).chain_update(password).finalize().into()
}

async fn derive(backend: &Backend, user: &str, password: String, salt: [u8; 32], rounds: u32) -> Result<String> {
    if password.len().max(user.len()) > PASSWORD_BYTES_MAX {
        return Err(errors::own(
            Code::InvalidArgument,
            format!("the user name or password is longer than {PASSWORD_BYTES_MAX} bytes"),
        ));
    }
    let rounds = NonZeroU32::new(rounds).ok_or(errors::LOGIN_FAILED)?;
    let (logins, user) = (Arc::clone(&backend.logins), user.to_owned());
    let token = move || {
        // Looked up in turn with the wrong guesses: a quicker answer would let a guesser skip their cost.
        if let Some(token) = lock(&logins).get(&login_of(salt, &password)) {
            return token.clone();
        }
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &salt, password.as_bytes(), &mut key);
        format_token(&user, &key)
    };
    timeout(WAIT_MAX, blocking(&backend.hashes, token)).await.map_err(|_| errors::BUSY)?
}
