//! The figures of all systems and rounds, as a Markdown table and as JSON.

use std::collections::BTreeMap;

use d_engine_harness::load::Spread;
use serde_json::{Value, json};

const ETCD: &str = "etcd";

pub(super) struct Results {
    systems: Vec<String>,
    rows: Vec<Row>,
    pub(super) failures: Vec<String>,
}

#[derive(Clone, Default)]
struct Row {
    name: String,
    ratio: Option<Ratio>,
    /// Figures by system and round.
    cells: BTreeMap<String, BTreeMap<u32, f64>>,
}

/// How a row is compared between two systems.
#[derive(Clone, Copy)]
pub(super) enum Ratio {
    EtcdToOurs,
    OursToEtcd,
    OursToBaseline,
}

/// Records and prints the figures of one system in one round.
pub(super) struct Column<'a> {
    rows: &'a mut Vec<Row>,
    system: String,
    round: u32,
    prefix: String,
}

impl Results {
    pub(super) fn new(systems: Vec<String>) -> Self {
        Self { systems, rows: Vec::new(), failures: Vec::new() }
    }

    pub(super) fn column(&mut self, system: String, round: u32) -> Column<'_> {
        Column { rows: &mut self.rows, system, round, prefix: String::new() }
    }

    pub(super) fn table(&self) -> String {
        let mut table = format!("| | {} |\n|---|{}", self.systems.join(" | "), "--:|".repeat(self.systems.len()));
        for row in self.rows_and_ratios() {
            let cells = Vec::from_iter(self.systems.iter().map(|system| row.cell(system).unwrap_or_default()));
            table += &format!("\n| {} | {} |", row.name, cells.join(" | "));
        }
        table
    }

    pub(super) fn json(&self) -> Value {
        let rows = self.rows_and_ratios().map(|row| {
            let medians = row.cells.keys().filter_map(|system| Some((system, row.spread(system)?.median)));
            json!({ "name": row.name, "median": BTreeMap::from_iter(medians), "rounds": row.cells })
        });
        json!({ "systems": self.systems, "rows": Vec::from_iter(rows), "failures": self.failures })
    }

    fn rows_and_ratios(&self) -> impl Iterator<Item = Row> {
        let all = self.rows.iter().flat_map(|row| {
            let ratios = row.ratio.into_iter().chain([Ratio::OursToBaseline]);
            std::iter::once(row.clone()).chain(ratios.map(|ratio| row.divided(ratio)))
        });
        all.filter(|row| !row.cells.is_empty())
    }
}

impl Column<'_> {
    /// Starts the name of every row with `prefix`.
    pub(super) fn with_prefix(self, prefix: String) -> Self {
        Self { prefix, ..self }
    }

    pub(super) fn add(&mut self, name: &str, figure: f64) {
        self.record(name, figure);
    }

    pub(super) fn compare(&mut self, name: &str, figure: f64, ratio: Ratio) {
        self.record(name, figure).ratio = Some(ratio);
    }

    fn record(&mut self, name: &str, figure: f64) -> &mut Row {
        eprintln!("    {name:<60} {:>10}", rounded(figure));
        let name = format!("{}{name}", self.prefix);
        let position = self.rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            self.rows.push(Row { name, ..Row::default() });
            self.rows.len() - 1
        });
        let row = &mut self.rows[position];
        row.insert(&self.system, self.round, figure);
        row
    }
}

impl Row {
    /// Omits the result of a division by zero.
    fn insert(&mut self, system: &str, round: u32, figure: f64) {
        if figure.is_finite() {
            self.cells.entry(system.to_owned()).or_default().insert(round, figure);
        }
    }

    /// Divides only figures of the same round, because the speed of the machine changes over time.
    fn divided(&self, ratio: Ratio) -> Self {
        let label = match ratio {
            Ratio::EtcdToOurs => "etcd ÷ ours",
            Ratio::OursToEtcd => "ours ÷ etcd",
            Ratio::OursToBaseline => "ours ÷ baseline",
        };
        let mut row = Self { name: format!("{}: {label}", self.name), ..Self::default() };
        for (system, rounds) in self.cells.iter().filter(|(system, _)| *system != ETCD) {
            for (&round, &ours) in rounds {
                let of = |other: &str| self.cells.get(other)?.get(&round);
                let quotient = match ratio {
                    Ratio::EtcdToOurs => of(ETCD).map(|etcd| etcd / ours),
                    Ratio::OursToEtcd => of(ETCD).map(|etcd| ours / etcd),
                    Ratio::OursToBaseline => of(&baseline_of(system)).map(|baseline| ours / baseline),
                };
                if let Some(quotient) = quotient {
                    row.insert(system, round, quotient);
                }
            }
        }
        row
    }

    fn cell(&self, system: &str) -> Option<String> {
        let Spread { lowest, median, highest } = self.spread(system)?;
        let range =
            if lowest < highest { format!(" ({}–{})", rounded(lowest), rounded(highest)) } else { String::new() };
        Some(format!("{}{range}", rounded(median)))
    }

    fn spread(&self, system: &str) -> Option<Spread> {
        Spread::of(self.cells.get(system)?.values().copied())
    }
}

/// The name of the column in which a backend runs on the baseline binary.
pub(super) fn baseline_of(system: &str) -> String {
    format!("{system} baseline")
}

fn rounded(figure: f64) -> String {
    let decimals = [100.0, 10.0, 0.1].into_iter().filter(|limit| figure != 0.0 && figure < *limit).count();
    format!("{figure:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_pair_the_figures_of_one_round_even_if_another_round_has_failed() {
        let mut results = Results::new(vec![ETCD.into(), "redb".into(), baseline_of("redb")]);
        for (system, round, figure) in
            [(ETCD, 1, 900.0), (ETCD, 2, 300.0), ("redb", 2, 100.0), ("redb baseline", 2, 200.0)]
        {
            results.column(system.into(), round).compare("put", figure, Ratio::EtcdToOurs);
        }
        let expected = [
            "| | etcd | redb | redb baseline |",
            "|---|--:|--:|--:|",
            "| put | 900 (300–900) | 100 | 200 |",
            "| put: etcd ÷ ours |  | 3.00 | 1.50 |",
            "| put: ours ÷ baseline |  | 0.50 |  |",
        ];
        assert_eq!(results.table(), expected.join("\n"));
        let ratio = &results.json()["rows"][1];
        assert_eq!((&ratio["median"]["redb"], &ratio["rounds"]["redb"]), (&json!(3.0), &json!({ "2": 3.0 })));
    }
}
