//! Parses values from a file, the environment or a flag into typed settings, and formats them.

use std::fmt::Debug;
use std::path::PathBuf;

use d_engine_raft::NodeId;
use toml_writer::{ToTomlValue as _, TomlStringBuilder};

use super::{Compression, Engine, TlsMode};

/// A value before its meaning is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    /// From the environment or a flag: anything.
    Text(String),
    /// A string of the file.
    String(String),
    /// An integer of the file.
    Integer(String),
    /// A truth value of the file.
    Boolean(bool),
    /// A list of the file.
    List(Vec<Value>),
    /// A table of the file.
    Table(Vec<(String, Value)>),
    /// Another kind of value, by its name.
    Other(&'static str),
}

impl Value {
    fn describe(&self) -> String {
        match self {
            Self::Text(text) | Self::String(text) => format!("\"{text}\""),
            Self::Integer(text) => format!("the integer {text}"),
            Self::Boolean(truth) => format!("{truth}"),
            Self::List(_) => "a list".into(),
            Self::Table(_) => "a table".into(),
            Self::Other(kind) => (*kind).into(),
        }
    }

    /// A text, from wherever it comes.
    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::String(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn string(&self) -> Result<String, String> {
        self.text().map(str::to_owned).ok_or_else(|| format!("must be a quoted string, found {}", self.describe()))
    }
}

/// A type that settings have.
pub(super) trait SettingValue: Debug {
    /// What a value looks like.
    fn form() -> &'static str
    where
        Self: Sized;

    /// The setting of a value.
    fn read(value: &Value) -> Result<Self, String>
    where
        Self: Sized;

    /// As lists show it, and as flags and the environment take it.
    fn shown(&self) -> String;

    /// As a file has it.
    fn in_file(&self) -> String {
        quoted(&self.shown())
    }

    /// For the check of bounds.
    fn number(&self) -> Option<u64> {
        None
    }

    /// Whether there is no value.
    fn is_unset(&self) -> bool {
        false
    }
}

macro_rules! numbers {
    ($($type:ty),+) => {
        $(impl SettingValue for $type {
            fn form() -> &'static str {
                "an integer"
            }

            fn read(value: &Value) -> Result<Self, String> {
                let wrong = || format!("must be a non-negative integer, found {}", value.describe());
                let (Value::Text(text) | Value::String(text) | Value::Integer(text)) = value else { return Err(wrong()) };
                let number: u64 = text.trim().parse().map_err(|_| wrong())?;
                number.try_into().map_err(|_| format!("must be at most {}, found {number}", Self::MAX))
            }

            fn shown(&self) -> String {
                self.to_string()
            }

            fn in_file(&self) -> String {
                self.to_string()
            }

            fn number(&self) -> Option<u64> {
                u64::try_from(*self).ok()
            }
        })+
    };
}

numbers!(u8, u32, u64, usize);

impl SettingValue for bool {
    fn form() -> &'static str {
        "true or false"
    }

    fn read(value: &Value) -> Result<Self, String> {
        match value {
            Value::Boolean(truth) => Ok(*truth),
            Value::Text(text) | Value::String(text) if text.trim().eq_ignore_ascii_case("true") => Ok(true),
            Value::Text(text) | Value::String(text) if text.trim().eq_ignore_ascii_case("false") => Ok(false),
            other => Err(format!("must be true or false, found {}", other.describe())),
        }
    }

    fn shown(&self) -> String {
        self.to_string()
    }

    fn in_file(&self) -> String {
        self.to_string()
    }
}

impl SettingValue for PathBuf {
    fn form() -> &'static str {
        "a path"
    }

    fn read(value: &Value) -> Result<Self, String> {
        match value.string()? {
            // Paths appear in messages, and this text may be a private key, plain or in base64.
            text if text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJ") => {
                Err("must be the path of a file, found PEM text".to_owned())
            }
            text => Ok(text.into()),
        }
    }

    fn shown(&self) -> String {
        self.display().to_string()
    }
}

macro_rules! texts {
    ($($type:ty: $form:literal),+) => {
        $(impl SettingValue for $type {
            fn form() -> &'static str {
                $form
            }

            fn read(value: &Value) -> Result<Self, String> {
                value.string()?.parse::<Self>().map_err(|why| why.to_string())
            }

            fn shown(&self) -> String {
                self.to_string()
            }
        })+
    };
}

texts!(
    String: "a string",
    Compression: "none or lz4",
    Engine: "file, mem, redb, rocksdb or sled",
    TlsMode: "off, optional or required"
);

impl<T: SettingValue> SettingValue for Option<T> {
    fn form() -> &'static str {
        T::form()
    }

    fn read(value: &Value) -> Result<Self, String> {
        T::read(value).map(Some)
    }

    fn shown(&self) -> String {
        self.as_ref().map(T::shown).unwrap_or_default()
    }

    fn in_file(&self) -> String {
        self.as_ref().map(T::in_file).unwrap_or_default()
    }

    fn number(&self) -> Option<u64> {
        self.as_ref()?.number()
    }

    fn is_unset(&self) -> bool {
        self.is_none()
    }
}

/// Names: a list, or one text in which commas or spaces separate them.
impl SettingValue for Vec<String> {
    fn form() -> &'static str {
        "a list of strings"
    }

    fn read(value: &Value) -> Result<Self, String> {
        let text = match value {
            Value::List(items) => items.iter().map(Value::string).collect::<Result<Vec<_>, _>>()?.join(","),
            Value::Text(text) | Value::String(text) => text.clone(),
            other => return Err(format!("must be a list of quoted strings, found {}", other.describe())),
        };
        Ok(text.split(',').flat_map(str::split_whitespace).map(str::to_owned).collect())
    }

    fn shown(&self) -> String {
        self.join(",")
    }

    fn in_file(&self) -> String {
        format!("[{}]", self.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", "))
    }

    fn is_unset(&self) -> bool {
        self.is_empty()
    }
}

/// Members: a table `1 = "host:port"`, a list of `"1=host:port"`, or such a list in one text, with commas.
impl SettingValue for Vec<(NodeId, String)> {
    fn form() -> &'static str {
        "a list of strings"
    }

    fn read(value: &Value) -> Result<Self, String> {
        match value {
            Value::Table(pairs) => {
                pairs.iter().map(|(node, address)| Ok((node_id(node)?, address.string()?))).collect()
            }
            Value::List(items) => items.iter().map(|item| member(&item.string()?)).collect(),
            Value::Text(text) | Value::String(text) => {
                text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(member).collect()
            }
            other => Err(format!("must be a table or a list such as [\"1=host:9081\"], found {}", other.describe())),
        }
    }

    fn shown(&self) -> String {
        let members: Vec<_> = self.iter().map(|(node, address)| format!("{node}={address}")).collect();
        members.join(",")
    }

    fn in_file(&self) -> String {
        let members: Vec<_> = self.iter().map(|(node, address)| quoted(&format!("{node}={address}"))).collect();
        format!("[{}]", members.join(", "))
    }
}

fn member(text: &str) -> Result<(NodeId, String), String> {
    let (node, address) = text
        .split_once('=')
        .ok_or_else(|| format!("\"{text}\" is not a valid member; use id=host:port, such as 1=h1:9081"))?;
    Ok((node_id(node)?, address.trim().to_owned()))
}

fn node_id(text: &str) -> Result<NodeId, String> {
    text.trim().parse().map_err(|_| format!("\"{text}\" is not a valid node id; node ids are positive integers"))
}

/// Formats a TOML string on one line, which is also valid as a key.
pub(super) fn quoted(text: &str) -> String {
    TomlStringBuilder::new(text).as_basic().to_toml_value()
}

/// `cluster.peers` in serde: a table from node id to address.
pub(super) mod peer_map {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::NodeId;

    pub(crate) fn serialize<S: Serializer>(peers: &[(NodeId, String)], to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(peers.iter().map(|(node, address)| (node.to_string(), address)))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<(NodeId, String)>, D::Error> {
        let map = BTreeMap::<String, String>::deserialize(from)?;
        map.into_iter()
            .map(|(node, address)| Ok((super::node_id(&node).map_err(serde::de::Error::custom)?, address)))
            .collect()
    }
}

/// Finds the choice that is displayed as `text`, ignoring case.
pub(super) fn choose<T: Copy + ToString>(choices: &[T], text: &str) -> Result<T, String> {
    let mut names: Vec<_> = choices.iter().map(T::to_string).collect();
    let found = names.iter().position(|name| name.eq_ignore_ascii_case(text.trim()));
    let last = names.pop().unwrap_or_default();
    found.map(|at| choices[at]).ok_or_else(|| format!("must be {} or {last}, found \"{text}\"", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_its_setting_cannot_hold_is_refused_with_the_greatest_one() {
        let read = |text: &str| <u32 as SettingValue>::read(&Value::Text(text.into()));
        assert_eq!(read(" 7 "), Ok(7));
        assert_eq!(read("4294967296").unwrap_err(), "must be at most 4294967295, found 4294967296");
        assert!(read("-1").unwrap_err().contains("non-negative integer, found \"-1\""));
    }

    #[test]
    fn a_text_survives_the_file() {
        for text in ["data", "C:\\data \"x\"", "a\tb\nc\u{1}é"] {
            let file = format!("text = {}", quoted(text));
            assert_eq!(toml::from_str::<toml::Table>(&file).unwrap()["text"].as_str(), Some(text), "{file}");
        }
    }
}
