//! A token that follows its file.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::api::{AccessToken, ClientError, Result, text};
use crate::sync::lock;

const REREAD_AFTER: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct TokenFile {
    path: PathBuf,
    /// The last valid token, how often it has changed, and when the file was read.
    last: Mutex<(AccessToken, u64, Instant)>,
}

impl TokenFile {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let token = read(path)
            .map_err(|why| ClientError::malformed(format!("cannot read a token from {}: {why}", path.display())))?;
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Ok(Self { path, last: Mutex::new((token, 0, Instant::now())) })
    }

    /// Calls `f` with the token and the number of its changes. While the file is missing or half written, the last token stays.
    pub(crate) fn current<T>(&self, f: impl FnOnce(&AccessToken, u64) -> T) -> T {
        let (token, changes, read_at) = &mut *lock(&self.last);
        if read_at.elapsed() >= REREAD_AFTER {
            *read_at = Instant::now();
            // The results in a session belong to one user.
            if let Some(new) =
                read(&self.path).ok().filter(|new| new.user() == token.user() && new.reveal() != token.reveal())
            {
                (*token, *changes) = (new, *changes + 1);
            }
        }
        f(token, *changes)
    }
}

fn read(path: &Path) -> Result<AccessToken, Box<dyn std::error::Error>> {
    // Reading a pipe again would block.
    if !path.metadata()?.is_file() {
        return Err("it is not a regular file".into());
    }
    Ok(AccessToken::parse_any(&text::read(path)?)?)
}
