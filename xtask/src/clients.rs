//! Tests the clients in other languages as their users set them up: copies the folder and `proto/`, runs the commands
//! in docs/languages.md, and then runs the folder's check program, which starts its own nodes.
//!
//! The copy, and everything installed or generated, is in the target directory. `--install` installs the client's
//! packages there; `.ci/install clients` also installs the languages.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::process::succeeds;
use crate::{Failed, root, run, target};

/// A client in one language. Its commands run in the copy, by `sh`.
#[derive(Debug)]
pub(crate) struct Client {
    /// Of the language; the folder is `examples/NAME-client`.
    name: &'static str,
    /// What must be on the machine before anything else can be installed.
    language: &'static str,
    /// Succeeds where `language` is there.
    probe: &'static str,
    /// Installs what the folder asks for.
    install: &'static str,
    /// What `install` reads: when it changes, everything is installed anew.
    manifests: &'static [&'static str],
    /// Generates, checks types, builds.
    build: &'static str,
    /// Runs the check; `$BINARY` is the debug build of `d-engine`.
    check: &'static str,
}

pub(crate) const PYTHON: Client = Client {
    name: "python",
    language: "Python 3.10 or newer, with venv and pip",
    probe: "python3 -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 10))'",
    install: "python3 -m venv .venv
.venv/bin/pip install --quiet --only-binary :all: -r requirements-dev.txt",
    manifests: &["requirements.txt", "requirements-dev.txt"],
    build: ".venv/bin/python -m grpc_tools.protoc -I proto --python_out=. --pyi_out=. proto/d_engine/v1/*.proto
.venv/bin/mypy --strict --allow-any-generics *.py",
    check: ".venv/bin/python check.py \"$BINARY\"",
};

pub(crate) const NODE: Client = Client {
    name: "node",
    language: "Node.js 20 or newer, with npm",
    probe: "npm --version && node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)'",
    install: "npm install --no-package-lock --no-audit --no-fund --loglevel=error",
    manifests: &["package.json"],
    // The script of the page /ui as well, which has its types in comments: this compiler checks them.
    build: "npm run build
node_modules/.bin/tsc -p \"$PAGE\"",
    check: "node build/check.js \"$BINARY\"",
};

/// With Debian's packages instead of modules, so that it needs no network: they lie in a GOPATH, and so does the copy.
pub(crate) const GO: Client = Client {
    name: "go",
    language: "Debian's packages of Go, gRPC, protobuf and MessagePack",
    probe: "go version
protoc --version
command -v protoc-gen-go
test -d /usr/share/gocode/src/google.golang.org/grpc
test -d /usr/share/gocode/src/github.com/vmihailenco/msgpack
test -d /usr/share/gocode/src/github.com/golang/protobuf/internal",
    install: "",
    manifests: &[],
    build: "protoc -I proto --go_out=. --go_opt=paths=source_relative proto/d_engine/v1/*.proto
mkdir -p .path/src/example.com
ln -sfn \"$PWD\" .path/src/example.com/client
export GO111MODULE=off GOPATH=\"$PWD/.path:/usr/share/gocode\"
cd .path/src/example.com/client
test -z \"$(gofmt -l *.go check quickstart)\"
go vet . ./check ./quickstart
go build -o build/ ./check ./quickstart",
    check: "build/check \"$BINARY\" build/quickstart",
};

/// What stays in the copy when it is made anew.
const KEPT: [&str; 3] = [".venv", "node_modules", INSTALLED];
/// Holds the manifests whose packages are installed.
const INSTALLED: &str = ".installed";

impl Client {
    /// `cargo xtask python` and the like.
    pub(crate) fn check(&self, install: bool) -> Result<(), Failed> {
        if install {
            self.install()?;
        }
        if !self.is_installed() {
            return Err(Failed::Because(format!("the {} client is not installed; run .ci/install clients", self.name)));
        }
        self.copy()?;
        for (what, commands) in [("build", self.build), ("check", self.check)] {
            run(&format!("the {what} of the client in {}", self.name), &mut self.shell(commands)?)?;
        }
        Ok(())
    }

    pub(crate) fn is_installed(&self) -> bool {
        let installed = self.directory().ok().and_then(|copy| fs::read(copy.join(INSTALLED)).ok());
        let has_packages = installed.is_some() && installed == self.asked_for().ok();
        (has_packages || self.manifests.is_empty()) && self.has_language()
    }

    fn asked_for(&self) -> Result<Vec<u8>, String> {
        let paths = self.manifests.iter().map(|manifest| self.folder().join(manifest));
        let texts = paths.map(|path| fs::read(&path).map_err(|error| format!("reading {}: {error}", path.display())));
        Ok(texts.collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn has_language(&self) -> bool {
        self.shell(self.probe).is_ok_and(|mut probe| succeeds(&mut probe))
    }

    /// Installs the client's packages in the copy, unless they are there.
    pub(crate) fn install(&self) -> Result<(), Failed> {
        if self.is_installed() {
            return Ok(());
        }
        self.copy()?;
        if !self.has_language() {
            return Err(Failed::Because(format!("the client requires {}; run .ci/install clients", self.language)));
        }
        run(&format!("the installation of the client in {}", self.name), &mut self.shell(self.install)?)?;
        let installed = self.directory()?.join(INSTALLED);
        fs::write(&installed, self.asked_for()?)
            .map_err(|error| format!("writing {}: {error}", installed.display()))?;
        Ok(())
    }

    /// Makes the copy anew, without what users would not have either.
    fn copy(&self) -> Result<(), Failed> {
        let kept: String = KEPT.iter().map(|name| format!(" ! -name {name}")).collect();
        let commands = format!(
            "find . -mindepth 1 -maxdepth 1{kept} -exec rm -rf {{}} +
cp -R \"$FOLDER\"/* \"$PROTO\" ."
        );
        let mut command = self.shell(&commands)?;
        run("copying the client", command.env("FOLDER", self.folder()).env("PROTO", root().join("proto")))
    }

    /// Commands for the copy, which end at the first failure.
    fn shell(&self, commands: &str) -> Result<Command, String> {
        let copy = self.directory()?;
        fs::create_dir_all(&copy).map_err(|error| format!("creating {}: {error}", copy.display()))?;
        let mut command = Command::new("sh");
        command.args(["-euc", commands]).current_dir(copy).env("BINARY", target()?.join("debug/d-engine"));
        command.env("PAGE", root().join("d-engine-net/src/server/http/ui"));
        Ok(command)
    }

    fn directory(&self) -> Result<PathBuf, String> {
        Ok(target()?.join("clients").join(self.name))
    }

    fn folder(&self) -> PathBuf {
        root().join(format!("examples/{}-client", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks of a document in some language, without the fences.
    fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
        let begin = format!("```{language}\n");
        text.split(&begin).skip(1).map(|rest| rest.split("```").next().unwrap()).collect()
    }

    #[test]
    fn the_page_on_languages_shows_the_programs_that_are_checked_and_their_commands() {
        let page = fs::read_to_string(root().join("docs/languages.md")).unwrap();
        let shown = [
            (&PYTHON, "python", &["quickstart.py", "custom_command.py"][..]),
            (&NODE, "ts", &["quickstart.ts"][..]),
            (&GO, "go", &["quickstart/main.go"][..]),
        ];
        for (client, language, programs) in shown {
            let program: String =
                programs.iter().map(|name| fs::read_to_string(client.folder().join(name)).unwrap()).collect();
            let blocks = blocks(&page, language);
            assert!(!blocks.is_empty(), "no program in {language}");
            for block in blocks {
                assert!(program.contains(block), "this is not in the {} client's programs:\n{block}", client.name);
            }
        }
        for command in [PYTHON.build, GO.build].map(|build| build.lines().next().unwrap()) {
            let command = command.trim_start_matches(".venv/bin/");
            assert!(page.contains(command), "the page lacks the command that the check runs: {command}");
        }
    }
}
