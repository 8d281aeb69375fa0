//! Generated parts of pages, which end at `<!-- end -->`. `<!-- $ d-engine ARGUMENTS -->` is followed by the output of that command, and
//! `<!-- commands -->` by the table of all commands.

use std::path::Path;
use std::process::Command;

use super::commands;

const COMMANDS: &str = "<!-- commands -->";
const BEGIN: &str = "<!-- $ d-engine ";
const END: &str = "<!-- end -->";

pub(super) fn has_any(page: &str) -> bool {
    page.lines().any(|line| line.starts_with(BEGIN) || line == COMMANDS)
}

/// The page with what its commands print now.
pub(super) fn renewed(page: &str, binary: &Path) -> Result<String, String> {
    let mut written = String::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        written += &format!("{line}\n");
        let arguments = line.strip_prefix(BEGIN).and_then(|rest| rest.strip_suffix(" -->"));
        let text = match arguments {
            Some(arguments) => output(binary, &arguments.split(' ').collect::<Vec<_>>())?,
            None if line == COMMANDS => commands::table(&|words| output(binary, &[words, &["-h"]].concat()))?,
            None => continue,
        };
        if !lines.by_ref().any(|line| line == END) {
            return Err(format!("`{line}` has no `{END}` below it"));
        }
        written += &format!("\n{text}\n{END}\n");
    }
    Ok(written)
}

fn output(binary: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(binary).args(arguments).output();
    let output = output.map_err(|error| format!("could not run {}: {error}", binary.display()))?;
    if !output.status.success() {
        return Err(format!("`d-engine {}`: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_stands_between_the_marks_is_written_anew() {
        let page = "before\n<!-- $ d-engine keys -->\nold\n<!-- end -->\nafter\n";
        assert!(has_any(page) && !has_any("before\n"));
        let now = renewed(page, Path::new("echo")).unwrap();
        assert_eq!(now, "before\n<!-- $ d-engine keys -->\n\nkeys\n\n<!-- end -->\nafter\n");
        assert_eq!(renewed(&now, Path::new("echo")).unwrap(), now);
        assert!(renewed("<!-- $ d-engine keys -->\n", Path::new("echo")).unwrap_err().contains("has no"));
    }
}
