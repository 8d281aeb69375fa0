//! Builds the manual's table of commands from the binary's help.

/// Commands that only repeat others below them.
const ALIASES: &[&str] = &["kv"];

/// A Markdown table of all commands. `help` returns the short help of the command with the given words.
pub(super) fn table(help: &impl Fn(&[&str]) -> Result<String, String>) -> Result<String, String> {
    let rows = rows(&[], &help(&[])?, help)?;
    if rows.is_empty() {
        return Err("the help lists no commands".into());
    }
    Ok(format!("| Command | Description |\n|---|---|\n{rows}"))
}

fn rows(parent: &[&str], text: &str, help: &impl Fn(&[&str]) -> Result<String, String>) -> Result<String, String> {
    let mut table = String::new();
    for (name, about) in listed(text) {
        let words = [parent, &[name]].concat();
        let command = words.join(" ");
        let text = if ALIASES.contains(&name) { String::new() } else { help(&words)? };
        let is_only_a_group = text.contains(&format!("Usage: d-engine {command} <COMMAND>\n\n"));
        if !is_only_a_group {
            table += &format!("| `{command}` | {} |\n", about.trim().replace('|', "\\|"));
        }
        table += &rows(&words, &text, help)?;
    }
    Ok(table)
}

/// The names and descriptions below `Commands:`.
fn listed(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    lines.filter_map(|line| line.trim().split_once(' ')).filter(|(name, _)| *name != "help")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_a_row_only_if_it_runs_without_a_subcommand() {
        let help = |words: &[&str]| {
            Ok(String::from(match words {
                [] => "Commands:\n  log     Logs\n  import  A | B\n  help    Helps\n\nOptions:\n  -h  Helps\n",
                ["log"] => "Usage: d-engine log <COMMAND>\n\nCommands:\n  check  Checks\n",
                ["import"] => "Usage: d-engine import [FILE]\n\nCommands:\n  etcd  From etcd\n",
                _ => "",
            }))
        };
        let rows = "---|\n| `log check` | Checks |\n| `import` | A \\| B |\n| `import etcd` | From etcd |\n";
        assert!(table(&help).unwrap().ends_with(rows));
        assert!(table(&|_| Ok(String::new())).is_err());
    }
}
