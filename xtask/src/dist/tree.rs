//! The installation tree: the files under `/usr`, or wherever the archive is unpacked.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{Arguments, licences};
use crate::package::{copy, write};
use crate::{Failed, root, run};

/// Where each shell looks for its script.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/d-engine"),
    ("zsh", "share/zsh/vendor-completions/_d-engine"),
    ("fish", "share/fish/vendor_completions.d/d-engine.fish"),
];

/// Puts the binary, its manual pages, its completion scripts and the licences into `to`.
pub(super) fn stage(binary: &Path, to: &Path, arguments: &Arguments) -> Result<(), Failed> {
    copy(binary, &to.join("bin/d-engine"))?;
    let pages = to.join("share/man/man1");
    run("d-engine man", Command::new(binary).arg("man").arg(&pages))?;
    let page = |entry: std::io::Result<fs::DirEntry>| entry.map(|entry| entry.path());
    let pages = fs::read_dir(&pages).and_then(|pages| pages.map(page).collect::<Result<Vec<_>, _>>());
    let pages = pages.map_err(|error| format!("reading the manual pages: {error}"))?;
    run("gzip", Command::new("gzip").arg("-9n").args(pages))?;
    for (shell, path) in COMPLETIONS {
        let script = Command::new(binary).args(["completion", shell]).output();
        let script = script.ok().filter(|script| script.status.success());
        let script = script.ok_or_else(|| format!("d-engine completion {shell} has failed"))?;
        write(&to.join(path), &String::from_utf8_lossy(&script.stdout))?;
    }
    let documents = to.join("share/doc/d-engine");
    for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
        copy(&root().join(licence), &documents.join(licence))?;
    }
    write(&documents.join("licences-of-dependencies"), &licences::of_dependencies(arguments)?)?;
    // Whatever the umask was when the sources were fetched.
    run("chmod", Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(to))
}
