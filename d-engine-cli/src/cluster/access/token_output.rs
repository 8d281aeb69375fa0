//! Stores a new token before the cluster accepts it, so that lost output never invalidates the only working token.

use std::fs;
use std::io::{self, Write as _};
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use d_engine::command::shown_name;
use d_engine::storage::directory::{parent_of, sync_dir};
use d_engine_net::AccessToken;
use serde_json::json;

use crate::common::failure::{Exit, Failure};
use crate::common::output::{Format, print_error};
use crate::common::streams;

/// Where a new token is written.
#[derive(Debug, Args)]
pub(crate) struct TokenOutput {
    /// Writes the token to this file instead of standard output. The file is replaced atomically once the token is valid, so it
    /// can be the same file as --token-file
    #[arg(long, value_name = "FILE")]
    token_out: Option<PathBuf>,
}

impl TokenOutput {
    pub(super) fn is_file(&self) -> bool {
        self.token_out.is_some()
    }

    /// Stores `token`, and only then polls `activate`, which makes it valid.
    pub(super) async fn issue(
        &self,
        token: &AccessToken,
        format: Format,
        activate: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        match self.token_out.as_deref().filter(|path| *path != Path::new("-")) {
            Some(path) => to_file(path, token, format, activate).await,
            None => to_standard_output(token, format, activate).await,
        }
    }
}

async fn to_standard_output(
    token: &AccessToken,
    format: Format,
    activate: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let (user, text) = (token.user(), token.reveal());
    let line =
        if format == Format::Json { json!({ "user": user, "token": text }).to_string() } else { text.to_owned() };
    streams::data(format!("{line}\n").as_bytes())
        .and_then(|()| sync_standard_output())
        .map_err(|error| not_written("standard output", &error))?;
    activate.await.map_err(|failure| match failure.exit {
        Exit::Unknown => {
            with_note(failure, "Keep both the printed token and any old one until you know which is valid")
        }
        _ => with_note(failure, "The printed token is not valid"),
    })?;
    if format == Format::Table {
        print_error(format_args!(
            "the token for user {} is shown only once. Store it in a file that is readable only by its owner, and \
             pass that file with --token-file",
            shown_name(user)
        ));
    }
    Ok(())
}

#[cfg(unix)]
fn sync_standard_output() -> io::Result<()> {
    let kind = rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(io::stdout())?.st_mode);
    if kind == rustix::fs::FileType::RegularFile {
        rustix::fs::fsync(io::stdout())?;
    }
    Ok(())
}

#[cfg(windows)]
fn sync_standard_output() -> io::Result<()> {
    let output = fs::File::from(std::os::windows::io::AsHandle::as_handle(&io::stdout()).try_clone_to_owned()?);
    // A pipe also passes for a file, but has no modification time.
    let is_file = output.metadata().and_then(|it| it.modified()).is_ok_and(|at| at > std::time::UNIX_EPOCH);
    if is_file { output.sync_all() } else { Ok(()) }
}

async fn to_file(
    path: &Path,
    token: &AccessToken,
    format: Format,
    activate: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let shown = path.display().to_string();
    // A symbolic link is kept, and its target is replaced.
    let target = fs::canonicalize(path).or_else(|_| std::path::absolute(path));
    let (staged, target) =
        target.and_then(|target| Ok((stage(&target, token)?, target))).map_err(|error| not_written(&shown, &error))?;
    match activate.await {
        Ok(()) => {}
        Err(failure) if failure.exit == Exit::Unknown => {
            let note = format!(
                "The new token is in {}; if that token is accepted, move the file to {shown}",
                staged.display()
            );
            return Err(with_note(failure, &note));
        }
        Err(failure) => {
            let _ = fs::remove_file(&staged);
            return Err(failure);
        }
    }
    fs::rename(&staged, &target).map_err(|error| {
        let why = format!("cannot replace {shown}: {error}. The new token is valid, and is in {}", staged.display());
        Failure { exit: Exit::Unwritten, ..Failure::new(why) }
    })?;
    // If this fails, the token is still durable under its temporary name.
    let _ = sync_dir(parent_of(&target));
    let what = format!("wrote the token for user {} to {shown}", shown_name(token.user()));
    format.print(what, &shown, json!({ "user": token.user(), "token_file": shown }));
    Ok(())
}

/// Writes the token durably to a new file next to `target`. That file has the owner and mode of `target` if it exists, and is
/// otherwise readable only by its owner.
fn stage(target: &Path, token: &AccessToken) -> io::Result<PathBuf> {
    let existing = fs::metadata(target).ok();
    let is_file = existing.as_ref().is_none_or(fs::Metadata::is_file) && !target.to_string_lossy().ends_with('/');
    let (true, Some(dir), Some(name)) = (is_file, target.parent(), target.file_name()) else {
        return Err(io::Error::other("it is not a regular file"));
    };
    let mut file = tempfile::Builder::new().prefix(&format!("{}.new-", name.display())).tempfile_in(dir)?;
    if let Some(existing) = existing {
        #[cfg(unix)]
        fchown(file.as_file(), Some(existing.uid()), Some(existing.gid()))?;
        file.as_file().set_permissions(existing.permissions())?;
    }
    writeln!(file, "{}", token.reveal())?;
    file.as_file().sync_all()?;
    sync_dir(parent_of(target))?;
    Ok(file.keep()?.1)
}

fn not_written(place: &str, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write the token to {place}: {error}. Nothing was changed"))
        .next("the same command with --token-out and a file in a writable directory")
}

fn with_note(failure: Failure, note: &str) -> Failure {
    Failure { why: format!("{}. {note}", failure.why.trim_end_matches('.')), ..failure }
}
