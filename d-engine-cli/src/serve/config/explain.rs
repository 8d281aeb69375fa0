//! `config explain`: shows where each value comes from, or the documentation of one key.

use clap::Args;
use d_engine::config::{Engine, Explained, Key, Origin, key, keys, section_about};
use serde_json::{Value, json};

use super::Layers;
use crate::common::failure::Failure;
use crate::common::output::{Format, print};
use crate::serve::FLAGS;

const OPTIONS: &str = "storage.options";

/// Shows each value and its source, or describes one key in detail
#[derive(Debug, Args)]
pub(super) struct Explain {
    /// A key such as raft.lease_reads, or a section such as raft
    #[arg(value_name = "KEY")]
    key: Option<String>,
    #[command(flatten)]
    layers: Layers,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn explain(arguments: Explain) -> Result<(), Failure> {
    let Explain { key: wanted, layers, output } = arguments;
    let one = wanted.as_deref().map(Wanted::find).transpose()?;
    let file = layers.config.as_ref().map_or_else(|| "line ".to_owned(), |path| format!("{}:", path.display()));
    let (_, settings) = layers.load().map_err(|errors| Failure::usage(errors).next("d-engine config check FILE"))?;
    let from = |setting: &Explained| match &setting.origin {
        Origin::File(line) => format!("{file}{line}"),
        other => super::origin(other),
    };
    let values = settings.iter().zip(keys());
    match one {
        Some(Wanted::Key(key)) => {
            let found = values.into_iter().find(|(setting, _)| setting.key == key.name());
            found.into_iter().for_each(|(setting, key)| about(setting, key, &from(setting), output));
        }
        section => {
            let is_wanted = |key: &Key| !matches!(section, Some(Wanted::Section(name)) if name != key.section());
            let shown: Vec<_> = values.filter(|(_, key)| is_wanted(key)).collect();
            let row = |(setting, key): &(&Explained, &Key)| {
                let default = key.default_value().filter(|default| *default != setting.value).unwrap_or_default();
                vec![setting.key.to_owned(), setting.value.clone(), from(setting), default]
            };
            let rows: Vec<_> = shown.iter().map(row).collect();
            output.print_rows(&["KEY", "VALUE", "SOURCE", "DEFAULT"], &rows, || {
                shown.iter().map(|(setting, key)| as_json(setting, key, &from(setting))).collect()
            });
        }
    }
    Ok(())
}

/// What is to be explained.
#[derive(Clone, Copy)]
enum Wanted {
    Key(&'static Key),
    Section(&'static str),
}

impl Wanted {
    /// A key by its full name, or without its section if there is only one; or a section.
    fn find(name: &str) -> Result<Self, Failure> {
        let named = name.trim().trim_matches(['[', ']']).to_ascii_lowercase();
        let named = named.strip_prefix("d_engine__").map_or(named.clone(), |variable| variable.replacen("__", ".", 1));
        if let Some(key) = key(if named.starts_with(OPTIONS) { OPTIONS } else { &named }) {
            return Ok(Self::Key(key));
        }
        if section_about(&named).is_some() {
            return Ok(Self::Section(
                keys().iter().map(Key::section).find(|section| *section == named).unwrap_or_default(),
            ));
        }
        let mut without_section = keys().iter().filter(|key| key.name_in_section() == named);
        if let (Some(key), None) = (without_section.next(), without_section.next()) {
            return Ok(Self::Key(key));
        }
        // As a file with such a key would be refused.
        let refused = d_engine::NodeConfig::load(None, [], [(name.to_owned(), String::new())]);
        let why = refused.err().and_then(|errors| errors.problems().first().map(|problem| problem.why.clone()));
        let why = why.unwrap_or_else(|| "is not a known key".to_owned());
        Err(Failure::usage(format!("{name} {why}")).next("d-engine config explain"))
    }
}

/// Prints what is to be known about one key.
fn about(setting: &Explained, key: &Key, from: &str, format: Format) {
    if format == Format::Json {
        return print(as_json(setting, key, from));
    }
    let (name, value) = (key.name(), &setting.value);
    let readable = key.readable(value).map(|text| format!(" ({text})")).unwrap_or_default();
    if format == Format::Plain {
        return print(format!("{name}\t{value}\t{from}"));
    }
    print(format!("{name} = {value}{readable}, source: {from}\n"));
    print(format!("{}. {}\n", key.about(), key.details()).replace(". \n", ".\n"));
    if name == OPTIONS {
        return print_options();
    }
    let example = key.default_value().or_else(|| key.example().map(str::to_owned)).unwrap_or_default();
    let unit = key.unit().map(|unit| format!(", {unit}")).unwrap_or_default();
    let bounds = key.bounds().map(|bounds| format!(", {bounds}")).unwrap_or_default();
    let flag = FLAGS.iter().find(|(_, key)| *key == name).map(|(flag, _)| format!("--{flag} {example}, or "));
    let facts = [
        ("value", format!("{}{unit}{bounds}", key.form())),
        ("default", key.default_value().unwrap_or_else(|| "(none)".to_owned())),
        ("file", format!("{} = … in [{}]", key.name_in_section(), key.section())),
        ("variable", format!("{}={example}", key.variable())),
        ("flag", format!("{}--set {name}={example}", flag.unwrap_or_default())),
        ("see also", key.related().join(", ")),
    ];
    facts.iter().filter(|(_, fact)| !fact.is_empty()).for_each(|(name, fact)| print(format!("{name:<10}{fact}")));
}

/// Prints how to set an engine's own options, and lists them.
fn print_options() {
    print(format!("file      NAME = … in [{OPTIONS}]"));
    print("variable  D_ENGINE__STORAGE__OPTIONS__NAME=VALUE");
    print(format!("flag      --set {OPTIONS}.NAME=VALUE"));
    for backend in Engine::known().into_iter().filter_map(Engine::backend) {
        for option in backend.options {
            let secret = if option.is_secret { " (secret)" } else { "" };
            print(format!("{:<9} {}{secret}: {}", backend.name, option.name, option.about));
        }
    }
}

fn as_json(setting: &Explained, key: &Key, from: &str) -> Value {
    json!({
        "key": setting.key,
        "value": setting.value,
        "from": from,
        "default": key.default_value(),
        "meaning": key.about(),
        "details": key.details(),
        "form": key.form(),
        "unit": key.unit(),
        "bounds": key.bounds(),
        "variable": key.variable(),
        "related": key.related(),
    })
}
