//! The table of releases, and the check that it is complete.

use std::collections::BTreeSet;
use std::fs;

use d_engine_data::RELEASES;

/// The releases that had no continuous backup.
const WITHOUT_BACKUP: [&str; 2] = ["5db9283", "4cd7b43"];

/// The releases with a `backup.tar.zst`, and the revision of the directory `restored` in it.
pub(crate) const WITH_BACKUP: [(&str, u64); 6] = [
    ("5f5ef2b", 1_798_369_272_922_928),
    ("d2a2840", 4_147_187_489_415),
    ("2beae93", 4_154_566_628_165),
    ("8fc0e7f", 4_159_853_266_736),
    ("fee3edb", 4_170_181_257_454),
    ("7c710aa", 4_186_362_404_082),
];

#[test]
fn every_release_is_in_the_tables_of_its_readers() {
    let entries = fs::read_dir(RELEASES).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    let stored = BTreeSet::from_iter(entries.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()));
    let listed = WITHOUT_BACKUP.into_iter().chain(WITH_BACKUP.map(|(commit, _)| commit));
    assert_eq!(
        stored,
        listed.map(str::to_owned).collect(),
        "the directories in releases/ (left) and the tables (right)"
    );

    let clusters = include_str!("../../../../d-engine/tests/it/released_data.rs");
    for commit in &stored {
        assert!(clusters.contains(commit), "released_data.rs does not open the clusters of {commit}");
    }
}
