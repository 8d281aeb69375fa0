//! Recordings of released versions, which later code must stay compatible with.
//!
//! `NAME-VERSION.bin` holds a log and its effects. `NAME-VERSION.names` lists the variants and fields of that version's commands,
//! and `NAME-VERSION.tables` the key type of each table.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rmpv::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::effects::{Target, Trace, first_difference, parse, show};
use super::replica::{self, Step};
use super::{Laws, Rng, Violation, formats, names};
use crate::app::{App, codec};

/// The start of a file, with the version of its format.
const HEADER: &[u8] = b"d-engine recording 1\n";
/// Generated commands whose names are recorded or checked.
const COMMANDS: usize = 2000;

impl<A: App> Laws<A> {
    /// Writes the recording of the current version to `directory`, and leaves those of other versions alone.
    ///
    /// # Errors
    /// Fails if the log cannot be applied or the files cannot be written.
    pub fn record(&self, directory: impl AsRef<Path>) -> Result<(), Violation> {
        let directory = directory.as_ref();
        fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let log = self.log()?;
        write(&path::<A>(directory, A::VERSION, "bin"), &(&log, replica::run::<A>(&log)?))?;
        write_bytes(&path::<A>(directory, A::VERSION, "tables"), formats::key_types(&self.schemas()?).as_bytes())?;
        let names: BTreeSet<_> = self.commands().flat_map(|command| names::of(&command)).collect();
        let lines: String = names.into_iter().map(|name| name + "\n").collect();
        write_bytes(&path::<A>(directory, A::VERSION, "names"), lines.as_bytes())
    }

    /// Checks the code against each recording in `directory`, which must have one for every version.
    ///
    /// An empty file named `NAME-VERSION.retired` declares that no cluster runs an older version or replays its log any more.
    ///
    /// The code must decode the recorded rows, timers and events, and no table may change its key type. Each recorded version must
    /// understand every command that [`App::since`] admits for it. If every replica runs the application, the recorded log must
    /// also keep its effects.
    pub fn recorded_versions_are_compatible(&self, directory: impl AsRef<Path>) -> Result<(), Violation> {
        let directory = directory.as_ref();
        for version in A::OLDEST_VERSION..=A::VERSION {
            let [log, retired] = ["bin", "retired"].map(|extension| path::<A>(directory, version, extension));
            if log.exists() {
                formats::check_key_types(&self.schemas()?, &path::<A>(directory, version, "tables"))?;
                match A::RUNS_ON_LEADER {
                    true => self.check_formats(&log, version)?,
                    false => self.replay(&log, version)?,
                }
                self.check_names(&path::<A>(directory, version, "names"), version)?;
            } else if version == A::VERSION {
                let log = log.display();
                return Err(
                    format!("{log} is missing; run `APP_LAWS_RECORD=1 cargo test`, and commit the recording").into()
                );
            } else if !retired.exists() {
                let (log, retired) = (log.display(), retired.display());
                return Err(format!(
                    "{log} is missing, so version {version} cannot be checked; record it with that version's code, or \
                     create the empty file {retired} if no cluster runs that version or replays its log"
                )
                .into());
            }
        }
        Ok(())
    }

    fn replay(&self, file: &Path, version: u32) -> Result<(), Violation> {
        let (log, recorded): (Vec<Step>, Trace) = read(file)?;
        let run = || replica::run::<A>(&log).map_err(|why| format!("cannot replay {}: {why}", file.display()));
        let trace = run()?;
        let Some(difference) = first_difference(&recorded, &trace) else { return Ok(()) };
        self.compare(&log, &trace, &run()?)?;
        let [before, now] = difference.values.each_ref().map(|value| {
            let mut fields = BTreeSet::new();
            value
                .iter()
                .filter(|_| difference.target != Target::Panic)
                .for_each(|value| keys(&parse(value), &mut fields));
            fields
        });
        let has_both = !difference.values.contains(&None);
        let change = match (now.difference(&before).next(), before.difference(&now).next()) {
            (Some(field), _) if has_both => format!("the field `{field}` is new"),
            (None, Some(field)) if has_both => format!("the field `{field}` is gone"),
            _ => "the behaviour has changed".to_owned(),
        };
        let ([before, now], action) = (difference.shown(), &log[difference.step].action);
        Err(format!(
            "{} no longer replays at step {}, {action}\n  {} was {before}\n  and is now {now}\n  {change}; {}",
            file.display(),
            difference.step,
            difference.target,
            advice::<A>(version, &format!("keep the old behaviour while `cx.version()` is at most {version}")),
        )
        .into())
    }

    /// An older replica fails on a variant that it does not know, and ignores such a field.
    fn check_names(&self, file: &Path, version: u32) -> Result<(), Violation> {
        let text =
            d_engine_api::text::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        let known: BTreeSet<&str> = text.lines().map(str::trim).collect();
        for command in self.commands().filter(|command| A::since(command) <= version) {
            let mut new = names::of(&command);
            new.retain(|name| !known.contains(name.as_str()));
            let Some(name) = new.first() else { continue };
            let encoded = codec::try_encode(&command)?;
            if !means_the_same_without::<A>(&encoded, &new) {
                return Err(format!(
                    "version {version} does not know `{name}` in the command {}\n  {}\n  if that version does know it, add it to {}",
                    show(&encoded),
                    advice::<A>(version, &format!("make `App::since` return more than {version} for this command")),
                    file.display(),
                )
                .into());
            }
        }
        Ok(())
    }

    fn commands(&self) -> impl Iterator<Item = A::Command> {
        let mut rng = Rng::with_seed(self.seed);
        (0..COMMANDS).map(move |_| (self.generate)(&mut rng))
    }
}

pub(super) fn advice<A: App>(version: u32, remedy: &str) -> String {
    if version < A::VERSION {
        return remedy.to_owned();
    }
    format!("raise `App::VERSION` and {remedy}, or record it again with APP_LAWS_RECORD=1 if it was never deployed")
}

/// Whether the new names are only fields with their default values, which an older replica may ignore.
fn means_the_same_without<A: App>(encoded: &[u8], new: &BTreeSet<String>) -> bool {
    fn strip(value: &mut Value, is_new: &impl Fn(&Value) -> bool) {
        match value {
            Value::Map(entries) => {
                entries.retain(|(key, _)| !is_new(key));
                entries.iter_mut().for_each(|(_, value)| strip(value, is_new));
            }
            Value::Array(items) => items.iter_mut().for_each(|item| strip(item, is_new)),
            variant if is_new(variant) => *variant = Value::Nil,
            _ => {}
        }
    }
    let mut value = parse(encoded);
    strip(&mut value, &|word| new.iter().any(|name| name.rsplit('.').next() == word.as_str()));
    let mut stripped = Vec::new();
    rmpv::encode::write_value(&mut stripped, &value).is_ok()
        && codec::decode::<A::Command>(&stripped).is_ok_and(|command| codec::encode(&command) == encoded)
}

/// Collects the string keys of all maps in a value.
fn keys(value: &Value, found: &mut BTreeSet<String>) {
    for (key, value) in value.as_map().into_iter().flatten() {
        found.extend(key.as_str().map(str::to_owned));
        keys(value, found);
    }
    value.as_array().into_iter().flatten().for_each(|item| keys(item, found));
}

fn path<A: App>(directory: &Path, version: u32, extension: &str) -> PathBuf {
    directory.join(format!("{}-{version}.{extension}", A::NAME))
}

pub(super) fn write(file: &Path, value: &impl Serialize) -> Result<(), Violation> {
    let encoded = rmp_serde::to_vec(value).map_err(|error| format!("cannot encode {}: {error}", file.display()))?;
    write_bytes(file, &[HEADER, &encoded].concat())
}

fn write_bytes(file: &Path, bytes: &[u8]) -> Result<(), Violation> {
    fs::write(file, bytes).map_err(|error| format!("cannot write {}: {error}", file.display()).into())
}

pub(super) fn read<T: DeserializeOwned>(file: &Path) -> Result<T, Violation> {
    let bytes = fs::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let value = bytes.strip_prefix(HEADER).and_then(|encoded| codec::decode(encoded).ok());
    let damaged = "is damaged or from a newer d-engine; restore it from version control, as a binary file";
    value.ok_or_else(|| format!("{} {damaged}", file.display()).into())
}
