//! `storage.options`: the settings that a backend declares for itself.

use std::collections::BTreeMap;
use std::fmt;

use d_engine_core::{BackendOption, BackendOptions, Error};
use serde::{Deserialize, Deserializer, Serialize};

use super::value::{SettingValue, Value, quoted};
use super::{ConfigErrors, ConfigProblem, Engine, StorageSection};
use crate::backend::AnyBackend;

pub(super) const OPTIONS: &str = "storage.options";

/// The values of a backend's [own options](crate::Backend::OPTIONS). `Debug` shows only their names; serialising includes secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct StorageOptions(BTreeMap<String, String>);

impl StorageOptions {
    /// Sets an option. Names are not case-sensitive.
    pub fn set(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.insert(name.into().to_ascii_lowercase(), value.into());
    }

    /// Returns whether no option is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns these options in the form that a backend receives, with the default cache and segment sizes.
    pub fn to_backend_options(&self) -> BackendOptions {
        self.0.iter().fold(BackendOptions::default(), |options, (name, value)| options.with(name, value))
    }

    /// Returns whether `key`, such as `storage.options.url`, names an option that any registered backend declares as secret.
    pub fn is_secret(key: &str) -> bool {
        option_name(key).is_some_and(|name| declarations(&name).any(|option| option.is_secret))
    }

    /// Refuses the options that `backend` does not declare.
    #[doc(hidden)]
    pub fn check(&self, backend: AnyBackend) -> Result<(), ConfigErrors> {
        let problems: Vec<_> = self.unknown(backend).map(|(key, why)| ConfigProblem::new(key, why)).collect();
        if problems.is_empty() { Ok(()) } else { Err(ConfigErrors::new(problems)) }
    }

    /// Returns the key and an explanation for each option that `backend` does not declare.
    pub(super) fn unknown(&self, backend: AnyBackend) -> impl Iterator<Item = (String, String)> {
        let known: Vec<_> = backend.options.iter().map(|option| option.name).collect();
        let list = if known.is_empty() { "no options".to_owned() } else { known.join(", ") };
        let why = format!("is not an option of the {} storage engine, which accepts {list}", backend.name);
        let unknown = self.0.keys().filter(move |name| !known.contains(&name.as_str()));
        unknown.map(move |name| (format!("{OPTIONS}.{name}"), why.clone()))
    }

    /// Returns the keys of the options that contain `${`. A password may well contain a single `$`.
    pub(super) fn with_variables(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter(|(_, value)| value.contains("${")).map(|(name, _)| format!("{OPTIONS}.{name}"))
    }

    /// Sets an option from a file, a variable or a flag. The error never quotes the value.
    pub(super) fn read_one(&mut self, name: &str, value: &Value) -> Result<(), String> {
        match value {
            Value::Text(text) | Value::String(text) | Value::Integer(text) => self.set(name, text),
            Value::Boolean(truth) => self.set(name, truth.to_string()),
            _ => return Err("must be a quoted string, an integer, true or false".to_owned()),
        }
        Ok(())
    }
}

impl StorageSection {
    /// Refuses the options with which `backend` could not open its stores: unknown names, wrong values and missing ones.
    #[doc(hidden)]
    pub fn check_options(&self, backend: AnyBackend) -> Result<(), ConfigErrors> {
        self.options.check(backend)?;
        (backend.check_options)(&self.backend_options()).map_err(|error| {
            let why = match error {
                Error::Invalid { why } => why,
                other => other.to_string(),
            };
            ConfigErrors::new(vec![ConfigProblem::new("", why)])
        })
    }
}

/// Returns the `url` of `storage.options.url`. In an environment variable, the last separator is `__`.
pub(super) fn option_name(key: &str) -> Option<String> {
    let key = key.to_ascii_lowercase();
    let rest = key.strip_prefix(OPTIONS)?;
    rest.strip_prefix('.').or_else(|| rest.strip_prefix("__")).map(str::to_owned)
}

/// The backend may not be selected yet, so a value is shown only if all backends with that option allow it.
fn is_public(name: &str) -> bool {
    let mut declared = declarations(name).peekable();
    declared.peek().is_some() && declared.all(|option| !option.is_secret)
}

/// Returns the options of this name in all known backends.
fn declarations(name: &str) -> impl Iterator<Item = &'static BackendOption> {
    let declared = Engine::known().into_iter().filter_map(Engine::backend).flat_map(|backend| backend.options);
    declared.filter(move |option| option.name == name)
}

impl SettingValue for StorageOptions {
    fn form() -> &'static str {
        "a table"
    }

    /// The loader sets the options one by one, so only an empty table is valid here.
    fn read(value: &Value) -> Result<Self, String> {
        match value {
            Value::Table(pairs) if pairs.is_empty() => Ok(Self::default()),
            _ => Err(format!("is a table; set each option as {OPTIONS}.NAME")),
        }
    }

    fn shown(&self) -> String {
        let shown =
            self.0.iter().map(|(name, value)| format!("{name}={}", if is_public(name) { value } else { "(hidden)" }));
        shown.collect::<Vec<_>>().join(", ")
    }

    fn in_file(&self) -> String {
        let pairs: Vec<_> =
            self.0.iter().map(|(name, value)| format!("{} = {}", quoted(name), quoted(value))).collect();
        format!("{{{}}}", pairs.join(", "))
    }

    fn is_unset(&self) -> bool {
        self.is_empty()
    }
}

impl<'de> Deserialize<'de> for StorageOptions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "an option must be a string, an integer, true or false")]
        enum Scalar {
            Text(String),
            Integer(i64),
            Boolean(bool),
        }
        let mut options = Self::default();
        for (name, value) in BTreeMap::<String, Scalar>::deserialize(deserializer)? {
            match value {
                Scalar::Text(text) => options.set(name, text),
                Scalar::Integer(number) => options.set(name, number.to_string()),
                Scalar::Boolean(truth) => options.set(name, truth.to_string()),
            }
        }
        Ok(options)
    }
}

impl fmt::Debug for StorageOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
