//! `man`: generates the manual pages from the same text as `--help`.

use std::io;
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::common::failure::Failure;
use crate::common::output::{print, print_bytes};

/// Generates man pages, one for each command
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  d-engine man | man -l -                     # shows the main page
  d-engine man ~/.local/share/man/man1        # installs all pages; then try: man d-engine-serve")]
pub(crate) struct ManArguments {
    /// Directory to write the pages to, which is created if necessary. If no directory is given, the main page is printed
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
}

/// `command` is the whole binary.
pub(crate) fn man(command: Command, ManArguments { directory }: ManArguments) -> Result<(), Failure> {
    let pages = pages(command).map_err(|error| Failure::new(format!("cannot generate the man pages: {error}")))?;
    let Some(directory) = directory else {
        pages.last().iter().for_each(|(_, page)| print_bytes(page));
        return Ok(());
    };
    write(&directory, &pages).map_err(|error| {
        let why = format!("cannot write the man pages to {}: {error}", directory.display());
        Failure::new(why).next("d-engine man ANOTHER_DIR")
    })?;
    print(format_args!("wrote {} pages to {}", pages.len(), directory.display()));
    Ok(())
}

fn write(directory: &Path, pages: &[(String, Vec<u8>)]) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    pages.iter().try_for_each(|(name, page)| std::fs::write(directory.join(name), page))
}

/// File names and pages; the last one is that of the binary itself.
fn pages(command: Command) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut root = command.disable_help_subcommand(true);
    root.build();
    let mut pages = Vec::new();
    add_pages(&root, &root, &mut pages)?;
    Ok(pages)
}

fn add_pages(command: &Command, root: &Command, pages: &mut Vec<(String, Vec<u8>)>) -> io::Result<()> {
    let name = root.get_name();
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        if command.get_name() == "kv" {
            // The same command stands at the top.
            let subcommand = subcommand.get_name();
            let link = format!(".so man1/{name}-{subcommand}.1\n");
            pages.push((format!("{name}-kv-{subcommand}.1"), link.into()));
        } else {
            add_pages(subcommand, root, pages)?;
        }
    }
    let source = format!("{name} {}", root.get_version().unwrap_or_default());
    // Its notes are written below: clap_mangen would run their lines together.
    let described = command.clone().after_help(Resettable::Reset).after_long_help(Resettable::Reset);
    let man = Man::new(described).manual(name).source(source);
    let mut page = Vec::new();
    man.render(&mut page)?;
    end_of_page(command, name).to_writer(&mut page)?;
    pages.push((man.get_filename(), page));
    Ok(())
}

fn end_of_page(command: &Command, root: &str) -> Roff {
    let mut end = Roff::new();
    if let Some(notes) = command.get_after_long_help().or_else(|| command.get_after_help()) {
        // As in `--help`, lines that begin with spaces stand for themselves; others make up paragraphs.
        end.control("SH", ["NOTES"]).control("na", []);
        for line in notes.to_string().lines() {
            if line.is_empty() {
                end.control("sp", [])
            } else {
                end.text([roman(line)])
            };
        }
    }
    if command.get_name() != root {
        end.control("SH", ["SEE ALSO"]).text([roman(format!("{root}(1)"))]);
    }
    end
}
