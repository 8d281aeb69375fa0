//! Checks that the code can read what a recorded version has stored.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use super::effects::{Schemas, Target, Trace, show};
use super::recording::{advice, read};
use super::replica::{Action, Replica, Step};
use super::{Laws, Violation};
use crate::app::{App, codec};

impl<A: App> Laws<A> {
    /// Returns the tables that the generated commands and the migrations use.
    pub(super) fn schemas(&self) -> Result<Schemas, Violation> {
        let mut replica = Replica::new::<A>()?;
        replica.apply_each(&self.log()?)?;
        Ok(replica.schemas())
    }

    pub(super) fn check_formats(&self, file: &Path, version: u32) -> Result<(), Violation> {
        let ((log, trace), schemas) = (read::<(Vec<Step>, Trace)>(file)?, self.schemas()?);
        // Earlier versions have their own recordings, unless they are retired.
        let activated = log.iter().rposition(|step| matches!(step.action, Action::Activate(_))).unwrap_or(0);
        for (target, value) in trace.iter().skip(activated).flatten().flatten().filter(|(_, value)| !value.is_empty()) {
            let decoded = match target {
                Target::Row(location) => check_row(&schemas, location, value),
                Target::Timer(_) => codec::decode::<A::Command>(value).map(drop),
                Target::Event(_) => codec::decode::<A::Event>(value).map(drop),
                Target::Output => codec::decode::<A::Output>(value).map(drop),
                Target::Error => codec::decode::<A::Error>(value).map(drop),
                Target::Panic | Target::Deadline(_) => Ok(()),
            };
            decoded.map_err(|why| {
                let remedy = advice::<A>(
                    version,
                    "keep old variants, give new fields a default, or migrate the rows to a new table",
                );
                format!("{} is no longer readable\n  {target} was {}\n  {why}\n  {remedy}", file.display(), show(value))
            })?;
        }
        Ok(())
    }
}

/// A migration may declare a table twice, so one of its types is enough. A table that is no longer used needs none.
fn check_row(schemas: &Schemas, location: &[u8], value: &[u8]) -> Result<(), String> {
    let checks = schemas.values().filter_map(|schema| {
        Some((schema.check)(location.strip_prefix(schema.table.as_bytes())?.strip_prefix(b"/")?, value))
    });
    checks.reduce(Result::or).unwrap_or(Ok(()))
}

/// Returns one line for each table: its name and its key type.
pub(super) fn key_types(schemas: &Schemas) -> String {
    let lines: BTreeSet<_> =
        schemas.values().map(|schema| format!("{} {}\n", schema.table, without_paths(schema.key))).collect();
    lines.into_iter().collect()
}

/// Keys carry no type, so the bytes of one type often decode as another, with a different value.
pub(super) fn check_key_types(schemas: &Schemas, file: &Path) -> Result<(), Violation> {
    let recorded = match d_engine_api::text::read(file) {
        Ok(text) => text,
        // Version 0.3.1 did not write this file.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(format!("cannot read {}: {error}", file.display()).into()),
    };
    let recorded: Vec<_> = recorded.lines().filter_map(|line| line.trim().split_once(' ')).collect();
    for (table, now) in schemas.values().map(|schema| (schema.table, without_paths(schema.key))) {
        if let Some((_, before)) = recorded.iter().find(|(name, _)| *name == table)
            && !recorded.contains(&(table, &now))
        {
            return Err(format!(
                "the key of the table `{table}` was {before} and is now {now}, so its rows would be lost or misread\n  \
                 migrate them to a table with a new name; if the encoding is the same, correct {}",
                file.display()
            )
            .into());
        }
    }
    Ok(())
}

/// Removes the module paths from the name of a type, because moving a type does not change it.
fn without_paths(name: &str) -> String {
    let parts = name.split_inclusive(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
    parts.filter_map(|part| part.rsplit("::").next()).collect()
}
