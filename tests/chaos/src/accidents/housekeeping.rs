//! An operator reads copies of the members' directories, and prunes unused stores at a bad moment.
//!
//! If the stores are on a server, a copy names those of a running member.

use std::process::{Command, Stdio};
use std::{fs, io};

use d_engine_core::directory::copy_dir;

use super::findings::Rule;
use super::rig::storage_options;
use super::site::Site;
use crate::network::Id;

const COMMANDS: [&[&str]; 2] = [&["log", "check", "copy"], &["snapshot", "save", "--dir", "copy", "archive"]];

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
