//! The new JSON fields of the `backup` commands.

use crate::data::unpack;
use crate::observed::json_fields;
use crate::support::{Lines, Server, assert_still_there, d_engine, eventually, free_addresses};

#[test]
fn the_backup_commands_keep_their_fields() {
    let (dir, [address], mut today) = (unpack("backup"), free_addresses(), Lines::new());
    let backup = |arguments: String| d_engine(dir.path(), &format!("backup {arguments}"));
    let released = format!("file://{}/bucket --key-file backup.key", dir.path().display());
    json_fields("verify", &mut backup(format!("verify {released}")), &mut today);
    json_fields("fetch", &mut backup(format!("fetch {released} archive")), &mut today);

    let url = format!("file://{}/new", dir.path().display());
    let _server = Server::start(dir.path(), 1, &address, &format!("--set backup.url={url} --set backup.interval_s=1"));
    assert!(eventually(|| backup(format!("verify {url}")).output().unwrap().status.success()));
    json_fields("base", &mut backup(format!("base {url} --timeout 60")), &mut today);
    assert_still_there("json.txt", include_str!("json.txt"), &today);
}
