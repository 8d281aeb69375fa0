//! Fills in the parts of a step's command line that depend on `--round`.

/// The backends that keep their data on disk.
const ENGINES: [&str; 4] = ["file", "rocksdb", "redb", "sled"];

/// Expands the command line at `position` in its step.
///
/// `{round}` is the round, and `{A+Br}` is A plus B times the round. `{engines}` lists the disk backends, and `{engine}` is each in turn.
pub(super) fn expand(line: &str, position: usize, round: u16) -> String {
    let Some((before, rest)) = line.split_once('{') else { return line.to_owned() };
    let (name, after) = rest.split_once('}').expect("a test expands every step");
    let value = match name {
        "round" => round.to_string(),
        "engines" => ENGINES.join(","),
        "engine" => ENGINES[(position + usize::from(round)) % ENGINES.len()].to_owned(),
        formula => evaluate(formula, round).expect("a test expands every step").to_string(),
    };
    format!("{before}{value}{}", expand(after, position, round))
}

fn evaluate(formula: &str, round: u16) -> Option<u64> {
    let (first, stride) = formula.strip_suffix('r')?.split_once('+')?;
    Some(first.parse::<u64>().ok()? + stride.parse::<u64>().ok()? * u64::from(round))
}

#[cfg(test)]
mod tests {
    use super::super::step::Lane;
    use super::super::steps::STEPS;
    use super::*;

    #[test]
    fn each_round_has_new_seeds_and_the_next_engine() {
        let lines = [0, 1, 3].map(|round| expand("{round} {5+10r}..{15+10r} {engine}", 1, round));
        assert_eq!(lines, ["0 5..15 rocksdb", "1 15..25 redb", "3 35..45 file"]);
    }

    /// `cargo verify` inherits the variables in cargo's configuration, and an inherited value takes precedence over `--config`.
    #[test]
    fn a_step_forces_each_inherited_variable_that_it_sets() {
        let config = std::fs::read_to_string(crate::root().join(".cargo/config.toml")).unwrap();
        let config: toml::Table = config.parse().unwrap();
        for name in config["env"].as_table().unwrap().keys() {
            let flag = format!("--config=env.{name}");
            for line in STEPS.iter().flat_map(|step| step.work.lines()).filter(|line| line.contains(&flag)) {
                assert!(line.contains(&format!("{flag}.force=true")), "{line}");
            }
        }
    }

    #[test]
    fn the_lanes_of_every_push_do_not_depend_on_the_round() {
        for step in STEPS {
            let varies = step.work.lines().iter().any(|line| expand(line, 0, 0) != expand(line, 0, u16::MAX));
            assert!(!varies || !matches!(step.lane, Lane::Everyday | Lane::Rocksdb), "{}", step.name);
        }
    }
}
