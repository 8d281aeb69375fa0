//! An operator reads or starts copies of the members' directories, and prunes unused stores at a bad moment.
//!
//! If the stores are on a server, a copy names those of a running member.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;
use std::{fs, io};

use d_engine_core::directory::copy_dir;
use d_engine_harness::processes::{Lifetime, Process};

use super::copies::copy_blocks;
use super::findings::Rule;
use super::rig::storage_options;
use super::site::Site;
use crate::network::Id;

const COMMANDS: [&[&str]; 2] = [&["log", "check", "copy"], &["snapshot", "save", "--dir", "copy", "archive"]];
const CLAIM: &str = "NODE_CLAIM";

/// Copies each directory while its node is stopped, and reads the copy once the node is back.
pub(super) fn read_copies(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    for &node in nodes {
        let desk = tempfile::tempdir_in(&site.rig.directory)?;
        site.machine(node).stop()?;
        copy_dir(&site.machine(node).data(), &desk.path().join("copy"))?;
        site.attempt("the return of the original", |site| site.is_ready(node))?;
        for arguments in COMMANDS {
            let mut command = Command::new(&site.rig.program);
            command.args(arguments).current_dir(desk.path()).env_clear().envs(storage_options()).stdin(Stdio::null());
            let output = command.output()?;
            // A store that its owner keeps changing may refuse to be read.
            let said = String::from_utf8_lossy(&output.stderr);
            site.omit_unless(output.status.success() || said.contains("in use"), &format!("reading a copy: {said}"));
        }
        let is_serving = |site: &mut Site| site.write("kept/after-the-reading") && site.is_ready(node);
        if site.circumstances.is_isolated() && !site.within(site.rig.guard, is_serving)? {
            site.findings.add(Rule::One, "reading a copy stopped a running member", format!("node {node}"));
        }
    }
    Ok(())
}

/// Starts a copy of each directory on another port while its node is stopped, and again once the node is back. With stores on a server,
/// it then starts a clone of the volume too.
///
/// The usual checks find what a refused start has changed nevertheless.
pub(super) fn start_copies(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    if storage_options().next().is_none() {
        return nodes.iter().try_for_each(|node| start_local_copies(site, *node));
    }
    for &node in nodes {
        let desk = tempfile::tempdir_in(&site.rig.directory)?;
        let [copy, clone] = ["copy", "clone"].map(|name| desk.path().join(name));
        site.machine(node).power_off()?;
        let data = site.machine(node).data();
        let has_store = data.join("kv").join(CLAIM).exists();
        site.omit_unless(has_store, "a store to copy");
        if has_store {
            copy_dir(&data, &copy)?;
            clone_volume(&data, &clone)?;
            expect_refusal(site, node, &copy, "store take-over")?;
        }
        site.machine(node).power_on()?;
        // In a pair, the node may return with another directory, and leave the clone current.
        let is_back = site.attempt("the return of the original", |site| site.is_ready(node))?;
        let claim = |dir: &Path| fs::read_to_string(dir.join("kv").join(CLAIM)).unwrap_or_default();
        let names_store = |dir: &Path| claim(dir).split(' ').nth(1).map(str::to_owned);
        if has_store && is_back && names_store(&data) == names_store(&copy) {
            expect_refusal(site, node, &copy, "store take-over")?;
            expect_refusal(site, node, &clone, "store take-over")?;
        }
    }
    Ok(())
}

/// One of the copies consists of hard links.
fn start_local_copies(site: &mut Site, node: Id) -> io::Result<()> {
    site.machine(node).power_off()?;
    let data = site.machine(node).data();
    let [copy, linked] = ["copy", "linked"].map(|name| data.with_file_name(name));
    copy_dir(&data, &copy)?;
    expect_refusal(site, node, &copy, "store take-over")?;
    let is_linked = Command::new("cp").arg("-al").args([&data, &linked]).status()?.success();
    site.omit_unless(is_linked, "a copy with hard links");
    expect_refusal(site, node, &linked, "is a link")?;
    site.machine(node).power_on()?;
    site.attempt("the return of the original", |site| site.is_ready(node))?;
    expect_refusal(site, node, &copy, "store take-over")?;
    [copy, linked].iter().try_for_each(fs::remove_dir_all)
}

/// Unlike a copy, a clone has claim files with the inode number and the birth time that they record in their first line.
fn clone_volume(from: &Path, to: &Path) -> io::Result<()> {
    copy_blocks(from, to)?;
    for path in ["log", "kv"].map(|store| to.join(store).join(CLAIM)).iter().filter(|path| path.exists()) {
        let file = path.metadata()?;
        let born = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        let text = fs::read_to_string(path)?;
        let (header, claims) = text.split_once('\n').unwrap_or_default();
        let start = Vec::from_iter(header.split(' ').take(2)).join(" ");
        let cloned = format!("{start} {:x} {:x}", file.ino(), born.as_nanos());
        fs::write(path, format!("{cloned:0$}\n{claims}", header.len()))?;
    }
    Ok(())
}

fn expect_refusal(site: &mut Site, node: Id, dir: &Path, cause: &str) -> io::Result<()> {
    let mut command = Command::new(&site.rig.program);
    command
        .args(["serve", "--listen", "127.0.0.1:0", &format!("--id={node}"), "--exit-with-parent", "--data"])
        .arg(dir);
    command.env_clear().envs(storage_options());
    let log = dir.with_extension("log");
    fs::write(&log, "")?;
    let mut process = Process::start(command, &log, Lifetime::WithParent)?;
    let has_exited = site.within(site.rig.guard, |_| process.ended().is_some())?;
    let said = fs::read_to_string(&log)?;
    if !has_exited || !said.contains(cause) {
        site.findings.add(Rule::Keep, "a copy was not refused", format!("node {node}: {said}"));
    }
    Ok(())
}

/// Lists the stores, and then tries to discard each one that a member's directory names.
///
/// In a pair, this usually runs during the other accident, and may refuse. The usual checks find a store that it should have kept.
pub(super) fn prune(site: &mut Site, _: &[Id]) -> io::Result<()> {
    if storage_options().next().is_none() {
        return Ok(());
    }
    let (is_listed, listing) = site.run(&["store", "prune", "-o", "plain"], &site.endpoints())?;
    let mut names = Vec::from_iter(listing.lines().filter_map(|line| Some(line.split_once('\t')?.0)));
    names.retain(|name| is_named(site, name));
    site.omit_unless(is_listed && !names.is_empty(), &format!("the clean-up: {listing}"));
    for name in names {
        let (is_done, said) = site.run(&["store", "prune", "--force", "--discard", name], &site.endpoints())?;
        if is_done && is_named(site, name) {
            site.findings.add(Rule::Keep, "a clean-up discarded a member's store", said);
        }
    }
    Ok(())
}

/// Searches the members' files for the name of a store, because the command's own verdict is under test.
fn is_named(site: &Site, name: &str) -> bool {
    let dirs = site.members.iter().flat_map(|node| ["log", "kv"].map(|dir| site.machines[node].data().join(dir)));
    let mut files = dirs.flat_map(fs::read_dir).flatten().flatten();
    files.any(|file| fs::read_to_string(file.path()).is_ok_and(|text| text.contains(name)))
}
