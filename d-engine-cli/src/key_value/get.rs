//! `get`: reads a key, or lists several as `range` does.

use std::ffi::OsString;
use std::io::IsTerminal as _;

use bytes::Bytes;
use clap::Args;
use d_engine_net::KeySpan;
use serde_json::json;

use super::range::{Keys, Listing};
use super::records::record_json;
use super::{command_to_read, missing_key, read_key};
use crate::common::failure::{Failure, OrFail as _};
use crate::common::output::{Format, print, print_bytes, set_bytes};
use crate::common::text::readable;

#[derive(Debug, Args)]
pub(crate) struct Get {
    /// Key to read, or the start of the range with --prefix, --to or --from-key
    key: OsString,
    /// Reads every key that starts with KEY; an empty KEY matches all keys
    #[arg(long, conflicts_with_all = ["to", "from_key"])]
    prefix: bool,
    /// Reads every key from KEY up to, but not including, this key
    #[arg(long, value_name = "KEY")]
    to: Option<OsString>,
    /// Reads every key greater than or equal to KEY
    #[arg(long)]
    from_key: bool,
    #[command(flatten)]
    listing: Listing,
}

pub(crate) async fn get(arguments: Get) -> Result<(), Failure> {
    let Get { key, prefix, to, from_key, listing } = arguments;
    if prefix || from_key || to.is_some() {
        let key = listing.spelling.bytes(key)?;
        let to = to.map(|to| listing.spelling.bytes(to)).transpose()?;
        let keys = match prefix {
            true => Keys { prefix: Some(key), ..Keys::default() },
            false => Keys { from: Some(key), to, ..Keys::default() },
        };
        return listing.list(keys).await.map(drop);
    }
    let key = read_key(listing.spelling, key)?;
    let found = if listing.is_asked_for() {
        let KeySpan { start, end } = KeySpan::key(key.clone());
        let is_count = listing.count;
        listing.list(Keys { from: Some(start), to: end, ..Keys::default() }).await? > 0 || is_count
    } else {
        get_one(&key, &listing).await?
    };
    if found { Ok(()) } else { Err(missing_key(&key, "")) }
}

/// Prints the value, and says whether there is one.
async fn get_one(key: &Bytes, Listing { freshness, client, revision, .. }: &Listing) -> Result<bool, Failure> {
    let connected = client.connect()?;
    let got = match revision {
        Some(revision) => connected.get_at(key.clone(), *revision).await,
        None => connected.get_in_mode(key.clone(), freshness.mode()).await,
    };
    let got = got.or_check(&command_to_read(key))?;
    if client.output == Format::Json {
        let mut json = got.record.as_ref().map_or(json!({}), |record| record_json(record, false));
        set_bytes(&mut json, "key", key);
        if let Some(record) = &got.record {
            json["lease"] = record.lease.into();
        }
        json["found"] = got.value.is_some().into();
        json["revision"] = got.revision.into();
        json["index"] = got.index.into();
        print(json);
    } else if let Some(value) = &got.value {
        print_value(value, client.output);
    }
    Ok(got.value.is_some())
}

/// A value alone: unchanged for programs, and without what would disturb a terminal for people.
fn print_value(value: &[u8], format: Format) {
    if !std::io::stdout().is_terminal() {
        return print_bytes(value);
    }
    match format {
        Format::Plain if value.ends_with(b"\n") => print_bytes(value),
        Format::Plain => print_bytes(&[value, b"\n"].concat()),
        _ => print(readable(value)),
    }
}
