//! Reads the manual's procedures, and checks the cluster that a restore or recovery leaves.

use std::process::Command;

use super::cluster::Cluster;
use super::network::hosts;
use super::{eventually, output, read};

/// The shell blocks under a heading, each as its lines. Continued lines are joined.
pub(super) fn blocks(file: &str, heading: &str) -> Result<Vec<Vec<String>>, String> {
    let page = read(&format!("../docs/{file}"))?.replace("\\\n", "");
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let section = section.ok_or_else(|| format!("docs/{file} has no section {heading:?}"))?;
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    Ok(blocks.map(|block| block.lines().map(str::to_owned).collect()).collect())
}

/// Runs a line in the shell that `shell` creates for a script. `variables` carries assignments from one line to the next.
pub(super) fn run(line: &str, variables: &mut String, shell: impl Fn(&str) -> Command) -> Result<(), String> {
    let script = format!("{variables}{line}");
    match line.split_once('=').filter(|(name, _)| name.bytes().all(|byte| byte.is_ascii_alphabetic())) {
        Some((name, _)) => {
            let said = output(&mut shell(&format!("{script}\necho \"${{{name}:?}}\"")))?;
            *variables += &format!("{name}='{}'\n", said.lines().next().unwrap_or_default());
            Ok(())
        }
        // The nodes may still be starting.
        None if line.contains("d-engine status") => eventually(|| output(&mut shell(&script))).map(drop),
        None => output(&mut shell(&script)).map(drop),
    }
}

/// Writes a key, and returns the revision.
pub(super) fn put(cluster: &Cluster<'_>, key: &str) -> Result<u64, String> {
    let said = cluster.ask(1, &["put", key, "value", "-o", "json"], "revision")?;
    let response = said.lines().find_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    response.and_then(|response| response["revision"].as_u64()).ok_or_else(|| format!("no revision in {said}"))
}

/// Checks that three voters have the data, and that the revision has jumped beyond `before`.
pub(super) fn check_rebuilt(cluster: &Cluster<'_>, before: u64) -> Result<(), String> {
    for host in hosts() {
        cluster.ask(host, &["get", "meanwhile"], "value")?;
    }
    cluster.ask(1, &["status"], "1 more of the 3 nodes can fail")?;
    match put(cluster, "rebuilt")? {
        after if after > before + 1_000 => Ok(()),
        after => Err(cluster.report(&format!("revision {after} follows {before} without a jump"))),
    }
}
