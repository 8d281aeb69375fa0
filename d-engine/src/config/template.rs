//! Renders the configuration as a commented file with every key.

use super::NodeConfig;
use super::key::{Key, keys, section_about};
use super::value::Value;

/// Characters of a line of comments.
const WIDTH: usize = 110;

const HEAD: &str = "\
# Configuration file for a d-engine node. Usage: d-engine serve --config FILE
#
# Every key is listed with its default. To set a key, uncomment it. Environment variables
# (D_ENGINE__NODE__ID=2) and flags (--set node.id=2) override this file.
# `d-engine config check FILE` validates a file; `d-engine config explain KEY` shows where a value comes from.
";

impl NodeConfig {
    /// Returns a configuration file that lists every key with its description, unit, range and default.
    ///
    /// Keys that differ from their default are set; all others are commented out.
    pub fn to_commented_toml(&self) -> String {
        let mut file = HEAD.to_owned();
        let mut section = "";
        for key in keys() {
            if key.section() != section {
                section = key.section();
                file += &format!("\n{}[{section}]\n", comment(section_about(section).unwrap_or_default()));
            }
            let meaning = format!("{}. {}", key.about(), key.details());
            file += &format!("\n{}{}", comment(&meaning), comment(&format!("[{}]", takes(key))));
            let (value, default) = (key.in_file(self), key.in_file(&Self::default()));
            let name = key.name_in_section();
            // With seeds, setting the id to its default differs from leaving it unset.
            let is_set = match key.name() {
                "node.id" if self.has_seeds() => self.explicit_id().is_some(),
                _ => value != default,
            };
            file += &match value {
                Some(value) if is_set => format!("{name} = {value}\n"),
                _ => format!("#{name} = {}\n", shown(key)),
            };
        }
        file
    }
}

/// What a value may be: `milliseconds, 1 or more`.
fn takes(key: &Key) -> String {
    let of = key.unit().map_or_else(|| key.form().to_owned(), str::to_owned);
    let bounds = key.bounds().map(|bounds| format!(", {bounds}")).unwrap_or_default();
    let default = key.default_value();
    let readable =
        default.as_ref().and_then(|value| key.readable(value)).map(|text| format!("; {text}")).unwrap_or_default();
    let unset = if default.is_none() { "; not set by default" } else { "" };
    format!("{of}{bounds}{readable}{unset}")
}

/// The default as the file has it, or what a value may look like.
fn shown(key: &Key) -> String {
    let mut config = NodeConfig::default();
    if let Some(example) = key.example() {
        // A test reads all of them.
        let _ = key.set(&mut config, &Value::Text(example.to_owned()));
    }
    (key.value)(&config).in_file()
}

/// A text as lines of comments.
fn comment(text: &str) -> String {
    let (mut lines, mut line) = (String::new(), String::from("#"));
    for word in text.split_whitespace() {
        if line.chars().count() + 1 + word.chars().count() > WIDTH {
            lines += &format!("{line}\n");
            line = String::from("#");
        }
        line += &format!(" {word}");
    }
    lines + &line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file with some of its keys set.
    fn uncommented(file: &str, is_set: impl Fn(&str) -> bool) -> String {
        let line = |line: &str| match line.strip_prefix('#').filter(|rest| !rest.starts_with(' ') && is_set(rest)) {
            Some(key) => format!("{key}\n"),
            None => format!("{line}\n"),
        };
        file.lines().map(line).collect()
    }

    #[test]
    fn the_commented_file_is_the_default_with_its_keys_set_or_not() {
        let file = NodeConfig::default().to_commented_toml();
        assert_eq!(NodeConfig::from_toml("node.toml", &file).unwrap(), NodeConfig::default());
        let has_default = |line: &str| {
            let name = line.split(' ').next().unwrap_or_default();
            // Several sections have an `id`.
            let named = || keys().iter().filter(|key| key.name_in_section() == name);
            named().any(|key| key.default_value().is_some() && key.example().is_none())
                && !named().filter_map(|key| key.example()).any(|example| line.contains(example))
        };
        let set = uncommented(&file, has_default);
        assert_ne!(set, file);
        assert_eq!(NodeConfig::from_toml("node.toml", &set).unwrap(), NodeConfig::default());
        assert!(file.lines().all(|line| line.chars().count() <= WIDTH), "{file}");
        for key in keys() {
            assert!(file.contains(&format!("\n#{} = ", key.name_in_section())), "{}", key.name());
        }
    }

    #[test]
    fn every_example_is_a_value_of_its_key() {
        for key in keys() {
            let Some(example) = key.example() else { continue };
            let mut config = NodeConfig::default();
            key.set(&mut config, &Value::Text(example.to_owned()))
                .unwrap_or_else(|why| panic!("{}: {why}", key.name()));
            let written =
                format!("[{}]\n{} = {}\n", key.section(), key.name_in_section(), key.in_file(&config).unwrap());
            let content = crate::config::load::file::File { path: "", text: &written }.read();
            let mut read = NodeConfig::default();
            key.set(&mut read, &content.settings[0].1).unwrap();
            assert_eq!(read, config, "{written}");
        }
    }

    #[test]
    fn what_is_no_default_is_set_in_the_file() {
        let config = NodeConfig::new(3, "C:\\data").peers([(3, "a:1")]).lease_reads(true);
        let file = config.to_commented_toml();
        assert!(file.contains("\nid = 3\n") && file.contains("\n#heartbeat_interval_ms = 100\n"), "{file}");
        assert_eq!(NodeConfig::from_toml("node.toml", &file).unwrap(), config);
    }
}
