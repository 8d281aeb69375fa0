//! Backups in version 1 of the formats stay readable.

use d_engine::config::BackupSection;
use d_engine_backup::{Backup, Point};

use crate::common::*;

/// Each has a base with the state `a`, a log object with `b`, and one with `c` and `d`, between which there is a mark.
#[tokio::test]
async fn backups_of_version_1_stay_readable() {
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    for (name, key_file, unencrypted) in
        [("plain-v1", None, 3), ("encrypted-v1", Some(format!("{golden}/test.key")), 0)]
    {
        let mut section = BackupSection::default();
        (section.url, section.key_file) = (Some(format!("{golden}/{name}")), key_file.map(Into::into));
        let backup = Backup::from_config(&section).unwrap();
        let (latest, fetched) = fetch(&backup, Point::Latest).await.unwrap();
        assert_eq!((&*latest, fetched.unencrypted_objects), ("abcd", unencrypted), "{name}");
        let just_before = fetched.time - std::time::Duration::from_millis(1);
        assert_eq!(state(&backup, Point::Time(just_before)).await, "abc", "{name}");
    }
}
