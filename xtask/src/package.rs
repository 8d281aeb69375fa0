//! `cargo xtask package`: packages every library and the binary under their registry names, and verifies that they work.
//!
//! Cargo's own verification builds each package from scratch, including RocksDB. So Cargo only creates the packages
//! here, and they are built as members of one workspace, with the versions in this repository's lock file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use toml::{Table, Value};

use crate::{Failed, cargo_command, libclang, root, run, target};
use staging::Package;

mod adaptors;
mod backends;
mod outside;
mod staging;

/// The package that requires a C++ compiler and libclang.
const ROCKSDB: &str = "d-engine-rocksdb";

/// Settings for what only has to compile and run once.
const QUICKLY: [(&str, &str); 2] = [("CARGO_PROFILE_DEV_DEBUG", "0"), ("CARGO_INCREMENTAL", "0")];

#[derive(Args)]
pub(crate) struct Arguments {
    /// Names the packages PREFIX, PREFIX-core and so on; without it, as `[workspace.metadata.packages]` in Cargo.toml says
    #[arg(long)]
    prefix: Option<String>,
    /// Builds the package of RocksDB storage instead of all others; takes a C++ compiler and libclang
    #[arg(long)]
    rocksdb: bool,
    /// Only runs the programs in the README files of the backends, outside the checkout
    #[arg(long)]
    backends: bool,
    /// Only publishes the template and the PostgreSQL example, and runs a third crate on them; requires PostgreSQL
    #[arg(long, conflicts_with_all = ["prefix", "rocksdb", "backends"])]
    adaptors: bool,
}

/// The packages, and where they were unpacked.
struct Packages {
    all: Vec<Package>,
    /// A workspace whose members they are.
    unpacked: PathBuf,
    /// Cargo's target directory for what is built of them.
    target: PathBuf,
}

pub(crate) fn package(arguments: &Arguments) -> Result<(), Failed> {
    let built = target().map_err(Failed::Because)?;
    if arguments.adaptors {
        return adaptors::publish_and_use(&Packages::make(&built.join("packages"), Some("d-engine"))?);
    }
    backends::run_the_readmes(&built, arguments.rocksdb)?;
    if arguments.backends {
        return Ok(());
    }
    let packages = Packages::make(&built.join("packages"), arguments.prefix.as_deref())?;
    if arguments.rocksdb {
        return packages.build_with_rocksdb(&built);
    }
    for package in packages.all.iter().filter(|package| package.name != ROCKSDB) {
        packages.build(package)?;
    }
    outside::run_the_readme(&packages)?;
    println!("the packages are in {}", packages.target.join("package").display());
    Ok(())
}

impl Packages {
    /// Makes the packages in `place`, and unpacks them as a registry's users get them.
    fn make(place: &Path, prefix: Option<&str>) -> Result<Self, Failed> {
        let (staged, made, unpacked) = (place.join("staged"), place.join("package"), place.join("unpacked"));
        for dir in [&staged, &made, &unpacked] {
            empty(dir)?;
        }
        let all = staging::stage(root(), &staged, prefix)?;
        let mut cargo = cargo_command();
        // Where the project is found is not public yet, which `--no-metadata` forgives.
        cargo.args(["package", "--workspace", "--no-verify", "--no-metadata", "--allow-dirty", "--manifest-path"]);
        cargo.arg(staged.join("Cargo.toml")).env("CARGO_TARGET_DIR", place);
        run("cargo package", cargo.current_dir(root()).stdin(Stdio::null()))?;
        for package in &all {
            let mut tar = Command::new("tar");
            // Packages have fixed modification times. Without fresh ones (-m), cargo would reuse the build of older sources.
            tar.arg("-xmzf").arg(made.join(format!("{}.crate", package.full_name()))).arg("-C").arg(&unpacked);
            run("tar", &mut tar)?;
        }
        let packages = Self { all, unpacked, target: place.to_path_buf() };
        let members = packages.all.iter().map(|package| Value::String(package.full_name())).collect();
        let workspace = Table::from_iter([
            ("resolver".to_owned(), Value::String("3".to_owned())),
            ("members".to_owned(), Value::Array(members)),
        ]);
        let mut manifest = packages.patch();
        manifest.insert("workspace".to_owned(), Value::Table(workspace));
        write(&packages.unpacked.join("Cargo.toml"), &manifest.to_string())?;
        copy(&root().join("Cargo.lock"), &packages.unpacked.join("Cargo.lock"))?;
        Ok(packages)
    }

    /// Settings by which cargo takes these packages for published ones.
    fn patch(&self) -> Table {
        let place = |package: &Package| Value::String(self.unpacked.join(package.full_name()).display().to_string());
        let source = |package: &Package| Value::Table(Table::from_iter([("path".to_owned(), place(package))]));
        let sources: Table = self.all.iter().map(|package| (package.published.clone(), source(package))).collect();
        let registry = Table::from_iter([("crates-io".to_owned(), Value::Table(sources))]);
        Table::from_iter([("patch".to_owned(), Value::Table(registry))])
    }

    /// Builds one package with no other features of its dependencies than it asks for.
    fn build(&self, package: &Package) -> Result<(), Failed> {
        println!("building the package {}", package.full_name());
        let mut cargo = self.cargo();
        run(&format!("cargo build of {}", package.full_name()), cargo.args(["-p", &package.published]))
    }

    /// Builds the binary's package with RocksDB, and thereby the package of the backend.
    fn build_with_rocksdb(&self, built: &Path) -> Result<(), Failed> {
        let binary = self.all.iter().find(|package| package.name == "d-engine-cli");
        let binary = binary.ok_or_else(|| "d-engine-cli is not published".to_owned())?;
        let mut cargo = self.cargo();
        cargo.args(["-p", &binary.published, "--features=rocksdb"]);
        link_rocksdb(&mut cargo, built);
        run("cargo build of the packages with RocksDB", &mut cargo)
    }

    fn cargo(&self) -> Command {
        let mut cargo = cargo_command();
        cargo.args(["build", "--manifest-path"]).arg(self.unpacked.join("Cargo.toml"));
        cargo.env("CARGO_TARGET_DIR", &self.target).envs(QUICKLY).current_dir(root()).stdin(Stdio::null());
        cargo
    }
}

/// Sets the environment that a build with RocksDB requires.
fn link_rocksdb(cargo: &mut Command, built: &Path) {
    cargo.envs(libclang::environment());
    if crate::rocksdb::prebuilt().is_none()
        && let Some(directory) = compiled_rocksdb(built)
    {
        cargo.env("ROCKSDB_LIB_DIR", directory).env("ROCKSDB_STATIC", "1");
    }
}

/// The directory with the most recently compiled `librocksdb.a` of the dev profile. Linking it saves compiling RocksDB again.
fn compiled_rocksdb(target: &Path) -> Option<PathBuf> {
    let outputs = fs::read_dir(target.join("debug/build")).ok()?.flatten().map(|entry| entry.path().join("out"));
    let compiled = |output: PathBuf| Some((output.join("librocksdb.a").metadata().ok()?.modified().ok()?, output));
    outputs.filter_map(compiled).max().map(|(_, output)| output)
}

/// Makes a directory, without what an earlier run left in it.
pub(crate) fn empty(dir: &Path) -> Result<(), String> {
    let failed = |error| format!("could not empty {}: {error}", dir.display());
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(failed)?;
    }
    fs::create_dir_all(dir).map_err(failed)
}

/// Writes a file, and makes the directories above it.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    let above = path.parent().map_or(Ok(()), fs::create_dir_all);
    above.and_then(|()| fs::write(path, text)).map_err(|error| format!("could not write {}: {error}", path.display()))
}

/// Copies a file, or what a link leads to, and makes the directories above it.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), String> {
    let above = to.parent().map_or(Ok(()), fs::create_dir_all);
    let copied = above.and_then(|()| fs::copy(from, to));
    copied.map(drop).map_err(|error| format!("could not copy {} to {}: {error}", from.display(), to.display()))
}
