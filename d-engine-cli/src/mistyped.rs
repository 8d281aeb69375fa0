//! Adjusts clap's errors about a mistyped command line: suggests a command, and hides what may be a secret.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error};

use crate::common::settings::setting;

/// What other stores call a command.
const ELSEWHERE: &[(&str, &str)] = &[
    ("auth", "access"),
    ("backup", "snapshot"),
    ("endpoint", "status"),
    ("list", "range"),
    ("ls", "range"),
    ("rm", "delete"),
    ("set", "put"),
    ("user", "access"),
];

/// Adds a suggestion to the error about these arguments, if clap has none or other stores have a command of that name.
pub(crate) fn with_suggestion(mut error: Error, arguments: impl Iterator<Item = OsString>, binary: &Command) -> Error {
    let Some(ContextValue::String(wrong)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let mut command = binary;
    for argument in arguments.skip(1) {
        if let Some(subcommand) = command.find_subcommand(&argument) {
            command = subcommand;
        }
    }
    let known = |name: &&str| command.find_subcommand(name).is_some();
    let elsewhere = ELSEWHERE.iter().find(|(name, _)| *name == wrong).map(|(_, ours)| *ours).filter(known);
    let has_suggestion = error.get(ContextKind::SuggestedSubcommand).is_some();
    let meant = elsewhere.or_else(|| nearest(wrong, command).filter(|_| !has_suggestion));
    if let Some(meant) = meant.map(str::to_owned) {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![meant]));
    }
    error
}

/// Hides a refused `--set`, and the stray words that an unquoted space has split from a value that may be secret.
pub(crate) fn without_secrets(mut error: Error, arguments: impl Iterator<Item = OsString>) -> Error {
    let arguments = Vec::from_iter(arguments.map(|argument| argument.to_string_lossy().into_owned()));
    let mut suspects = Vec::new();
    for group in arguments.chunk_by(|_, next| !next.starts_with("--")) {
        let mut words = group[0].splitn(2, '=').chain(group[1..].iter().map(String::as_str));
        if words.next() == Some("--set")
            && let Some(text) = words.next()
            && setting(text).ok().is_none_or(|(key, _)| key.contains("option") || key.contains("url"))
        {
            suspects.extend(words.chain([text]).filter(|word| !word.is_empty()));
        }
    }
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        if matches!(error.get(kind), Some(ContextValue::String(word)) if suspects.contains(&word.as_str())) {
            error.insert(kind, ContextValue::String("<hidden>".to_owned()));
            let tip = match kind {
                // The error already says what is wrong with the value.
                ContextKind::InvalidValue => "a setting may hold a secret, so it is not shown",
                _ => "a setting may hold a secret, so it is not shown; write it as --set 'SECTION.KEY=VALUE'",
            };
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
    }
    error
}

/// Two swapped letters are one slip here. To clap they make most of a short name.
fn nearest<'a>(wrong: &str, command: &'a Command) -> Option<&'a str> {
    let slips = |name: &str| strsim::osa_distance(wrong, name);
    let names = command.get_subcommands().flat_map(Command::get_name_and_visible_aliases);
    names.filter(|name| slips(name) <= 1 + name.len() / 5).min_by_key(|name| slips(name))
}
