//! `cas`: changes a key if it has the expected value (compare-and-swap).

use std::ffi::OsString;

use clap::{ArgGroup, Args};
use serde_json::json;

use super::{command_to_read, read_key};
use crate::common::client::ClientArguments;
use crate::common::failure::{Failure, OrFail as _};
use crate::common::input::Spelling;
use crate::common::output::{Format, set_bytes};
use crate::common::text::shown;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("condition").required(true).args(["expect", "absent"])))]
#[command(group(ArgGroup::new("change").required(true).args(["new", "delete"])))]
pub(crate) struct Cas {
    /// Key to change
    key: OsString,
    /// New value, or - for standard input
    #[arg(allow_negative_numbers = true)]
    new: Option<OsString>,
    /// Value that the key must currently have, or - for standard input
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    expect: Option<OsString>,
    /// Succeeds only if the key does not exist
    #[arg(long)]
    absent: bool,
    /// Deletes the key instead of setting it
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    spelling: Spelling,
    #[command(flatten)]
    client: ClientArguments,
}

pub(crate) async fn cas(arguments: Cas) -> Result<(), Failure> {
    let Cas { key, new, expect, spelling, client, .. } = arguments;
    let key = read_key(spelling, key)?;
    if [&new, &expect].iter().all(|value| value.as_ref().is_some_and(|value| value == "-")) {
        return Err(Failure::usage(
            "the expected value and the new value cannot both be read from standard \
                input",
        )
        .next("d-engine help cas"));
    }
    let value = |argument: Option<OsString>| argument.map(|argument| spelling.value(argument)).transpose();
    let check = command_to_read(&key);
    // Clap has made sure that exactly one of each pair is given.
    let swapped = client.connect()?.cas(key, value(expect)?, value(new)?).await.or_check(&check)?;
    let (succeeded, revision) = (swapped.succeeded, swapped.revision);
    if succeeded || client.output != Format::Table {
        let mut json = json!({ "succeeded": succeeded, "revision": revision, "index": swapped.index });
        if let Some(current) = &swapped.current {
            set_bytes(&mut json, "current", current);
        }
        client.output.print(format_args!("changed, revision {revision}"), succeeded, json);
    }
    let why = match &swapped.current {
        _ if succeeded => return Ok(()),
        Some(current) => format!("compare-and-swap failed: the current value is {}", shown(current)),
        None => "compare-and-swap failed: the key does not exist".to_owned(),
    };
    Err(Failure::no_match(why).next(check))
}
