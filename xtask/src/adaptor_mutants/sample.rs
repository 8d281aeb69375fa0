//! Names and samples mutants independently of their line numbers.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

pub(super) struct Mutant {
    /// As cargo-mutants lists it: `file:line:column: mutation`.
    pub(super) listed: String,
    /// `file: mutation`, followed by a number if the function has the same mutation at an earlier place.
    pub(super) name: String,
}

impl Mutant {
    /// Parses the output of `cargo mutants --list`.
    pub(super) fn all(list: &str) -> Vec<Self> {
        let mut counts = BTreeMap::new();
        let parse = |line: &str| {
            let name = format!("{}: {}", line.split_once(':')?.0, line.split_once(": ")?.1);
            let name = match *counts.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1) {
                1 => name,
                count => format!("{name} ({count})"),
            };
            Some(Self { listed: line.to_owned(), name })
        };
        list.lines().filter_map(parse).collect()
    }

    /// Returns a regular expression that matches only this mutant.
    pub(super) fn pattern(&self) -> String {
        let escape = |c: char| if c.is_ascii_punctuation() { format!("\\x{:02x}", c as u8) } else { c.into() };
        format!("^{}$", self.listed.chars().map(escape).collect::<String>())
    }
}

/// Keeps the `count` mutants whose names have the lowest hashes. Another version of Rust may draw another sample.
pub(super) fn draw(mutants: &mut Vec<Mutant>, count: usize, seed: u64) {
    mutants.sort_by_key(|mutant| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, &mutant.name)));
    mutants.truncate(count);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(functions: std::ops::Range<usize>, seed: u64) -> Vec<String> {
        let lines = functions.enumerate().map(|(line, n)| format!("a.rs:{line}:5: delete ! in f{n}\n"));
        let mut mutants = Mutant::all(&lines.collect::<String>());
        draw(&mut mutants, 10, seed);
        mutants.into_iter().map(|mutant| mutant.name).collect()
    }

    #[test]
    fn a_new_function_displaces_at_most_one_mutant_of_the_sample() {
        let (before, after) = (sample(1..100, 1), sample(0..100, 1));
        assert!(before.iter().filter(|name| after.contains(name)).count() >= 9);
        assert_ne!(before, sample(1..100, 2));
    }

    #[test]
    fn equal_mutations_in_one_function_have_different_names() {
        let mutants = Mutant::all("a.rs:1:5: delete ! in f\na.rs:2:5: delete ! in f");
        assert_eq!([&mutants[0].name, &mutants[1].name], ["a.rs: delete ! in f", "a.rs: delete ! in f (2)"]);
    }
}
