//! Finds settings that are probably a mistake, such as a size whose unit was forgotten.

use super::NodeConfig;
use super::check::has_variable;
use super::key::{Key, keys};

/// No plausible size or rate is smaller.
const BYTES_MIN: u64 = 1 << 10;
/// With these, one member would erase the cluster's history, or keep the others from ever catching up. Small values of other keys
/// have always worked, so they only cause a warning.
const REFUSED: [&str; 2] = ["limits.max_history_bytes", "snapshot.transfer_bytes_per_s"];
/// The log rounds the size of its segments into this range.
const SEGMENT_BYTES: std::ops::RangeInclusive<u64> = 8 << 10..=1 << 30;

impl NodeConfig {
    /// Describes the values that are valid, but probably not intended.
    #[doc(hidden)]
    pub fn warnings(&self) -> Vec<String> {
        let is_segment = |key: &Key| key.name == "storage.segment_bytes_max";
        let warn = |(key, bytes): (&Key, u64)| format!("{} is only {bytes} bytes; {}", key.name, advice(bytes));
        let mut warnings: Vec<_> = self.tiny_sizes().filter(|(key, _)| !is_segment(key)).map(warn).collect();
        let segment = self.storage.segment_bytes_max;
        if !SEGMENT_BYTES.contains(&segment) {
            let used = segment.clamp(*SEGMENT_BYTES.start(), *SEGMENT_BYTES.end());
            warnings
                .push(format!("storage.segment_bytes_max is {segment} bytes, which is out of range; {used} is used"));
        }
        let paths =
            [("node.data_dir", Some(&self.node.data_dir)), ("node.identity_file", self.node.identity_file.as_ref())];
        let paths =
            paths.into_iter().filter(|(_, path)| path.is_some_and(|path| has_variable(&path.to_string_lossy())));
        for key in paths.map(|(key, _)| key.to_owned()).chain(self.storage.options.with_variables()) {
            warnings.push(format!("{key} seems to contain a variable, but variables are not expanded"));
        }
        if self.cluster.new {
            let why = "cluster.new is set; remove it once the cluster exists, or this node can bootstrap a second cluster if \
                       it loses its data";
            warnings.push(why.to_owned());
        }
        warnings
    }

    pub(super) fn check_units(&self, problems: &mut Vec<(String, String)>) {
        for (key, bytes) in self.tiny_sizes().filter(|(key, _)| REFUSED.contains(&key.name)) {
            problems.push((key.name.into(), format!("must be at least 1 KiB, found {bytes} bytes; {}", advice(bytes))));
        }
    }

    fn tiny_sizes(&self) -> impl Iterator<Item = (&'static Key, u64)> {
        let sizes = keys().iter().filter(|key| key.is_in_bytes());
        sizes
            .filter_map(|key| Some((key, (key.value)(self).number()?)))
            .filter(|(_, bytes)| (1..BYTES_MIN).contains(bytes))
    }
}

fn advice(bytes: u64) -> String {
    format!("if you meant another unit, add it, as in \"{bytes}MiB\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_without_a_unit_is_refused_if_it_harms_other_members() {
        let mut config = NodeConfig::for_dir("x");
        (config.limits.max_history_bytes, config.snapshot.transfer_bytes_per_s) = (Some(256), 32);
        let text = config.check().unwrap_err().to_string();
        assert!(REFUSED.iter().all(|key| text.contains(&format!("{key} must be at least 1 KiB"))), "{text}");
        (config.limits.max_history_bytes, config.snapshot.transfer_bytes_per_s) = (Some(0), BYTES_MIN);
        config.check().unwrap();
    }

    #[test]
    fn other_sizes_without_a_unit_stay_valid_with_a_warning() {
        let mut config = NodeConfig::for_dir("x");
        assert_eq!(config.warnings(), [""; 0]);
        (config.snapshot.bytes, config.storage.segment_bytes_max) = (256, 64);
        config.check().unwrap();
        let warnings = [
            "snapshot.bytes is only 256 bytes; if you meant another unit, add it, as in \"256MiB\"",
            "storage.segment_bytes_max is 64 bytes, which is out of range; 8192 is used",
        ];
        assert_eq!(config.warnings(), warnings);
    }

    #[test]
    fn a_variable_in_a_path_or_an_option_causes_a_warning_that_hides_the_value() {
        let mut config = NodeConfig::for_dir("/var/lib/${ENV}");
        config.storage.options.set("url", "s3://b/${ENV}");
        config.storage.options.set("password", "pa$Sword");
        let expected = ["node.data_dir", "storage.options.url"]
            .map(|key| format!("{key} seems to contain a variable, but variables are not expanded"));
        assert_eq!(config.warnings(), expected);
    }
}
