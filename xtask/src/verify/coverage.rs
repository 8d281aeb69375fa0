//! Checks that every test in the repository runs in some lane.

use std::fs;
use std::path::{Path, PathBuf};

use clap::ValueEnum as _;
use serde_json::Value;

use super::step::{Lane, Work};
use super::steps::STEPS;
use crate::{cargo_command, root};

/// Directories whose tests a step runs by other means than `cargo test` in the workspace, and that step.
const OUTSIDE: [(&str, &str); 4] = [
    ("tests/windows", "windows"),
    ("templates/adaptor", "standalone"),
    ("benches/peers", "peers"),
    ("examples/object-store-cluster", "bucket"),
];

/// A member of the workspace.
struct Package {
    name: String,
    directory: PathBuf,
    is_default: bool,
    /// For each test program, the argument of `cargo test` that selects it.
    programs: Vec<String>,
    /// The programs that plain `cargo test` leaves out.
    opt_in: Vec<String>,
}

/// The `cargo test` command of a step.
struct Invocation {
    cargo: Vec<&'static str>,
    /// What follows `--`.
    harness: Vec<&'static str>,
}

impl Invocation {
    fn all() -> impl Iterator<Item = Self> {
        STEPS.iter().filter_map(|step| {
            let Work::Tests(line) = step.work else { return None };
            let (cargo, harness) = line.split_once(" -- ").unwrap_or((line, ""));
            Some(Self { cargo: cargo.split_whitespace().collect(), harness: harness.split_whitespace().collect() })
        })
    }

    fn selects(&self, package: &Package) -> bool {
        let is_default = !self.cargo.iter().any(|word| *word == "-p" || word.starts_with("--manifest-path"));
        is_default && package.is_default || self.cargo.windows(2).any(|pair| pair == ["-p", &package.name])
    }

    fn builds(&self, package: &Package, program: &str) -> bool {
        if package.opt_in.iter().any(|name| name == program) {
            return self.cargo.contains(&program);
        }
        let is_target = |word: &&&str| word.starts_with("--test") || ["--lib", "--bins", "--doc"].contains(word);
        let targets: Vec<&str> = self.cargo.iter().filter(is_target).copied().collect();
        targets.is_empty() || targets.contains(&program) || targets.contains(&"--tests") && program != "--doc"
    }

    /// Whether its name filters let the test with this path run.
    fn admits(&self, test: &str) -> bool {
        let mut filters = self.harness.iter().filter(|word| !word.starts_with("--")).peekable();
        filters.peek().is_none() || filters.any(|filter| test.contains(filter))
    }
}

fn packages() -> Vec<Package> {
    let arguments = ["metadata", "--no-deps", "--format-version=1"];
    let output = cargo_command().args(arguments).current_dir(root()).output().unwrap();
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let is_default =
        |package: &Value| metadata["workspace_default_members"].as_array().unwrap().contains(&package["id"]);
    let source = |target: &Value| fs::canonicalize(target["src_path"].as_str().unwrap()).unwrap();
    let defaults = metadata["packages"].as_array().unwrap().iter().filter(|package| is_default(package));
    let targets = defaults.flat_map(|package| package["targets"].as_array().unwrap());
    let in_cargo_test: Vec<PathBuf> = targets.filter(|target| target["test"] == true).map(source).collect();
    // `tests/unoptimised` builds some programs in place of their own packages.
    let is_built_elsewhere = |target: &&Value| target["test"] == false && in_cargo_test.contains(&source(target));
    let package = |package: &Value| {
        let (mut programs, mut opt_in) = (Vec::new(), Vec::new());
        for target in package["targets"].as_array().unwrap().iter().filter(|target| !is_built_elsewhere(target)) {
            let program = match target["kind"][0].as_str().unwrap() {
                "test" => format!("--test={}", target["name"].as_str().unwrap()),
                "bin" => "--bins".to_owned(),
                _ => "--lib".to_owned(),
            };
            // An integration test with `test = false` runs only in a step that names it.
            let is_integration_test = target["kind"][0] == "test";
            opt_in.extend((is_integration_test && target["test"] == false).then(|| program.clone()));
            programs.extend((is_integration_test || target["test"] == true).then_some(program));
            programs.extend((target["doctest"] == true).then(|| "--doc".to_owned()));
        }
        Package {
            name: package["name"].as_str().unwrap().to_owned(),
            directory: Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap().to_owned(),
            is_default: is_default(package),
            programs,
            opt_in,
        }
    };
    let is_inside = |package: &Package| !OUTSIDE.iter().any(|(directory, _)| package.directory.ends_with(directory));
    metadata["packages"].as_array().unwrap().iter().map(package).filter(is_inside).collect()
}

/// Every Rust file below `directory`, with its text.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("target") && !path.ends_with(".git") {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
    found
}

fn has_tests(text: &str) -> bool {
    text.lines().map(str::trim).any(|line| line == "#[test]" || line.starts_with("#[tokio::test"))
}

/// Approximates the module path of a file, as test names contain it.
fn module(path: &Path, package: &Package) -> String {
    let path = path.strip_prefix(&package.directory).unwrap().with_extension("");
    format!("{}::", path.display()).replace('/', "::")
}

#[test]
fn every_test_program_runs_whole_in_some_steps() {
    for package in
        packages().iter().filter(|package| sources(&package.directory).iter().any(|(_, text)| text.contains("test")))
    {
        for program in &package.programs {
            let steps = || Invocation::all().filter(|step| step.selects(package) && step.builds(package, program));
            let runs_elsewhere = |module: &str| {
                let has_no_flags = |step: &Invocation| step.harness.iter().all(|word| !word.starts_with("--"));
                steps().filter(has_no_flags).any(|step| step.admits(&format!("{module}::")))
            };
            // Only integration tests contain the modules of laws that a step skips.
            let is_harmless = |word: &&str| {
                word.strip_prefix("--skip=")
                    .is_some_and(|module| !program.starts_with("--test=") || runs_elsewhere(module))
            };
            assert!(
                steps().any(|step| step.harness.iter().all(is_harmless)),
                "no step runs `cargo test -p {} {program}`",
                package.name
            );
        }
    }
}

#[test]
fn every_file_with_tests_belongs_to_a_test_program() {
    let packages = packages();
    for (path, _) in sources(root()).iter().filter(|(_, text)| has_tests(text)) {
        if let Some((_, name)) = OUTSIDE.iter().find(|(directory, _)| path.starts_with(root().join(directory))) {
            assert!(STEPS.iter().any(|step| step.name == *name), "there is no step {name}");
            continue;
        }
        assert!(packages.iter().any(|package| path.starts_with(&package.directory)), "{}", path.display());
        // Cargo finds the files directly in tests/, but a file in tests/it/ runs only if main.rs declares it.
        let file = if path.ends_with("mod.rs") { path.parent().unwrap() } else { path };
        let (name, main) = (file.file_stem().unwrap().to_str().unwrap(), file.with_file_name("main.rs"));
        if let (Ok(main), true) =
            (fs::read_to_string(main), name != "main" && !file.to_string_lossy().contains("/src/"))
        {
            assert!(main.contains(&format!("mod {name};")), "main.rs does not declare {}", path.display());
        }
    }
}

#[test]
fn every_ignored_test_runs_in_some_step() {
    let mut checked = 0;
    for package in packages() {
        for (path, text) in sources(&package.directory) {
            let mut lines = text.lines().map(str::trim);
            while lines.any(|line| line.starts_with("#[ignore")) {
                let name = lines.find_map(|line| line.split_once("fn ")).unwrap().1;
                // The macros of the test suite also mark laws that they cannot check as ignored.
                if !name.starts_with('$') {
                    let test = module(&path, &package) + name;
                    let runs = |step: Invocation| {
                        step.selects(&package) && step.harness.contains(&"--ignored") && step.admits(&test)
                    };
                    assert!(Invocation::all().any(runs), "no step runs the ignored test {test}");
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 0);
}

#[test]
fn every_user_of_the_law_macros_runs_their_timed_test() {
    for package in packages().iter().filter(|package| package.name != "xtask") {
        let uses_macros = |(_, text): &(PathBuf, String)| {
            text.lines().any(|line| line.contains("_tests!(") && !line.trim().starts_with("//"))
        };
        let runs = |step: Invocation| {
            step.selects(package) && step.harness.contains(&"--ignored") && step.admits("performance")
        };
        assert!(
            !sources(&package.directory).iter().any(uses_macros) || Invocation::all().any(runs),
            "{}",
            package.name
        );
    }
}

#[test]
fn tests_behind_a_feature_that_cargo_test_lacks_run_with_that_feature() {
    for package in packages().iter().filter(|package| package.is_default) {
        for (path, text) in sources(&package.directory).iter().filter(|(_, text)| has_tests(text)) {
            let is_test_file = path.starts_with(package.directory.join("tests"));
            for feature in ["rocksdb", "otel"] {
                let is_gated = is_test_file && text.contains(&format!("feature = \"{feature}\""))
                    || path.ends_with(format!("{feature}.rs"));
                let enables = |word: &&str| word.starts_with("--features") && word.contains(feature);
                let runs = |step: Invocation| {
                    step.selects(package)
                        && step.cargo.iter().any(enables)
                        && step.admits(&module(path, package))
                        && !step.harness.is_empty()
                };
                assert!(!is_gated || Invocation::all().any(runs), "no step runs {} with {feature}", path.display());
            }
        }
    }
}

#[test]
fn continuous_integration_installs_and_runs_every_lane() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let (install, guide) = (read(".ci/install"), read("CONTRIBUTING.md"));
    let runs = read(".ci/run") + &read(".github/workflows/ci.yml");
    for shard in STEPS.iter().filter(|step| step.lane == Lane::Accidents) {
        assert!(runs.contains(&format!("--only {} ", shard.name)), "the workflow lacks the step {}", shard.name);
    }
    let runs = runs.lines().filter(|line| line.starts_with("cargo verify") || line.contains("lane: "));
    let runs: String = runs.collect();
    for lane in Lane::value_variants().iter().map(|lane| lane.name()) {
        assert!(install.contains(&format!("{lane})")), ".ci/install lacks the lane {lane}");
        assert!(runs.contains(&lane), "neither .ci/run nor the workflow runs the lane {lane}");
        assert!(guide.contains(&format!("`{lane}`")), "CONTRIBUTING.md lacks the lane {lane}");
    }
}
