//! Builds the packaged binary. It is static, so it runs on any Linux and in an empty container.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::Arguments;
use crate::{Failed, cargo_command, libclang, root, run, target};

/// Cargo's arguments. Only the program itself is compiled for a static binary: its dependencies need nothing special.
pub(super) fn arguments() -> Vec<String> {
    let words = "rustc --locked --package=d-engine-cli --bin=d-engine --features=backup --profile=dist \
                 -- -C target-feature=+crt-static";
    words.split(' ').map(str::to_owned).collect()
}

/// Builds the binary and returns where it is.
pub(super) fn build(arguments: &Arguments) -> Result<PathBuf, Failed> {
    let built = target()?;
    if arguments.debug {
        let binary = built.join("debug/d-engine");
        return if binary.exists() { Ok(binary) } else { Err(Failed::Because("`cargo build` comes first".to_owned())) };
    }
    // Beside the builds of other commands, whose binary has the same name.
    let mut place = built.join("dist");
    let mut cargo = cargo_command();
    cargo
        .current_dir(root())
        .stdin(Stdio::null())
        .env("CARGO_TARGET_DIR", &place)
        .arg("--config")
        .arg(without_places());
    let mut words = self::arguments();
    if arguments.rocksdb {
        words.insert(1, "--features=rocksdb".to_owned());
        // A static binary cannot load the prebuilt library.
        cargo.envs(libclang::environment()).env("ROCKSDB_COMPILE", "1");
        words.push(format!("-Lnative={}", static_libstdcxx(&place)?.display()));
    }
    if let Some(triple) = &arguments.target {
        words.insert(1, format!("--target={triple}"));
        place.push(triple);
    }
    run("cargo rustc of the static binary", cargo.args(words))?;
    Ok(place.join("dist/d-engine"))
}

/// Makes a directory that holds only `libstdc++.a`, for the linker to search first.
///
/// librocksdb-sys asks for the shared library. A static binary has no loader for it and would crash at start.
fn static_libstdcxx(place: &Path) -> Result<PathBuf, String> {
    const ARCHIVE: &str = "libstdc++.a";
    let compiler = std::env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let output = Command::new(&compiler).arg(format!("-print-file-name={ARCHIVE}")).output();
    let output = output.map_err(|error| format!("could not start {compiler}: {error}"))?;
    let directory = place.join("libstdc++");
    fs::create_dir_all(&directory)
        .and_then(|()| fs::copy(String::from_utf8_lossy(&output.stdout).trim(), directory.join(ARCHIVE)))
        .map_err(|error| format!("could not copy {ARCHIVE} of {compiler}: {error}; on Debian: apt-get install g++"))?;
    Ok(directory)
}

/// A setting of cargo by which messages of panics do not name directories of the machine that builds.
fn without_places() -> OsString {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.unwrap_or_else(|| std::env::home_dir().unwrap_or_default().join(".cargo"));
    let flag = |from: &Path, to: &str| toml::Value::String(format!("--remap-path-prefix={}={to}", from.display()));
    let flags = toml::Value::Array(vec![flag(&home, "/cargo"), flag(root(), "/d-engine")]);
    format!("build.rustflags={flags}").into()
}
