//! Builds the Debian package with `dpkg-deb` from the installation tree.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Arguments;
use crate::package::{copy, empty, write};
use crate::{Failed, root, run};

/// From `deploy/` to where they are installed.
const FILES: [(&str, &str); 8] = [
    ("systemd/d-engine.service", "usr/lib/systemd/system/d-engine.service"),
    ("systemd/d-engine@.service", "usr/lib/systemd/system/d-engine@.service"),
    ("debian/d-engine.preset", "usr/lib/systemd/system-preset/80-d-engine.preset"),
    ("debian/d-engine.toml", "etc/d-engine/d-engine.toml"),
    ("debian/lintian-overrides", "usr/share/lintian/overrides/d-engine"),
    ("debian/postinst", "DEBIAN/postinst"),
    ("debian/prerm", "DEBIAN/prerm"),
    ("debian/postrm", "DEBIAN/postrm"),
];
const MAINTAINER: &str = "The d-engine authors <d-engine@localhost>";

/// Packages `installed` for `/usr`, and returns the name of the file in `place`.
pub(super) fn package(installed: &Path, place: &Path, arguments: &Arguments, time: u64) -> Result<String, Failed> {
    let tree = place.join("debian");
    empty(&tree)?;
    run("cp", Command::new("cp").args(["-R", "--preserve=mode"]).arg(installed).arg(tree.join("usr")))?;
    for (from, to) in FILES {
        copy(&root().join("deploy").join(from), &tree.join(to))?;
    }
    let (version, architecture) = (env!("CARGO_PKG_VERSION"), architecture(arguments.processor()));
    let documents = tree.join("usr/share/doc/d-engine");
    // The file `copyright` stands for both.
    run("rm", Command::new("rm").args(["LICENSE-APACHE", "LICENSE-MIT"]).current_dir(&documents))?;
    let mit =
        fs::read_to_string(root().join("LICENSE-MIT")).map_err(|error| format!("reading LICENSE-MIT: {error}"))?;
    write(&documents.join("copyright"), &copyright(&mit))?;
    let date = Command::new("date").args(["-R", "-u", "-d"]).arg(format!("@{time}")).output();
    let date = date.map_err(|error| format!("could not start date: {error}"))?.stdout;
    let changes = format!(
        "d-engine ({version}) unstable; urgency=medium\n\n  * Version {version}.\n\n -- {MAINTAINER}  {}\n",
        String::from_utf8_lossy(&date).trim()
    );
    write(&documents.join("changelog"), &changes)?;
    let long = ["changelog", "licences-of-dependencies"].map(|name| documents.join(name));
    run("gzip", Command::new("gzip").arg("-9n").args(long))?;
    write(&tree.join("DEBIAN/conffiles"), "/etc/d-engine/d-engine.toml\n")?;
    run("chmod", Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;

    let sums = "find usr etc -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums; du -sk usr etc | cut -f 1";
    let size = Command::new("sh").args(["-euc", sums]).current_dir(&tree).output();
    let size =
        String::from_utf8_lossy(&size.map_err(|error| format!("could not start sh: {error}"))?.stdout).into_owned();
    let size: u64 = size.lines().filter_map(|line| line.parse::<u64>().ok()).sum();
    write(&tree.join("DEBIAN/control"), &control(version, architecture, size))?;
    let file = format!("d-engine_{version}_{architecture}.deb");
    let mut build = Command::new("dpkg-deb");
    build
        .args(["--root-owner-group", if arguments.debug { "-Znone" } else { "-Zxz" }, "--build"])
        .arg(&tree)
        .arg(&file);
    run("dpkg-deb", build.env("SOURCE_DATE_EPOCH", time.to_string()).current_dir(place))?;
    Ok(file)
}

/// As Debian calls it.
fn architecture(processor: &str) -> &str {
    match processor {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn control(version: &str, architecture: &str, size: u64) -> String {
    format!(
        "Package: d-engine
Version: {version}
Architecture: {architecture}
Maintainer: {MAINTAINER}
Installed-Size: {size}
Depends: adduser
Recommends: ca-certificates
Section: database
Priority: optional
Description: replicated, durable key-value store on Raft
 A cluster of d-engine nodes keeps keys and values on several machines, and
 goes on while a majority of them runs. Reads see every write that was
 answered before; there are transactions, leases, watches and locks.
 .
 This package has the binary, which is both server and client, and a service
 that is started once it is configured.
"
    )
}

fn copyright(mit: &str) -> String {
    let mit: String =
        mit.trim().lines().map(|line| if line.is_empty() { " .\n".into() } else { format!(" {line}\n") }).collect();
    format!(
        "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Upstream-Name: d-engine
Comment: licences-of-dependencies.gz has the licences of all that is compiled in.

Files: *
Copyright: The d-engine authors
License: Expat or Apache-2.0

License: Expat
{mit}
License: Apache-2.0
 On Debian systems it is in /usr/share/common-licenses/Apache-2.0.
"
    )
}
