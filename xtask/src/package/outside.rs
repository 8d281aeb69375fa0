//! Follows the "Embed it" section of README.md outside the checkout, as a new user would.
//!
//! The engine comes from a path, from a git URL, and from the packages standing in for a registry. All three programs
//! start from this repository's lock file, so that they share compiled dependencies, and a new third-party release
//! cannot break a run.

use std::collections::hash_map::DefaultHasher;
use std::ffi::OsStr;
use std::fs;
use std::hash::{Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{Packages, QUICKLY, copy, empty, staging, write};
use crate::{Failed, cargo_command, root, run};

/// The heading in README.md.
const SECTION: &str = "## Embed it";
/// What the section's commands call the checkout beside the new program.
pub(super) const CHECKOUT: &str = "../d-engine/";

/// What the README tells its reader to do.
struct Instructions {
    /// Arguments of `cargo add` that take the engine from a path.
    from_path: Vec<String>,
    /// The same from a git URL.
    from_git: Vec<String>,
    /// The same for other crates.
    others: Vec<Vec<String>>,
    /// `src/main.rs`
    program: String,
}

impl Instructions {
    fn parse(readme: &str) -> Result<Self, String> {
        let section = readme.split_once(SECTION).map_or("", |(_, rest)| rest.split("\n## ").next().unwrap_or(rest));
        let missing = |what: &str| format!("README.md has no {what} under \"{SECTION}\"");
        let block = |language: &str| {
            let (_, rest) = section.split_once(&format!("```{language}\n"))?;
            Some(rest.split("```").next().unwrap_or(rest))
        };
        let lines = section.lines().filter_map(|line| line.trim().strip_prefix("cargo add "));
        let commands = lines.map(|line| {
            let words = line.split(" #").next().unwrap_or(line).split_whitespace();
            words.map(str::to_owned).collect::<Vec<String>>()
        });
        let (engine, others): (Vec<_>, Vec<_>) =
            commands.partition(|words| words.iter().any(|word| word == "d-engine"));
        let with = |flag: &str| {
            let found = engine.iter().find(|words| words.iter().any(|word| word == flag));
            found.cloned().ok_or_else(|| missing(&format!("`cargo add d-engine {flag} …`")))
        };
        Ok(Self {
            from_path: with("--path")?,
            from_git: with("--git")?,
            others,
            program: block("rust").ok_or_else(|| missing("program"))?.to_owned(),
        })
    }
}

/// The directory of the programs. Its name is the same in every run of one checkout, and with it what cargo has compiled.
struct Outside(PathBuf);

/// Returns a name that is the same in every run of this checkout, so that cargo reuses what it has compiled there.
pub(super) fn name_for_checkout(purpose: &str) -> String {
    let mut checkout = DefaultHasher::new();
    root().hash(&mut checkout);
    format!("d-engine-{purpose}-{:016x}", checkout.finish())
}

/// Follows the README three times, with the engine from another place each time.
pub(super) fn run_the_readme(packages: &Packages) -> Result<(), Failed> {
    let readme = root().join("README.md");
    let text = fs::read_to_string(&readme).map_err(|error| format!("could not read {}: {error}", readme.display()))?;
    let instructions = Instructions::parse(&text)?;
    let name = name_for_checkout("outside");
    let outside = Outside(std::env::temp_dir().join(&name));
    empty(&outside.0)?;

    let mut from_path = instructions.from_path.clone();
    for word in &mut from_path {
        if let Some(inside) = word.strip_prefix(CHECKOUT) {
            *word = root().join(inside).display().to_string();
        }
    }
    outside.follow("from-a-path", &instructions, Some(&from_path), packages)?;

    let repository = outside.0.join(format!("{name}.git"));
    commit_everything(&repository)?;
    let mut from_git = instructions.from_git.clone();
    if let Some(url) = from_git.iter().position(|word| word == "--git").and_then(|flag| from_git.get_mut(flag + 1)) {
        *url = format!("file://{}", repository.display());
    }
    let followed = outside.follow("from-git", &instructions, Some(&from_git), packages);
    forget_in_cargo(&name);
    followed?;

    outside.follow("from-packages", &instructions, None, packages)?;
    // What stays behind when this fails is a temporary directory.
    let _ = fs::remove_dir_all(&outside.0);
    Ok(())
}

impl Outside {
    /// Makes a new program, adds the engine and what else the README names, and runs it. Without arguments for the engine it
    /// comes from the packages, as if they were published.
    fn follow(
        &self,
        name: &str,
        instructions: &Instructions,
        engine: Option<&[String]>,
        packages: &Packages,
    ) -> Result<(), Failed> {
        println!("the program of README.md, {name}");
        let place = self.0.join(name);
        cargo(&self.0, packages, &["new", "--quiet", "--vcs", "none", name])?;
        write(&place.join("src/main.rs"), &instructions.program)?;
        for arguments in &instructions.others {
            add(&place, packages, arguments)?;
        }
        if let Some(arguments) = engine {
            add(&place, packages, arguments)?;
        } else {
            let engine = packages
                .all
                .iter()
                .find(|package| package.name == "d-engine")
                .ok_or_else(|| "d-engine is not published".to_owned())?;
            let manifest = place.join("Cargo.toml");
            let mut table = staging::read(&manifest)?;
            if let Some(toml::Value::Table(dependencies)) = table.get_mut("dependencies") {
                dependencies.insert(engine.published.clone(), toml::Value::String(engine.version.clone()));
            }
            write(&manifest, &table.to_string())?;
            write(&place.join(".cargo/config.toml"), &packages.patch().to_string())?;
        }
        // Last: `cargo add` removes from a lock file what is not used yet.
        copy(&root().join("Cargo.lock"), &place.join("Cargo.lock"))?;
        cargo(&place, packages, &["run"])
    }
}

fn add(place: &Path, packages: &Packages, arguments: &[String]) -> Result<(), Failed> {
    let arguments: Vec<&str> = ["add", "--quiet"].into_iter().chain(arguments.iter().map(String::as_str)).collect();
    cargo(place, packages, &arguments)
}

fn cargo(place: &Path, packages: &Packages, arguments: &[&str]) -> Result<(), Failed> {
    let mut cargo = cargo_command();
    cargo
        .args(arguments)
        .current_dir(place)
        .env("CARGO_TARGET_DIR", &packages.target)
        .envs(QUICKLY)
        .stdin(Stdio::null());
    run(&format!("cargo {} in {}", arguments.join(" "), place.display()), &mut cargo)
}

/// Makes a repository of the checkout as it stands, uncommitted changes included. Equal files give an equal commit, for which
/// cargo compiles nothing again.
pub(super) fn commit_everything(repository: &Path) -> Result<(), Failed> {
    let git = |arguments: &[&OsStr]| {
        let mut git = Command::new("git");
        git.arg("--git-dir").arg(repository).arg("--work-tree").arg(root()).args(arguments).current_dir(root());
        for role in ["AUTHOR", "COMMITTER"] {
            let variable = |what: &str| format!("GIT_{role}_{what}");
            git.env(variable("NAME"), "verify").env(variable("EMAIL"), "verify@localhost");
            git.env(variable("DATE"), "2000-01-01T00:00:00Z");
        }
        run("git", git.stdin(Stdio::null()))
    };
    let words = |line: &'static str| line.split(' ').map(OsStr::new).collect::<Vec<_>>();
    git(&words("-c init.defaultBranch=main init --quiet"))?;
    git(&words("-c core.autocrlf=false add --all"))?;
    git(&words("-c commit.gpgsign=false commit --quiet --no-verify --message=checkout"))
}

/// Removes cargo's own copies of the repository, which no later run needs.
pub(super) fn forget_in_cargo(name: &str) {
    let home = std::env::home_dir().unwrap_or_default().join(".cargo");
    let home = std::env::var_os("CARGO_HOME").map_or(home, PathBuf::from).join("git");
    for entry in ["db", "checkouts"].iter().filter_map(|dir| fs::read_dir(home.join(dir)).ok()).flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(name) {
            // It only takes space.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const README: &str = "# x\n```rust\nnot this\n```\n## Embed it\n\n```sh\ncargo new hello\n\
        cargo add d-engine --path ../d-engine/d-engine   # or:\ncargo add d-engine --git https://HOST/d-engine\n\
        cargo add tokio --features macros\n```\n```rust\nfn main() {}\n```\n## More\ncargo add other\n";

    #[test]
    fn the_readme_s_commands_and_program_are_found() {
        let found = Instructions::parse(README).unwrap();
        assert_eq!(found.from_path, ["d-engine", "--path", "../d-engine/d-engine"]);
        assert_eq!(found.from_git, ["d-engine", "--git", "https://HOST/d-engine"]);
        assert_eq!(found.others, [["tokio", "--features", "macros"]]);
        assert_eq!(found.program, "fn main() {}\n");
    }

    #[test]
    fn a_readme_without_one_of_the_commands_is_refused() {
        let without = README.replace("--git", "--no");
        let why = Instructions::parse(&without).err().unwrap();
        assert!(why.contains("`cargo add d-engine --git …`"), "{why}");
    }
}
