//! Records the result of each command under the hash of the source tree, so that an interrupted run can be resumed.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An append-only file with one JSON object for each command that has run on one clean tree.
pub(super) struct Results {
    pub(super) file: PathBuf,
    checkout: PathBuf,
    tree: String,
}

/// How one command ended. A command without tests counts as one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// The step's name and the expanded command line.
    pub(super) command: String,
    pub(super) passed: u64,
    pub(super) failed: u64,
    pub(super) skipped: u64,
    pub(super) took: Duration,
    /// The text to print if the command has failed.
    pub(super) failure: Option<String>,
}

impl Results {
    /// `None` unless `checkout` is a git checkout without uncommitted changes.
    pub(super) fn of(checkout: &Path, directory: &Path) -> Option<Self> {
        let tree = clean_tree(checkout)?;
        Some(Self { file: directory.join(format!("results-{tree}.jsonl")), checkout: checkout.to_owned(), tree })
    }

    /// The latest outcome of a command. A failure takes precedence, so that a later pass cannot hide a flaky test.
    pub(super) fn find(&self, command: &str) -> Option<Outcome> {
        let bytes = fs::read(&self.file).ok()?;
        let outcomes =
            bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Outcome>(line).ok());
        outcomes.filter(|outcome| outcome.command == command).max_by_key(|outcome| outcome.failure.is_some())
    }

    pub(super) fn record(&self, outcome: &Outcome) -> Result<(), String> {
        if clean_tree(&self.checkout).as_ref() != Some(&self.tree) {
            return Err("the source tree has changed".to_owned());
        }
        // The leading line break separates it from a line that an interruption has cut short.
        let line = format!("\n{}", serde_json::to_string(outcome).map_err(|error| error.to_string())?);
        let file = File::options().create(true).append(true).open(&self.file);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .map_err(|error| format!("could not write {}: {error}", self.file.display()))
    }
}

fn clean_tree(checkout: &Path) -> Option<String> {
    let git = |arguments: &[&str]| {
        let output =
            Command::new("git").arg("--no-optional-locks").args(arguments).current_dir(checkout).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    git(&["status", "--porcelain", "--untracked-files=normal"]).filter(String::is_empty)?;
    git(&["rev-parse", "HEAD^{tree}"])
}
