//! Stages the workspace for packaging: only what is published, under the registry names.
//!
//! Programs and sources keep the names of the crates: only packages and the manifests' dependencies on them are renamed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use toml::{Table, Value};

use super::{copy, write};

/// With what the packages' names begin in the sources.
const PREFIX: &str = "d-engine";
/// Tables of dependencies, in a manifest and in each of its targets.
const DEPENDENCIES: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];

/// A package of the workspace that is published.
pub(super) struct Package {
    /// In the sources; also its directory.
    pub(super) name: String,
    /// At the registry.
    pub(super) published: String,
    pub(super) version: String,
}

impl Package {
    /// Name and version, as the file is named.
    pub(super) fn full_name(&self) -> String {
        format!("{}-{}", self.published, self.version)
    }
}

/// Copies what is published to `to`, under names that begin with `prefix` or with what the root's manifest says.
pub(super) fn stage(root: &Path, to: &Path, prefix: Option<&str>) -> Result<Vec<Package>, String> {
    let mut workspace = read(&root.join("Cargo.toml"))?;
    let of_workspace = |path: &[&str]| {
        let found = path.iter().try_fold(workspace.get("workspace")?, |value, key| value.get(key))?;
        Some(found.clone())
    };
    let text = |path: &[&str]| {
        let found = of_workspace(path).and_then(|value| value.as_str().map(str::to_owned));
        found.ok_or_else(|| format!("Cargo.toml has no workspace.{}", path.join(".")))
    };
    let prefix = prefix.map_or_else(|| text(&["metadata", "packages", "prefix"]), |prefix| Ok(prefix.to_owned()))?;
    let version = text(&["package", "version"])?;
    let members = of_workspace(&["members"]).and_then(|members| members.as_array().cloned()).unwrap_or_default();

    let mut packages = Vec::new();
    let mut manifests = Vec::new();
    for name in members.iter().filter_map(Value::as_str) {
        let Some(suffix) = name.strip_prefix(PREFIX) else { continue };
        let manifest = read(&root.join(name).join("Cargo.toml"))?;
        if manifest.get("package").is_some_and(|package| package.get("publish").is_none()) {
            let (name, published) = (name.to_owned(), format!("{prefix}{suffix}"));
            packages.push(Package { name, published, version: version.clone() });
            manifests.push(manifest);
        }
    }
    let names: BTreeMap<&str, &str> = packages.iter().map(|package| (&*package.name, &*package.published)).collect();

    copy_sources(root, to, &packages)?;
    for (package, mut manifest) in packages.iter().zip(manifests) {
        let place = to.join(&package.name);
        rename(&mut manifest, package, &names, place.join("src/lib.rs").exists());
        write(&place.join("Cargo.toml"), &manifest.to_string())?;
        let readme = place.join("README.md");
        let text =
            fs::read_to_string(&readme).map_err(|error| format!("could not read {}: {error}", readme.display()))?;
        write(&readme, &from_the_registry(&text, &packages))?;
    }

    if let Some(Value::Table(workspace)) = workspace.get_mut("workspace") {
        workspace.remove("default-members");
        let members = packages.iter().map(|package| Value::String(package.name.clone())).collect();
        workspace.insert("members".to_owned(), Value::Array(members));
        if let Some(Value::Table(dependencies)) = workspace.get_mut("dependencies") {
            dependencies.retain(|name, value| value.get("path").is_none() || names.contains_key(name));
        }
        rename_dependencies(workspace, &names);
    }
    write(&to.join("Cargo.toml"), &workspace.to_string())?;
    // The versions of others' crates; cargo adapts the rest.
    copy(&root.join("Cargo.lock"), &to.join("Cargo.lock"))?;
    Ok(packages)
}

pub(super) fn read(manifest: &Path) -> Result<Table, String> {
    let text =
        fs::read_to_string(manifest).map_err(|error| format!("could not read {}: {error}", manifest.display()))?;
    text.parse().map_err(|error| format!("{}: {error}", manifest.display()))
}

/// Copies the files that git knows or would take, so that nothing that lies about gets into a package.
fn copy_sources(root: &Path, to: &Path, packages: &[Package]) -> Result<(), String> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"]).current_dir(root);
    let listed = git.args(packages.iter().map(|package| &package.name)).output();
    let listed =
        listed.map_err(|error| format!("could not start git, which lists the files of the packages: {error}"))?;
    if !listed.status.success() {
        return Err(format!(
            "git could not list the files of the packages: {}",
            String::from_utf8_lossy(&listed.stderr)
        ));
    }
    for path in String::from_utf8_lossy(&listed.stdout).split_terminator('\0') {
        // Git still lists a file that was just deleted.
        if root.join(path).exists() {
            copy(&root.join(path), &to.join(path))?;
        }
    }
    Ok(())
}

fn rename(manifest: &mut Table, package: &Package, names: &BTreeMap<&str, &str>, is_library: bool) {
    if let Some(Value::Table(table)) = manifest.get_mut("package") {
        table.insert("name".to_owned(), Value::String(package.published.clone()));
    }
    if is_library && let Value::Table(library) = manifest.entry("lib").or_insert_with(|| Value::Table(Table::new())) {
        library.entry("name").or_insert_with(|| Value::String(package.name.replace('-', "_")));
    }
    rename_dependencies(manifest, names);
    if let Some(Value::Table(targets)) = manifest.get_mut("target") {
        targets
            .iter_mut()
            .filter_map(|(_, target)| target.as_table_mut())
            .for_each(|target| rename_dependencies(target, names));
    }
}

/// Leaves the names by which sources and features know the crates, and adds those of their packages.
fn rename_dependencies(manifest: &mut Table, names: &BTreeMap<&str, &str>) {
    for kind in DEPENDENCIES {
        let Some(Value::Table(dependencies)) = manifest.get_mut(kind) else { continue };
        for (key, value) in dependencies.iter_mut() {
            // What comes from the workspace gets its package there.
            let Value::Table(dependency) = value else { continue };
            let name = dependency.get("package").and_then(Value::as_str).unwrap_or(key);
            if let Some(published) = names.get(name).filter(|published| *published != key)
                && !dependency.contains_key("workspace")
            {
                dependency.insert("package".to_owned(), Value::String((*published).to_owned()));
            }
        }
    }
}

/// A README in whose commands the packages come from the registry instead of a checkout.
fn from_the_registry(readme: &str, packages: &[Package]) -> String {
    let line = |line: &str| {
        let Some((command, path)) = line.split_once(" --path ../d-engine/") else { return line.to_owned() };
        let (path, flags) = path.split_at(path.find(' ').unwrap_or(path.len()));
        let package = packages.iter().find(|package| package.name == path);
        package.map_or_else(|| line.to_owned(), |package| format!("{command} {}{flags}", package.published))
    };
    readme.lines().map(|text| line(text) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packages() -> [Package; 2] {
        [("d-engine", "raft-cluster"), ("d-engine-core", "raft-cluster-core")].map(|(name, published)| Package {
            name: name.to_owned(),
            published: published.to_owned(),
            version: "1.0.0".to_owned(),
        })
    }

    #[test]
    fn packages_are_renamed_and_crates_are_not() {
        let packages = packages();
        let names = packages.iter().map(|package| (&*package.name, &*package.published)).collect();
        let mut manifest: Table = "[package]\nname = 'd-engine'\n[features]\nx = ['d-engine-core/x']\n\
             [dependencies]\nd-engine-core.workspace = true\nbytes = '1'\n\
             [dev-dependencies]\nd-engine = { path = '.' }\ncontract = { package = 'd-engine-core', path = '../c' }\n\
             [target.'cfg(unix)'.dependencies]\nd-engine-core = { path = '../c' }"
            .parse()
            .unwrap();
        rename(&mut manifest, &packages[0], &names, true);
        let expected: Table =
            "[package]\nname = 'raft-cluster'\n[lib]\nname = 'd_engine'\n[features]\nx = ['d-engine-core/x']\n\
             [dependencies]\nd-engine-core.workspace = true\nbytes = '1'\n\
             [dev-dependencies]\nd-engine = { path = '.', package = 'raft-cluster' }\n\
             contract = { package = 'raft-cluster-core', path = '../c' }\n\
             [target.'cfg(unix)'.dependencies]\nd-engine-core = { path = '../c', package = 'raft-cluster-core' }"
                .parse()
                .unwrap();
        assert_eq!(manifest, expected);
    }

    #[test]
    fn a_published_readme_names_the_registry_s_package() {
        let readme = "use it:\ncargo add --path ../d-engine/d-engine-core\ncargo add tokio\n";
        let expected = "use it:\ncargo add raft-cluster-core\ncargo add tokio\n";
        assert_eq!(from_the_registry(readme, &packages()), expected);
        let with_flags = from_the_registry("cargo add --path ../d-engine/d-engine -F mem", &packages());
        assert_eq!(with_flags, "cargo add raft-cluster -F mem\n");
    }
}
