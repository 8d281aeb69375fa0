//! `config reference`: prints the keys as Markdown tables for docs/configuration.md.

use d_engine::config::{Key, keys, section_about};

use crate::common::output::print;

/// Prints one table for each section.
pub(super) fn print_tables() {
    let mut section = "";
    for key in keys() {
        if key.section() != section {
            section = key.section();
            let about = section_about(section).unwrap_or_default();
            let line_before = if section == keys()[0].section() { "" } else { "\n" };
            print(format!(
                "{line_before}### `[{section}]`\n\n{about}\n\n| key | default | value | meaning |\n|---|---|---|---|"
            ));
        }
        print(row(key));
    }
}

fn row(key: &Key) -> String {
    let default = key.default_value();
    let readable = default.as_ref().and_then(|default| key.readable(default));
    let default = default.map(|value| format!("`{value}`")).unwrap_or_default();
    let readable = readable.map(|text| format!(" ({text})")).unwrap_or_default();
    let form = key.unit().unwrap_or(key.form());
    let bounds = key.bounds().map(|bounds| format!(", {bounds}")).unwrap_or_default();
    let meaning = format!("{}. {}", key.about(), key.details());
    let cells = [
        format!("`{}`", key.name_in_section()),
        default + &readable,
        format!("{form}{bounds}"),
        meaning.trim().to_owned(),
    ];
    format!("| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}
