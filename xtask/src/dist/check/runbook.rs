//! Reads the manual's procedures, and checks the cluster that a restore or recovery leaves.

use super::cluster::Cluster;
use super::network::hosts;
use super::read;

/// A block of commands in the manual.
#[derive(Debug, PartialEq)]
pub(super) struct Block {
    pub(super) heading: String,
    /// It has prompts and output.
    pub(super) is_transcript: bool,
    pub(super) text: String,
}

/// Returns the `sh` and `console` blocks of a page.
pub(super) fn blocks(file: &str) -> Result<Vec<Block>, String> {
    let page = read(&format!("../docs/{file}"))?;
    let mut lines = page.lines();
    let mut heading = "";
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        } else if let Some(language) = line.trim_start().strip_prefix("```") {
            let text = lines.by_ref().take_while(|line| line.trim() != "```").flat_map(|line| [line, "\n"]).collect();
            if ["sh", "bash", "console"].contains(&language) {
                blocks.push(Block { heading: heading.to_owned(), is_transcript: language == "console", text });
            }
        }
    }
    Ok(blocks)
}

/// Returns the commands of each block under a heading. Continued lines are joined.
pub(super) fn commands(file: &str, heading: &str) -> Result<Vec<Vec<String>>, String> {
    let found = blocks(file)?.into_iter().filter(|block| block.heading == heading);
    let found: Vec<_> =
        found.map(|block| block.text.replace("\\\n", "").lines().map(str::to_owned).collect()).collect();
    if found.is_empty() { Err(format!("docs/{file} has no commands under {heading:?}")) } else { Ok(found) }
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
