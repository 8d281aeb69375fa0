//! Generates tests from the Rust code in the documentation.
//!
//! The blocks of a page, in order, form one program: an async function that returns `Result<(), Box<dyn Error>>`. A
//! block with a `main` is a separate program, and a block with tests is a module. As in rustdoc, lines that start with
//! `# ` are hidden code. A block is compiled but not run if it is marked `no_run` or its `main` is empty.

use std::fs;
use std::io::{Error, Write as _};
use std::path::Path;

/// Rust code on a page.
struct Block {
    /// Where it begins.
    line: usize,
    code: String,
    is_run: bool,
}

fn main() -> Result<(), Error> {
    let mut tests = String::new();
    let mut names: Vec<_> = fs::read_dir("../../docs")?.map(|entry| Ok(entry?.path())).collect::<Result<_, Error>>()?;
    names.sort();
    names.push("../../README.md".into());
    for path in names.iter().filter(|path| path.extension().is_some_and(|extension| extension == "md")) {
        writeln!(std::io::stdout(), "cargo::rerun-if-changed={}", path.display())?;
        let blocks = blocks(&fs::read_to_string(path)?);
        let page = path.file_stem().unwrap_or_default().to_string_lossy().replace('-', "_").to_lowercase();
        if !blocks.is_empty() {
            tests += &format!("mod {page} {{\n{}}}\n", module(&blocks));
        }
    }
    writeln!(std::io::stdout(), "cargo::rerun-if-changed=..")?;
    let to = std::env::var_os("OUT_DIR").ok_or_else(|| Error::other("cargo sets OUT_DIR"))?;
    fs::write(Path::new(&to).join("pages.rs"), tests)
}

fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let Some(language) = line.strip_prefix("```") else { continue };
        let inside = lines.by_ref().map(|(_, line)| line).take_while(|line| !line.starts_with("```"));
        let code: String = inside.map(|line| format!("{}\n", code_of(line))).collect();
        // The feature `redb` only re-exports that crate, but would make cargo compile `d-engine` a second time.
        let code = code.replace("d_engine::redb::", "d_engine_redb::");
        let mut words = language.split(',');
        if words.next() == Some("rust") && !language.contains("ignore") {
            blocks.push(Block { line: number + 1, code, is_run: !language.contains("no_run") });
        }
    }
    blocks
}

/// A line without the mark that rustdoc hides it by.
fn code_of(line: &str) -> &str {
    line.strip_prefix('#').filter(|code| code.is_empty() || code.starts_with(' ')).unwrap_or(line)
}

/// The tests of a page.
fn module(blocks: &[Block]) -> String {
    let mut tests = String::new();
    let (mut program, mut open) = (String::new(), 0);
    for Block { line, code, is_run } in blocks {
        let code = format!("// line {line}\n{code}");
        if code.contains("fn main() {}") {
            // In a function, where no test runs.
            tests += &format!("fn line_{line}() {{ mod compiled {{\n{code}}} }}\n");
        } else if code.contains("fn main()") {
            tests += &format!("mod line_{line} {{\n{code}\n");
            if *is_run {
                tests += "#[test]\nfn runs() { crate::run(main) }\n";
            }
            tests += "}\n";
        } else if ["#[test]", "#[tokio::test]", "app_tests!"].iter().any(|mark| code.contains(mark)) {
            tests += &format!("mod line_{line} {{\n{code}}}\n");
        } else if *is_run {
            // Each in the scope of those before it, so that it may name the same things again.
            program += &format!("{{\n{code}\n");
            open += 1;
        } else {
            program += &format!("drop(async {{\n{code}\nOk::<(), Box<dyn std::error::Error>>(()) }});\n");
        }
    }
    if !program.is_empty() {
        tests += "#[test]\nfn runs() { crate::run(program) }\n";
        tests += "#[tokio::main]\nasync fn program() -> Result<(), Box<dyn std::error::Error>> {\n";
        tests += &format!("{program}{}\nOk(())\n}}\n", "}\n".repeat(open));
    }
    tests
}
