//! `cargo xtask book`: checks the pages in `docs/`, which are read both on a code-hosting site and as an mdBook.
//!
//! It checks that links resolve, that every page is in the summary, and that commands print what the pages show. It
//! writes only command output, and only on request.

mod commands;
mod generated;
mod links;
pub(crate) mod session;
pub(crate) mod transcripts;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::{Failed, installed, root, run, target};

/// A page, by its path below `docs/`.
struct Page {
    name: String,
    text: String,
}

/// Checks links, the summary and the transcripts. With `update`, transcripts that differ are written anew.
pub(crate) fn check(update: bool) -> Result<(), Failed> {
    let pages = pages()?;
    let mut wrong = links::wrong(root(), &pages);
    let binary = target()?.join("debug/d-engine");
    if !binary.exists() {
        return Err(Failed::Because(format!("{} does not exist; build it first: cargo build", binary.display())));
    }
    let has_commands = |page: &&Page| transcripts::has_any(&page.text) || generated::has_any(&page.text);
    for page in pages.iter().filter(has_commands) {
        let renewed = generated::renewed(&page.text, &binary);
        let now = renewed.and_then(|text| {
            if transcripts::has_any(&text) { transcripts::rerun(&text, &binary, update) } else { Ok(text) }
        });
        let now = now.map_err(|why| format!("docs/{}: {why}", page.name))?;
        if now == page.text {
            println!("docs/{}: its commands print what it shows", page.name);
        } else if update {
            let path = root().join("docs").join(&page.name);
            fs::write(&path, now).map_err(|error| format!("could not write {}: {error}", path.display()))?;
            println!("docs/{}: written anew", page.name);
        } else {
            let differences = transcripts::differences(&page.text, &now);
            wrong.push(format!("docs/{} shows (-) what is not printed now (+):\n{differences}", page.name));
            wrong.push("if the new output is right: cargo xtask book --update".into());
        }
    }
    if wrong.is_empty() { Ok(()) } else { Err(Failed::Because(wrong.join("\n"))) }
}

/// Builds the book in the target directory.
pub(crate) fn build() -> Result<(), Failed> {
    let program = installed("mdbook").ok_or_else(|| "mdBook is not installed; run .ci/install manual".to_owned())?;
    let place = target()?.join("book");
    let (source, html) = (place.join("src"), place.join("html"));
    let because = |error| Failed::Because(format!("could not write below {}: {error}", place.display()));
    // Left by an earlier run, or not there at all.
    let _ = fs::remove_dir_all(&place);
    fs::create_dir_all(&source).map_err(because)?;
    fs::copy(root().join("docs/book.toml"), source.join("book.toml")).map_err(because)?;
    for page in pages()? {
        fs::write(source.join(page.name), links::without_outside(&page.text)).map_err(because)?;
    }
    let images = root().join("docs/images");
    fs::create_dir_all(source.join("images")).map_err(because)?;
    for image in fs::read_dir(images).map_err(because)? {
        let image = image.map_err(because)?;
        fs::copy(image.path(), source.join("images").join(image.file_name())).map_err(because)?;
    }
    run("mdbook", Command::new(program).arg("build").arg(&source).arg("--dest-dir").arg(&html))?;
    println!("the book is {}", html.join("index.html").display());
    Ok(())
}

/// The Markdown files of `docs/`, in the order of their names.
fn pages() -> Result<Vec<Page>, String> {
    let directory = root().join("docs");
    let because = |path: &Path, error| format!("could not read {}: {error}", path.display());
    let mut pages = Vec::new();
    for entry in fs::read_dir(&directory).map_err(|error| because(&directory, error))? {
        let path = entry.map_err(|error| because(&directory, error))?.path();
        if path.extension().is_some_and(|extension| extension == "md") {
            let text = fs::read_to_string(&path).map_err(|error| because(&path, error))?;
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            pages.push(Page { name, text });
        }
    }
    pages.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(pages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_link_in_the_manual_has_a_target() {
        let wrong = links::wrong(root(), &pages().unwrap());
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
