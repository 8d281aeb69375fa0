//! `cargo xtask documented`: builds the last release's manual, examples and template against today's crates.
//!
//! The release's own manifests are pointed at this checkout, so its programs share the dependencies that have been compiled already.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use toml::{Table, Value};

use crate::package::write;
use crate::upgrade::{RELEASED, export};
use crate::{Failed, cargo_command, libclang, root, run, target};

/// The changelog's upgrade steps, applied to the release's programs.
const PATCH: &str = "tests/guides/upgrade.patch";
/// The example that is a workspace of its own.
const BUCKET: &str = "examples/object-store-cluster";
const TEMPLATE: &str = "templates/adaptor";
/// The arguments of `cargo add` in the template's README: a crate of this checkout, and its flags.
const TEMPLATE_DEPENDENCIES: [(&str, &[&str]); 4] = [
    ("d-engine-core", &[]),
    ("d-engine-test-suite", &["--dev"]),
    ("d-engine", &["--optional", "--features=prometheus"]),
    ("d-engine-cli", &["--optional"]),
];

/// Type-checks the release's examples, their tests and its template, and runs the Rust code of its manual.
pub(crate) fn check() -> Result<(), Failed> {
    let target = target()?;
    let release = target.join("documented");
    export(RELEASED, &release)?;
    // Git would otherwise find the checkout above, and silently skip every file.
    let mut git = Command::new("git");
    git.env("GIT_CEILING_DIRECTORIES", &target).current_dir(&release);
    run("git apply", git.args(["apply", "--allow-empty"]).arg(root().join(PATCH)))?;
    use_this_checkout(&release)?;

    let cargo = |directory: &str| {
        let mut command = cargo_command();
        command.current_dir(release.join(directory)).stdin(Stdio::null());
        command.env("CARGO_TARGET_DIR", release.join("target")).envs(libclang::environment());
        command.env("CARGO_BUILD_BUILD_DIR", &target);
        command
    };
    for (name, flags) in TEMPLATE_DEPENDENCIES {
        run("cargo add", cargo(TEMPLATE).args(["add", "--quiet", "--path"]).arg(root().join(name)).args(flags))?;
    }
    let check = ["check", "--quiet", "--workspace", "--all-targets"];
    let template_features = "--features=my-adaptor/d-engine,my-adaptor/d-engine-cli,my-adaptor/tokio";
    run("the check of the release's examples and template", cargo("").args(check).arg(template_features))?;
    run("the check of the release's object store example", cargo(BUCKET).args(check))?;
    run("the release's manual", cargo("").args(["test", "--quiet", "-p", "unify-features", "-p", "d-engine-guides"]))
}

/// Leaves only the release's programs in its workspace, and makes them depend on the crates of this checkout.
fn use_this_checkout(release: &Path) -> Result<(), String> {
    let is_program =
        |member: &&str| member.starts_with("examples/") || ["tests/guides", "xtask/unify"].contains(member);
    let mut members = vec![TEMPLATE.to_owned()];
    edit_manifest(release, |manifest| {
        let Some(Value::Table(workspace)) = manifest.get_mut("workspace") else { return };
        let listed = workspace.get("members").and_then(Value::as_array).into_iter().flatten();
        members.extend(listed.filter_map(Value::as_str).filter(is_program).map(str::to_owned));
        workspace.insert("members".to_owned(), members.clone().into());
        workspace.remove("default-members");
    })?;
    for member in &members {
        edit_manifest(&release.join(member), |manifest| drop(manifest.remove("workspace")))?;
    }
    edit_manifest(&release.join(BUCKET), |_| ())?;
    for workspace in ["", BUCKET] {
        let lock_file = Path::new(workspace).join("Cargo.lock");
        fs::copy(root().join(&lock_file), release.join(&lock_file))
            .map_err(|error| format!("could not copy {}: {error}", lock_file.display()))?;
    }
    Ok(())
}

/// Rewrites the manifest in `directory` with `edit`, and redirects its dependencies.
fn edit_manifest(directory: &Path, edit: impl FnOnce(&mut Table)) -> Result<(), String> {
    let path = directory.join("Cargo.toml");
    let text = fs::read_to_string(&path).map_err(|error| format!("could not read {}: {error}", path.display()))?;
    let mut manifest: Table = text.parse().map_err(|error| format!("could not parse {}: {error}", path.display()))?;
    edit(&mut manifest);
    redirect(&mut manifest);
    write(&path, &manifest.to_string())
}

/// Points every dependency on a product crate at this checkout, whatever its version.
fn redirect(table: &mut Table) {
    let name = table.get("path").and_then(Value::as_str).and_then(|path| path.rsplit('/').next());
    if let Some(path) = name.filter(|name| name.starts_with("d-engine")).map(|name| root().join(name)) {
        table.insert("path".to_owned(), path.display().to_string().into());
        table.remove("version");
    }
    table.iter_mut().filter_map(|(_, value)| value.as_table_mut()).for_each(redirect);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_product_crates_are_redirected() {
        let manifest = |core: &str| -> Table {
            let other = r#"three-nodes = { path = "../three-nodes", version = "0.3.6" }"#;
            format!("[target.'cfg(unix)'.dependencies]\nd-engine-core = {{ {core} }}\n{other}").parse().unwrap()
        };
        let mut released = manifest(r#"path = "../../d-engine-core", version = "0.3.6""#);
        redirect(&mut released);
        assert_eq!(released, manifest(&format!("path = '{}'", root().join("d-engine-core").display())));
    }
}
