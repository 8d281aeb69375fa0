//! The docs and the messages avoid the phrases that the glossary in CONTRIBUTING.md rejects.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::{TokenStream, TokenTree};

/// Crates whose doc comments on public items are checked as well.
const DOCUMENTED: [&str; 5] = ["d-engine", "d-engine-api", "d-engine-core", "d-engine-test-suite", "d-engine-types"];

/// The row of the glossary's header.
const GLOSSARY: &str = "| Instead of | Write |";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The phrases in the first column of the glossary.
fn rejected() -> Vec<String> {
    let guide = fs::read_to_string(root().join("CONTRIBUTING.md")).unwrap();
    let rows = guide.lines().skip_while(|line| *line != GLOSSARY).skip(2).take_while(|line| line.starts_with('|'));
    let phrases: Vec<String> = rows.flat_map(|row| row.split('|').nth(1).unwrap().split(',')).map(words).collect();
    assert!(phrases.len() > 10, "the glossary is missing: {phrases:?}");
    phrases
}

/// The words of a text in lower case, each between single spaces.
fn words(text: &str) -> String {
    let words = text.split(|char: char| !char.is_alphanumeric() && char != '_').filter(|word| !word.is_empty());
    words.fold(" ".to_owned(), |all, word| all + &word.to_lowercase() + " ")
}

/// The files with this extension below `directory`, apart from tests, generated code and build output.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_stem().unwrap().to_string_lossy();
        if name.starts_with('.') || ["target", "tests", "generated", "node_modules"].contains(&&*name) {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found
}

/// Collects string literals and, with `docs`, the doc comments of `pub` items. Stops at the module of unit tests.
fn texts(tokens: TokenStream, docs: bool, found: &mut Vec<String>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let mut doc = String::new();
    for (position, token) in tokens.iter().enumerate() {
        let next = tokens.get(position + 1).map(ToString::to_string).unwrap_or_default();
        match token {
            TokenTree::Ident(word)
                if word == "mod"
                    && next == "tests"
                    && tokens.get(position + 2).is_some_and(|body| matches!(body, TokenTree::Group(_))) =>
            {
                return;
            }
            TokenTree::Ident(word) => {
                let doc = std::mem::take(&mut doc);
                found.extend((docs && word == "pub" && !next.starts_with('(')).then_some(doc));
            }
            TokenTree::Group(group)
                if position > 0
                    && ["#", "!"].contains(&&*tokens[position - 1].to_string())
                    && group.to_string().starts_with('[') =>
            {
                doc += group.stream().to_string().strip_prefix("doc =").unwrap_or_default();
            }
            TokenTree::Group(group) => texts(group.stream(), docs, found),
            TokenTree::Literal(literal) => found.push(literal.to_string()),
            TokenTree::Punct(_) => {}
        }
    }
}

/// Panics with every use of a rejected phrase.
fn check(texts: impl IntoIterator<Item = (PathBuf, String)>) {
    let rejected = rejected();
    let mut found = Vec::new();
    for (path, text) in texts {
        let words = words(&text);
        let used = rejected.iter().filter(|phrase| words.contains(*phrase));
        found.extend(
            used.map(|phrase| format!("{}: \"{}\"", path.strip_prefix(root()).unwrap().display(), phrase.trim())),
        );
    }
    assert!(found.is_empty(), "see the glossary in CONTRIBUTING.md:\n{}", found.join("\n"));
}

#[test]
fn the_docs_avoid_the_rejected_phrases() {
    let pages = files(root(), "md").into_iter().filter(|path| *path != root().join("CONTRIBUTING.md"));
    check(pages.map(|path| (path.clone(), fs::read_to_string(path).unwrap())));
}

#[test]
fn messages_and_public_rustdoc_avoid_the_rejected_phrases() {
    let mut all = Vec::new();
    for entry in fs::read_dir(root()).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        for path in if name.starts_with("d-engine") { files(&entry.path().join("src"), "rs") } else { Vec::new() } {
            let mut found = Vec::new();
            texts(fs::read_to_string(&path).unwrap().parse().unwrap(), DOCUMENTED.contains(&&*name), &mut found);
            all.extend(found.into_iter().map(|text| (path.clone(), text)));
        }
    }
    assert!(all.len() > 1000, "{} texts", all.len());
    check(all);
}

#[test]
fn only_literals_and_the_docs_of_public_items_are_collected() {
    let source = r#"
        /// public
        #[must_use]
        pub fn one() { println!("message") }
        /// private
        pub(crate) fn two() {}
        mod tests { const T: &str = "test"; }"#;
    let mut found = Vec::new();
    texts(source.parse().unwrap(), true, &mut found);
    assert_eq!(words(&found.concat()), " public message ");
}
