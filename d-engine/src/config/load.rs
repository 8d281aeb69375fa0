//! Reads a configuration in layers: file < environment < overrides. Collects every error before it gives up.

pub(super) mod file;
mod nearest;
mod outline;
mod syntax_hints;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use d_engine_api::text::{decode, is_misplaced_secret};

use super::key::{Key, key, keys, section_about};
use super::options::{OPTIONS, option_name};
use super::problem::Place;
use super::value::Value;
use super::{ConfigErrors, ConfigProblem, IdOrigin, NodeConfig, StorageOptions};
use file::File;
use nearest::nearest;

const ENVIRONMENT_PREFIX: &str = "D_ENGINE__";
/// The environment variable that holds the cluster's secret.
pub const SECRET_VARIABLE: &str = "D_ENGINE_SECRET";
/// The environment variable that sets `tls.secret_file` for a node, and names that file for the commands of the CLI.
pub const SECRET_FILE_VARIABLE: &str = "D_ENGINE_SECRET_FILE";
const SECRET_FILE: &str = "tls.secret_file";
/// Each problem quotes its line, which may hold a long list.
const PROBLEMS_PER_KEY_MAX: usize = 20;
/// The keys that tie a node to its cluster. Templates turn an unset variable into an empty one, which must not erase them.
const IDENTIFYING: [&str; 8] = [
    "cluster.id",
    "cluster.join",
    "cluster.peers",
    "cluster.seeds",
    "node.advertise",
    "node.data_dir",
    "node.identity_file",
    "node.listen",
];

/// A setting with its effective value and the source of that value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explained {
    /// The key, as `section.name`.
    pub key: &'static str,
    /// A one-line description of the key.
    pub about: &'static str,
    /// The effective value.
    pub value: String,
    /// The source of the value.
    pub origin: Origin,
}

/// The source of a setting's value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The key was not set, so the default applies.
    Default,
    /// The configuration file, at this line (starting at 1).
    File(usize),
    /// The environment variable with this name.
    Environment(String),
    /// An override, such as a command-line flag.
    Override,
}

impl NodeConfig {
    /// Loads a configuration from a file, environment variables and overrides.
    ///
    /// Later sources take precedence: first the file at `path`, then the `D_ENGINE__SECTION__KEY` variables in `environment`, then
    /// `overrides`, which are `(section.key, value)` pairs. [`SECRET_VARIABLE`] and [`SECRET_FILE_VARIABLE`] supply the
    /// cluster's secret. Other environment variables are ignored.
    ///
    /// # Errors
    /// Returns all problems at once: unknown keys, values of the wrong type and conflicting settings. If the file is unreadable
    /// or has syntax errors, its settings are not checked.
    pub fn load(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigErrors> {
        Self::load_explained(path, environment, overrides).map(|(config, _)| config)
    }

    /// Parses a configuration from TOML text. `name` is the file name shown in errors.
    ///
    /// # Errors
    /// Same as [`load`](NodeConfig::load).
    pub fn from_toml(name: &str, text: &str) -> Result<Self, ConfigErrors> {
        let mut loader = Loader::default();
        loader.read_text(name, text.as_bytes());
        loader.finish().map(|(config, _)| config)
    }

    /// Like [`load`](NodeConfig::load), but also returns the value and source of every setting.
    ///
    /// # Errors
    /// Same as [`load`](NodeConfig::load).
    pub fn load_explained(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(Self, Vec<Explained>), ConfigErrors> {
        Loader::read(path, environment, overrides).finish()
    }
}

impl StorageOptions {
    /// Like [`NodeConfig::load`], for commands that run no node, so the other settings need not be consistent.
    #[doc(hidden)]
    pub fn load(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: Vec<(String, String)>,
    ) -> Result<Self, ConfigErrors> {
        let environment = environment.into_iter().filter(|(name, _)| name.starts_with("D_ENGINE__STORAGE__OPTIONS"));
        let (overrides, others): (Vec<_>, _) = overrides.into_iter().partition(|(key, _)| option_name(key).is_some());
        let Loader { config, mut problems, .. } = Loader::read(path, environment, overrides);
        let why = "has no effect on this command, which accepts only storage.options.NAME";
        problems.extend(others.into_iter().map(|(key, _)| ConfigProblem::new(key, why).at(Some(Place::Override))));
        if problems.is_empty() { Ok(config.storage.options) } else { Err(ConfigErrors::new(problems)) }
    }
}

#[derive(Default)]
struct Loader {
    config: NodeConfig,
    places: BTreeMap<String, Place>,
    /// Keys that were given what is no value of theirs.
    unread: BTreeSet<&'static str>,
    /// Whether the file's settings are missing, because it could not be read or parsed.
    lacks_file: bool,
    problems: Vec<ConfigProblem>,
}

impl Loader {
    fn read(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let mut loader = Self::default();
        if let Some(path) = path {
            let name = path.display().to_string();
            match std::fs::read(path) {
                Ok(bytes) => loader.read_text(&name, &bytes),
                Err(error) => loader.reject_file(format!("cannot read {name}: {error}")),
            }
        }
        let mut secret = None;
        for (variable, value) in environment {
            if let Some(name) = variable.strip_prefix(ENVIRONMENT_PREFIX) {
                let key = name.to_ascii_lowercase().replacen("__", ".", 1);
                loader.set(&key, &Value::Text(value), Place::Environment { variable });
            } else if variable == SECRET_FILE_VARIABLE {
                loader.set(SECRET_FILE, &Value::Text(value), Place::Environment { variable });
            } else if variable == SECRET_VARIABLE {
                secret = Some(value);
            }
        }
        for (key, value) in overrides {
            loader.set(&key, &Value::Text(value), Place::Override);
        }
        // Last, so that no layer can reset `tls.mode`. A build without a server has no port to secure.
        match secret {
            #[cfg(feature = "server")]
            Some(secret) => Self { config: loader.config.secret(secret), ..loader },
            _ => loader,
        }
    }

    fn read_text(&mut self, path: &str, bytes: &[u8]) {
        let text = match decode(bytes) {
            Ok(text) => text,
            Err(why) => return self.reject_file(format!("the file {path} {why}")),
        };
        let content = File { path, text: &text }.read();
        self.problems.extend(content.problems);
        self.lacks_file = content.is_malformed;
        for (name, value, place) in content.settings {
            // Two keys in TOML, if they differ in case.
            if let Some(Place::File { line, .. }) = self.places.get(&name.to_ascii_lowercase()) {
                let why = format!("is set more than once; it was first set on line {line}");
                self.problems.push(ConfigProblem::new(name, why).at(Some(place)));
            } else {
                self.set(&name, &value, place);
            }
        }
    }

    fn reject_file(&mut self, why: String) {
        self.lacks_file = true;
        self.problems.push(ConfigProblem::new("", why));
    }

    fn set(&mut self, name: &str, value: &Value, place: Place) {
        if let Some(option) = option_name(name) {
            let key = format!("{OPTIONS}.{option}");
            return match self.config.storage.options.read_one(&option, value) {
                Ok(()) => self.places.extend([(OPTIONS.to_owned(), place.clone()), (key, place)]),
                Err(why) => self.problems.push(ConfigProblem::new(key, why).at(Some(place))),
            };
        }
        let Some(key) = key(name) else {
            let key = name.rsplit_once('.').map_or(name, |(_, key)| key);
            let place = place.begin(key.chars().count());
            return self.problems.push(ConfigProblem::new(name, unknown(name)).at(Some(place)));
        };
        if key.name == SECRET_FILE
            && let Ok(path) = value.string()
            && (path.trim().is_empty() || is_misplaced_secret(&path))
        {
            // An empty value would turn TLS off. The problem has no place, because that would quote the secret.
            let why = "must be the path of the secret's file, but is empty or contains the secret itself";
            return self.problems.push(ConfigProblem::new(SECRET_FILE, why));
        }
        let is_blank = matches!((value, &place), (Value::Text(text), Place::Environment { .. }) if text.trim_matches([' ', '\t', '\r', '\n', ',']).is_empty());
        let before = key.shown(&self.config);
        let why = match key.set(&mut self.config, value) {
            Ok(()) if is_blank && IDENTIFYING.contains(&key.name) && key.shown(&self.config) != before => {
                format!("is empty in the environment, which would erase its value, {before}; unset the variable")
            }
            Ok(()) => {
                self.unread.remove(key.name);
                self.places.insert(key.name.to_owned(), place);
                return;
            }
            Err(why) => why,
        };
        self.unread.insert(key.name);
        self.problems.push(ConfigProblem::new(key.name, why).at(Some(place)));
    }

    fn finish(mut self) -> Result<(NodeConfig, Vec<Explained>), ConfigErrors> {
        if self.places.contains_key("node.id") {
            self.config.unlisted.id_origin = IdOrigin::Set;
        }
        self.config.unlisted.sets_snapshot_entries = self.places.contains_key("snapshot.entries");
        self.config.unlisted.sets_max_entries_behind = self.places.contains_key("snapshot.max_entries_behind");
        self.config.clear_implicit_id();
        let mut counts = BTreeMap::<String, usize>::new();
        // Without the file, the other layers would be checked against the defaults.
        let conflicts = if self.lacks_file { Vec::new() } else { self.config.problems(&self.unread) };
        for (name, why) in conflicts {
            let count = counts.entry(name.clone()).or_default();
            *count += 1;
            if *count > PROBLEMS_PER_KEY_MAX {
                continue;
            }
            let related = key(&name).map(Key::related).unwrap_or_default();
            // One that is not set contradicts one that is.
            let mut places = [name.as_str()].into_iter().chain(related.iter().copied()).map(|key| self.places.get(key));
            let place = places.find_map(|place| place.cloned());
            self.problems.push(ConfigProblem::new(&name, why).at(place));
        }
        if !self.problems.is_empty() {
            // A file's from above to below, whatever was found first.
            self.problems.sort_by_key(ConfigProblem::order);
            return Err(ConfigErrors::new(self.problems));
        }
        let explained = keys()
            .iter()
            .map(|key| Explained {
                key: key.name,
                about: key.about(),
                value: key.shown(&self.config),
                origin: match self.places.get(key.name) {
                    None => Origin::Default,
                    Some(Place::File { line, .. }) => Origin::File(*line),
                    Some(Place::Environment { variable }) => Origin::Environment(variable.clone()),
                    Some(Place::Override) => Origin::Override,
                },
            })
            .collect();
        Ok((self.config, explained))
    }
}

/// Why there is no such key, and what was probably meant.
fn unknown(name: &str) -> String {
    let section = name.to_ascii_lowercase();
    if section_about(&section).is_some() {
        return format!("is a section, not a key; write [{section}] and list its keys below that line");
    }
    match nearest(name) {
        Some(near) if !name.contains('.') && near.ends_with(&format!(".{}", name.to_ascii_lowercase())) => {
            let (section, key) = near.split_once('.').unwrap_or((near, near));
            format!("is outside its section; move it below [{section}], or write it as {section}.{key}")
        }
        Some(near) => format!("is not a known key; did you mean {near}?"),
        None => "is not a known key".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
    }

    fn from_text(text: &str) -> Result<NodeConfig, ConfigErrors> {
        NodeConfig::from_toml("node.toml", text)
    }

    #[test]
    fn flags_win_over_environment_and_environment_over_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, "[node]\nid = 7\nlisten = \"127.0.0.1:1\"\n[raft]\nclock_drift_ppm = 1_0\n").unwrap();
        let environment =
            pairs(&[("D_ENGINE__NODE__ID", "8"), ("D_ENGINE__NODE__LISTEN", "127.0.0.1:2"), ("PATH", "x")]);
        let (config, explained) =
            NodeConfig::load_explained(Some(&path), environment, pairs(&[("node.id", "9")])).unwrap();
        assert_eq!((config.node.id, config.raft.clock_drift_ppm), (9, 10));
        assert_eq!(config.node.listen.as_deref(), Some("127.0.0.1:2"));
        let origin = |key: &str| explained.iter().find(|e| e.key == key).unwrap().origin.clone();
        assert_eq!(origin("node.id"), Origin::Override);
        assert_eq!(origin("node.listen"), Origin::Environment("D_ENGINE__NODE__LISTEN".into()));
        assert_eq!(origin("raft.clock_drift_ppm"), Origin::File(5));
        assert_eq!(origin("raft.heartbeat_interval_ms"), Origin::Default);
    }

    #[test]
    fn an_empty_variable_does_not_erase_what_ties_a_node_to_its_cluster() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "node.data_dir = '/volume'\ncluster.seeds = ['a:1']").unwrap();
        let load = |variable, value| NodeConfig::load(Some(file.path()), pairs(&[(variable, value)]), []);
        for (variable, value) in
            [("D_ENGINE__CLUSTER__SEEDS", ""), ("D_ENGINE__CLUSTER__SEEDS", ",,"), ("D_ENGINE__NODE__DATA_DIR", "")]
        {
            assert!(load(variable, value).unwrap_err().to_string().contains(variable), "{variable}={value}");
        }
        assert!(load("D_ENGINE__CLUSTER__PEERS", "").is_ok(), "there is nothing to erase");
    }

    #[test]
    fn peers_may_be_a_table_a_list_or_a_text() {
        let expected = vec![(1, "a:1".to_owned()), (2, "b:2".to_owned())];
        for text in [
            "[cluster.peers]\n1 = \"a:1\"\n2 = \"b:2\"\n",
            "[cluster]\npeers = [\"1=a:1\", \"2=b:2\"]\n",
            "[cluster]\npeers = \"1=a:1,2=b:2\"\n",
        ] {
            assert_eq!(from_text(text).unwrap().cluster.peers, expected, "{text}");
        }
    }

    #[test]
    fn values_and_errors_show_neither_credentials_nor_control_characters() {
        let settings = [("etcd.listen", "127.0.0.1:2379"), ("etcd.advertise", "http://user:secret@a:1")];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let (_, keys) = NodeConfig::load_explained(None, [], settings).unwrap();
        assert_eq!(keys.iter().find(|key| key.key == "etcd.advertise").unwrap().value, "http://***********@a:1");
        let (_, shown) =
            wrong_lines("[cluster]\njoin = \"http://user:secret@a:1\"\n[node]\nadvertise = \"a\\u001b:1\"\n");
        assert!(!shown.contains("secret") && !shown.contains('\u{1b}') && shown.contains(r"a\u{1b}:1"), "{shown}");
    }

    #[test]
    fn all_errors_are_shown_at_once_with_their_places() {
        let text = "\
[node]
id = \"one\"
[raft]
electon_timeout_min_ms = 300
heartbeat_interval_ms = 200
[limits]
request_timeout_ms = -1
[nod]
id = 1
";
        let mut loader = Loader::default();
        loader.read_text("node.toml", text.as_bytes());
        loader.set("raft.max_message_bytes", &Value::Text("many".into()), Place::Override);
        let shown = loader.finish().unwrap_err().to_string();
        for part in [
            "the configuration has 6 errors:",
            "node.id must be a non-negative integer, found \"one\"\n    --> node.toml:2:1\n      |\n    2 | id = \"one\"\n      | ^^^^^^^^^^\n",
            "raft.electon_timeout_min_ms is not a known key; did you mean raft.election_timeout_min_ms?\n    --> node.toml:4:1",
            "    4 | electon_timeout_min_ms = 300\n      | ^^^^^^^^^^^^^^^^^^^^^^\n",
            "raft.election_timeout_min_ms must be at least 3 heartbeat intervals (3 × 200 ms), found 500 ms\n    --> node.toml:5:1",
            "limits.request_timeout_ms must be a non-negative integer, found the integer -1\n    --> node.toml:7:1",
            "nod.id is not a known key; did you mean node.id?",
            "raft.max_message_bytes must be a non-negative integer, found \"many\"; use a number of bytes, or a string \
             such as \"64KiB\" or \"16MiB\"\n    --> set by a command-line flag",
        ] {
            assert!(shown.contains(part), "missing: {part}\n{shown}");
        }
        let places: Vec<usize> = (1..10).filter_map(|line| shown.find(&format!("node.toml:{line}:"))).collect();
        assert!(places.is_sorted() && places.len() == 5, "from above to below:\n{shown}");
    }

    #[test]
    fn a_file_is_read_as_people_save_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        let load = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            NodeConfig::load(Some(&path), [], []).map(|config| config.node.id).map_err(|errors| errors.to_string())
        };
        assert_eq!(load("\u{feff}[node]\r\nid = 7\r\n".as_bytes()), Ok(7));
        assert_eq!(load(b"[node]\nid = \"7\"\n"), Ok(7));
        assert_eq!(load(b"\t[ Node ]\n\tID\t=\t7\n"), Ok(7));
        let utf16: Vec<u8> = "\u{feff}[node]\nid = 7\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(load(&utf16), Ok(7));
        assert!(load(b"[node]\n# k\xe4se\n").unwrap_err().contains("node.toml is not valid UTF-8 on line 2"));
    }

    #[test]
    fn a_number_may_have_a_unit() {
        let config = from_text("[limits]\nmax_inflight_bytes = \"1GiB\"\nrequest_timeout_ms = \"2 s\"\n").unwrap();
        assert_eq!((config.limits.max_inflight_bytes, config.limits.request_timeout_ms), (1 << 30, 2000));
    }

    /// The lines on which errors stand, and all that is said.
    fn wrong_lines(text: &str) -> (Vec<usize>, String) {
        let errors = from_text(text).unwrap_err();
        let line = |problem: &ConfigProblem| match problem.place {
            Some(Place::File { line, .. }) => line,
            _ => 0,
        };
        (errors.problems().iter().map(line).collect(), errors.to_string())
    }

    #[test]
    fn each_syntax_error_is_reported_once_with_its_cause() {
        let text = "\
[node]
id = = 3
listen = 127.0.0.1:9081
[raft]
heartbeat_interval_ms: 50
unknown = 0
[cluster]
peers = [
  \"1=a:1\",
[limits]
max_connections = 7
";
        for text in [text.to_owned(), text.replace('\n', "\r\n")] {
            let (lines, shown) = wrong_lines(&text);
            assert_eq!(lines, [2, 3, 5, 8], "{shown}");
            for part in [
                "node.id has two equals signs",
                "node.listen must be quoted: \"127.0.0.1:9081\"",
                "raft.heartbeat_interval_ms is missing an equals sign",
                "cluster.peers is missing the closing ]",
            ] {
                assert!(shown.contains(part), "missing: {part}\n{shown}");
            }
        }
    }

    #[test]
    fn a_broken_list_ends_where_the_next_key_begins() {
        let (lines, shown) = wrong_lines("[cluster]\npeers = [\n  \"1=a:1\"\n  \"2=b:2\",\n]\njoin = c:3\n");
        assert_eq!(lines, [4, 6], "{shown}");
        assert!(shown.contains("cluster.peers is not valid TOML: missing comma"), "{shown}");
    }

    #[test]
    fn flags_are_not_checked_against_a_file_that_cannot_be_parsed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "[raft]\nelection_timeout_min_ms = 2000\nlease_reads = yes\n").unwrap();
        let flags = pairs(&[("raft.heartbeat_interval_ms", "400")]);
        let errors = NodeConfig::load(Some(file.path()), [], flags).unwrap_err();
        assert_eq!(errors.problems().len(), 1, "{errors}");
    }

    #[test]
    fn a_section_or_a_key_that_comes_twice_is_named_with_its_first_place() {
        let (lines, shown) = wrong_lines("[raft]\nlease_reads = true\n[node]\nid = 1\n[raft]\nlease_reads = true\n");
        assert_eq!(lines, [5, 6], "{shown}");
        assert!(
            shown.contains("repeats the section [raft]") && shown.contains("first occurrence, on line 1"),
            "{shown}"
        );
        let (lines, shown) = wrong_lines("[node]\nid = 1\n[Node]\nID = 2\n");
        assert!(lines == [4] && shown.contains("is set more than once; it was first set on line 2"), "{shown}");
    }

    #[test]
    fn a_key_outside_of_its_section_is_told_where_it_belongs() {
        let (_, shown) = wrong_lines("lease_reads = true\nnode = 3\n[[raft]]\nlease_reads = true\n");
        for part in [
            "move it below [raft], or write it as raft.lease_reads",
            "node is a section, not a key; write [node]",
            "raft is a section",
        ] {
            assert!(shown.contains(part), "missing: {part}\n{shown}");
        }
        assert!(from_text("raft.lease_reads = true").unwrap().raft.lease_reads);
    }

    #[test]
    fn what_follows_from_a_wrong_value_is_no_further_mistake() {
        let (_, shown) = wrong_lines("[raft]\nelection_timeout_min_ms = 200\nheartbeat_interval_ms = 5O\n");
        assert!(
            shown.contains("has an error") && shown.contains("raft.heartbeat_interval_ms is not a number"),
            "{shown}"
        );
    }

    #[test]
    fn places_behind_broken_statements_in_other_scripts_are_right() {
        let (lines, shown) = wrong_lines("größe = „groß“\n[cluster]\npeers = [\n  größe\n„ä“ ö\n]\n[node]\nid = x\n");
        assert_eq!(lines, [1, 5, 8], "{shown}");
    }

    #[test]
    fn a_file_of_another_kind_is_given_up_soon() {
        let (lines, shown) = wrong_lines(&"<p>no configuration</p>\n".repeat(2000));
        assert!(lines.len() < 30 && shown.contains("the rest of the file is not valid TOML"), "{shown}");
    }

    /// Each of these took minutes while the time grew with the square of the size.
    #[test]
    fn long_files_lines_and_lists_are_checked_completely() {
        let each = |item: fn(usize) -> String| String::from_iter((1..=20_000).map(item));
        let problems = |text: String| from_text(&text).map_or_else(|errors| errors.problems().len(), |_| 0);
        assert_eq!(problems(format!("[storage.options]\n{}", each(|n| format!("o{n} = 1\n")))), 0);
        assert_eq!(problems(format!("storage.options = {{ {}last = 1 }}", each(|n| format!("o{n} = 1, ")))), 0);
        assert_eq!(problems(format!("cluster.seeds = [{}]", each(|n| format!("'{n}=h{n}:1', ")))), 0);
        assert_eq!(problems(format!("[cluster.peers]\n{}", each(|n| format!("{n} = 'h{n}:1'\n")))), 0);
        assert!(problems(each(|_| "[node]\n".to_owned())) > 0);
        assert!(problems(format!("cluster.peers = [{}]", each(|_| "'1=a:1', ".to_owned()))) > 0);
    }
}
