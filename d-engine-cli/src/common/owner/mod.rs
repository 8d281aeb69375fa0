//! Keeps a command that another user runs, usually root, from leaving files that the node cannot open.

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod os;

use std::path::{Path, PathBuf};

use super::failure::Failure;
use super::input::quoted;
pub(crate) use os::{inherit, other_owner};

/// The user that a node runs as, judging by its files.
#[cfg_attr(windows, allow(dead_code, reason = "no owner is ever reported"))]
pub(crate) struct Owner {
    /// The user's name, or else its ID.
    pub(crate) user: String,
    /// A file or directory that it owns.
    pub(crate) path: PathBuf,
    /// The prefix that runs a command as this user.
    pub(crate) run_as: String,
}

/// The archive on a command line. The owner may have no access to it, so the suggested command lets the shell open it.
#[derive(Clone, Copy)]
pub(crate) enum Archive<'a> {
    None,
    Input(&'a Path),
    Output(&'a Path),
}

/// Refuses to write to another user's data directory, and suggests this process's command as that user.
pub(crate) fn require(dir: &Path, archive: Archive<'_>) -> Result<(), Failure> {
    let Some(Owner { user, path, run_as }) = other_owner(dir) else { return Ok(()) };
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let otherwise = if dir.exists() { "take ownership of" } else { "create" };
    let why = format!(
        "{} belongs to user {user}, who could not open the files that this command writes. Nothing was changed. Run the \
         command as that user or, if the node runs as you, {otherwise} {} first",
        path.display(),
        dir.display()
    );
    Err(Failure::new(why).next(command(&run_as, arguments, archive)))
}

fn command(run_as: &str, mut arguments: Vec<String>, archive: Archive<'_>) -> String {
    let file = match archive {
        Archive::Input(file) | Archive::Output(file) if file != Path::new("-") => {
            // The value of a flag may be the same word.
            let matches = (1..arguments.len()).filter(|at| Path::new(&arguments[*at]) == file);
            let at = matches.max_by_key(|at| !arguments[at - 1].starts_with('-'));
            at.map(|at| quoted(&std::mem::replace(&mut arguments[at], "-".to_owned())))
        }
        _ => None,
    };
    let words: Vec<String> = arguments.iter().map(|argument| without_secret(argument)).collect();
    let line = format!("{run_as} {}", words.join(" "));
    match (archive, file) {
        (Archive::Input(_), Some(file)) => format!("{line} < {file}"),
        // A failed command must not truncate an existing archive.
        (Archive::Output(_), Some(file)) => format!("(umask 077; {line} > {file}.part && mv {file}.part {file})"),
        _ => line,
    }
}

/// Quotes an argument, and omits the value of a storage option, which may be a password.
fn without_secret(argument: &str) -> String {
    let equals = argument.find("storage.options").and_then(|key| Some(key + argument[key..].find('=')?));
    equals.map_or_else(|| quoted(argument), |at| format!("{}=…", quoted(&argument[..at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_command_redirects_the_archive_and_omits_secrets() {
        let suggest = |line: &str, archive| command("as", line.split(' ').map(str::to_owned).collect(), archive);
        let input = |name| Archive::Input(Path::new(name));
        assert_eq!(suggest("d restore a --cluster-name a", input("a")), "as d restore - --cluster-name a < a");
        assert_eq!(suggest("d restore --access-off a$", input("a$")), "as d restore --access-off - < 'a$'");
        assert_eq!(suggest("d restore -", input("-")), "as d restore -");
        assert_eq!(
            suggest("d recover --set=storage.options.url=a=b --set storage.options.key=c", Archive::None),
            "as d recover '--set=storage.options.url'=… --set storage.options.key=…"
        );
    }
}
