//! Suggests the closest known key for an unknown one.

use strsim::levenshtein;

use crate::config::key::keys;

/// The key that `unknown` was probably meant to be.
pub(super) fn nearest(unknown: &str) -> Option<&'static str> {
    let (section, name) = unknown.rsplit_once('.').unwrap_or(("", unknown));
    // Of a short name a few letters are all of it: `dir` is no misspelt `id`.
    let slips = |text: &str| 3.min(1 + text.len() / 4);
    let misspelt = |key: &'static str, own_name| {
        let whole = levenshtein(unknown, key);
        // In the wrong section, or without one.
        let moved = levenshtein(name, own_name);
        let whole = Some(whole).filter(|distance| *distance <= slips(unknown));
        let moved = Some(moved + 1).filter(|_| moved <= slips(name));
        whole.into_iter().chain(moved).min()
    };
    let distances = keys().iter().filter_map(|key| Some((misspelt(key.name, key.name_in_section())?, key.name)));
    // Of equals the first in the table: `listen` is the node's.
    if let Some((_, key)) = distances.min_by_key(|(distance, _)| *distance) {
        return Some(key);
    }
    // Or it leaves words out, as `election_timeout` does; a long one may have a slip.
    let words = |name: &str| name.split(['_', '-']).map(str::to_owned).collect::<Vec<_>>();
    let wanted = words(name);
    let is_same = |word: &String, own: &String| levenshtein(word, own) <= usize::from(word.len() > 4);
    let has_all_words = |name: &str| wanted.iter().all(|word| words(name).iter().any(|own| is_same(word, own)));
    let found = keys().iter().filter(|key| has_all_words(key.name_in_section()));
    found.min_by_key(|key| key.section() != section).map(|key| key.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_key_is_found_and_no_far_one() {
        assert_eq!(nearest("raft.electon_timeout_min_ms"), Some("raft.election_timeout_min_ms"));
        assert_eq!(nearest("raft.request_timeout_ms"), Some("limits.request_timeout_ms"));
        assert_eq!(nearest("node.listne"), Some("node.listen"));
        assert_eq!(nearest("listen"), Some("node.listen"));
        assert_eq!(nearest("colour.of.the.sky"), None);
        assert_eq!(nearest("storag.dir"), Some("node.data_dir"));
        assert_eq!(nearest("raft.election_timeout"), Some("raft.election_timeout_min_ms"));
        assert_eq!(nearest("heartbeat"), Some("raft.heartbeat_interval_ms"));
        assert_eq!(nearest("hartbeat"), Some("raft.heartbeat_interval_ms"));
        assert_eq!(nearest("snapshot.interval"), Some("snapshot.interval_s"));
        assert_eq!(nearest("raft.heartbeat-interval"), Some("raft.heartbeat_interval_ms"));
    }
}
