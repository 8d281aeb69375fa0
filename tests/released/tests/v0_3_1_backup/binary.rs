//! The JSON fields of the `backup` commands, and the status and metrics of a node that uploads.

use crate::data::unpack;
use crate::observed::{assert_appear, json_fields, metrics};
use crate::support::{Lines, Server, assert_still_there, d_engine, free_addresses, wait_ready};

#[test]
fn the_backup_commands_keep_their_fields() {
    let (dir, mut today) = (unpack("backup"), Lines::new());
    let location = format!("file://{}/bucket --key-file backup.key", dir.path().display());
    for (verb, more) in [("list", ""), ("verify", ""), ("fetch", "archive --time 2026-12-27T11:00:58Z")] {
        json_fields(verb, &mut d_engine(dir.path(), &format!("backup {verb} {location} {more}")), &mut today);
    }
    assert_still_there("json.txt", include_str!("json.txt"), &today);
}

#[test]
fn a_node_reports_its_backup() {
    let (dir, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let flags = format!("--set backup.url=file://{}/bucket --set backup.interval_s=1", dir.path().display());
    let _server = Server::start(dir.path(), 1, &address, &flags);
    wait_ready(&address);
    assert_appear("status.txt", include_str!("status.txt"), |today| {
        json_fields("status", &mut d_engine(dir.path(), &format!("status --timeout 60 --endpoints {address}")), today);
        metrics(&address, today);
    });
}
