//! The rows that the benchmarks print: a figure and, if it has one, its target.

use three_nodes::Result;

pub(crate) type Row = String;

/// Prints the rows of one part of a benchmark, or why it failed. The other parts still run.
pub(crate) fn print(part: &str, measured: Result<Vec<Row>>) {
    match measured {
        Ok(rows) => rows.iter().for_each(|row| println!("{row}")),
        Err(why) => println!("skipped: {part}: {why}"),
    }
}

/// A figure without a target.
pub(crate) fn stated(what: &str, value: f64) -> Row {
    format!("{what:<100} {value:>10.2}")
}

pub(crate) fn at_most(what: &str, value: f64, target: f64) -> Row {
    format!("{}  ≤ {target}{}", stated(what, value), if value <= target { "" } else { ", missed" })
}

pub(crate) fn at_least(what: &str, value: f64, target: f64) -> Row {
    format!("{}  ≥ {target}{}", stated(what, value), if value >= target { "" } else { ", missed" })
}

/// Bytes in MiB.
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
