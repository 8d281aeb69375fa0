//! The encodings of commands and queries.

use d_engine::state_machine::{Bytes, Error, Result};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

const NAME_BYTES_MAX: usize = 256;
/// Each tag becomes a key that repeats the ID, so the index of a document can need over a hundred times its size in memory.
const TAGS_MAX: usize = 256;

/// The first line of a command. A document follows it; without one, the command is a deletion or a renaming.
///
/// The response is `created`, `replaced`, `deleted`, `renamed` or `absent`. A retry changes nothing. It gets the same response, or
/// `superseded` if the client has sent a later command.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    /// The name of the caller, which sends one command at a time.
    pub client: String,
    /// Increases with each of the client's commands, and stays the same in a retry.
    pub sequence: u64,
    /// The ID of the document.
    pub id: String,
}

impl Header {
    /// Encodes a command that stores a JSON object. The strings in its `tags` array, at most 256, are indexed.
    pub fn put(&self, document: &str) -> Bytes {
        [&to_json(self)[..], b"\n", document.as_bytes()].concat().into()
    }

    /// Encodes a command that deletes the document.
    pub fn delete(&self) -> Bytes {
        to_json(self).into()
    }

    /// Encodes a command that gives the document the ID `to`, and replaces any document with that ID. It needs version 2.
    pub fn rename(&self, to: &str) -> Bytes {
        let Self { client, sequence, id } = self;
        to_json(&serde_json::json!({ "client": client, "sequence": sequence, "id": id, "rename_to": to })).into()
    }
}

/// A valid command.
pub struct Write<'a> {
    pub(crate) header: Header,
    pub(crate) change: Change<'a>,
}

pub(crate) enum Change<'a> {
    Put { document: &'a [u8], tags: Vec<String> },
    Delete,
    Rename { to: String },
}

/// An unknown field is an error. If version 1 ignored `rename_to`, it would take a renaming for a deletion.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FirstLine {
    client: String,
    sequence: u64,
    id: String,
    rename_to: Option<String>,
}

impl<'a> Write<'a> {
    pub(crate) fn decode(command: &'a [u8]) -> Result<Self> {
        let mut lines = command.splitn(2, |byte| *byte == b'\n');
        let FirstLine { client, sequence, id, rename_to } = from_json("header", lines.next().unwrap_or_default())?;
        let change = match (lines.next(), rename_to) {
            (Some(document), None) => Change::Put { document, tags: tags_of(document)? },
            (None, None) => Change::Delete,
            (None, Some(to)) => Change::Rename { to },
            (Some(_), Some(_)) => return Err(Error::invalid("a renaming has no document")),
        };
        let names = match &change {
            Change::Put { tags, .. } => &tags[..],
            Change::Delete => &[],
            Change::Rename { to } => std::slice::from_ref(to),
        };
        let is_valid = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0');
        if !names.iter().chain([&client, &id]).all(is_valid) {
            return Err(Error::invalid(format!(
                "a client, ID or tag must be 1 to {NAME_BYTES_MAX} bytes, without NUL"
            )));
        }
        Ok(Self { header: Header { client, sequence, id }, change })
    }
}

impl Change<'_> {
    /// The version of the store that has introduced this change.
    pub(crate) fn version(&self) -> u32 {
        match self {
            Self::Put { .. } | Self::Delete => 1,
            Self::Rename { .. } => 2,
        }
    }
}

/// Rejects a document with too many tags, without allocating them. [`Write::decode`] accepts it, because a log may already have one.
pub(crate) fn check_tag_count(command: &[u8]) -> Result<()> {
    #[derive(Deserialize)]
    struct Counted {
        tags: Vec<IgnoredAny>,
    }
    let document = command.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
    // Decoding reports a malformed document.
    let count = serde_json::from_slice::<Counted>(document).map_or(0, |counted| counted.tags.len());
    if count > TAGS_MAX {
        return Err(Error::invalid(format!("the document has {count} tags, but the maximum is {TAGS_MAX}")));
    }
    Ok(())
}

pub(crate) fn tags_of(document: &[u8]) -> Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Indexed {
        #[serde(default)]
        tags: Vec<String>,
    }
    if !str::from_utf8(document).is_ok_and(|text| text.trim_start().starts_with('{')) {
        return Err(Error::invalid("a document must be a JSON object"));
    }
    Ok(from_json::<Indexed>("document", document)?.tags)
}

/// A query from another process, in JSON. Each calls the method of [`View`](crate::View) with that name.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Query {
    Get(String),
    Find { tag: String, after: String, limit: usize },
    Count,
}

impl Query {
    pub(crate) fn decode(query: &[u8]) -> Result<Self> {
        from_json("query", query)
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("strings and numbers can be encoded")
}

fn from_json<T: DeserializeOwned>(what: &str, json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| Error::invalid(format!("malformed {what}: {error}")))
}
