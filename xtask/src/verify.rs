//! `cargo verify`: runs the checks of one or more lanes. It never writes to the source tree and installs nothing.
//!
//! Each step prints its title and duration, and writes a log to `target/verify/`. When a step fails, the end of its log is printed,
//! and the steps that do not depend on it still run. The last line is `N passed, N failed, N skipped`, where each test counts as
//! one, and so does each step without tests. A law that was not checked or is a known failure counts as skipped.

use std::time::Instant;

use crate::{Failed, root, target};
use run::Run;
use step::{Lane, Step};
use steps::STEPS;

#[cfg(test)]
mod coverage;
mod results;
mod round;
mod run;
mod step;
mod steps;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The lanes to run [default: everyday]
    #[arg(value_name = "LANE")]
    lanes: Vec<Lane>,
    /// Runs every lane
    #[arg(long, conflicts_with = "lanes")]
    all: bool,
    /// Runs only these steps and the steps that they depend on
    #[arg(long, value_name = "STEP", value_delimiter = ',', conflicts_with_all = ["lanes", "all"])]
    only: Vec<String>,
    /// Leaves out these steps, unless another step depends on them
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    skip: Vec<String>,
    /// Runs only what has no recorded result for this source tree; recorded failures still count
    #[arg(long)]
    resume: bool,
    /// Selects the seeds and engines of the slow lanes, and a quarter of the accident pairs and adaptor mutants
    #[arg(long, value_name = "N", default_value_t = 0)]
    round: u16,
    /// Lists the steps instead of running them; without a lane, lists all of them
    #[arg(long)]
    list: bool,
}

pub(crate) fn verify(arguments: &Arguments) -> Result<(), Failed> {
    let started = Instant::now();
    let steps = arguments.steps()?;
    if arguments.list {
        steps.iter().for_each(|step| println!("{:<23}{:<10}{}", step.name, step.lane.name(), step.title));
        return Ok(());
    }
    let mut run = Run::new(root(), target()?, arguments.round, arguments.resume)?;
    for (number, step) in steps.iter().enumerate() {
        println!("[{}/{}] {}: {}", number + 1, steps.len(), step.name, step.title);
        run.step(step, steps.iter().any(|other| other.needs.contains(&step.name)));
    }
    run.summary(started.elapsed())
}

impl Arguments {
    /// The selected steps and those that they depend on, in the order in which they run.
    fn steps(&self) -> Result<Vec<&'static Step>, String> {
        let is_unknown = |name: &&String| STEPS.iter().all(|step| step.name != **name);
        if let Some(unknown) = self.only.iter().chain(&self.skip).find(is_unknown) {
            return Err(format!("there is no step {unknown}; to list the steps: cargo verify --list"));
        }
        let selected = || STEPS.iter().filter(|step| self.selects(step));
        let is_needed = |name| selected().any(|step| step.name == name || step.needs.contains(&name));
        Ok(STEPS.iter().filter(|step| is_needed(step.name)).collect())
    }

    fn selects(&self, step: &Step) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == step.name);
        let is_selected = if !self.only.is_empty() {
            is_in(&self.only)
        } else if !self.lanes.is_empty() {
            self.lanes.contains(&step.lane)
        } else {
            self.all || self.list || step.lane == Lane::Everyday
        };
        is_selected && !is_in(&self.skip)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn names(line: &str) -> Result<Vec<&'static str>, String> {
        let command = Arguments::augment_args(clap::Command::new("verify").no_binary_name(true));
        let arguments = Arguments::from_arg_matches(&command.get_matches_from(line.split_whitespace())).unwrap();
        Ok(arguments.steps()?.iter().map(|step| step.name).collect())
    }

    #[test]
    fn a_selected_step_brings_the_steps_it_depends_on() {
        assert_eq!(names("--only gate").unwrap(), ["build", "gate"]);
        assert_eq!(names("--only docs,format").unwrap(), ["format", "docs"]);
        assert_eq!(names("manual").unwrap(), ["build", "pages", "book"]);
        assert_eq!(names("manual --skip book").unwrap(), ["build", "pages"]);
        assert!(names("--only no-such-step").is_err() && names("--skip no-such-step").is_err());
    }

    #[test]
    fn the_default_is_the_everyday_lane_which_needs_no_other() {
        let everyday: Vec<_> = STEPS.iter().filter(|step| step.lane == Lane::Everyday).map(|step| step.name).collect();
        assert_eq!(names("").unwrap(), everyday);
        assert_eq!(names("--all").unwrap().len(), STEPS.len());
        assert_eq!(names("--list").unwrap().len(), STEPS.len());
    }

    #[test]
    fn steps_depend_only_on_earlier_steps_without_dependencies() {
        for (position, step) in STEPS.iter().enumerate() {
            for needed in step.needs {
                let found = STEPS[..position].iter().any(|before| before.name == *needed && before.needs.is_empty());
                assert!(found, "{} needs {needed}", step.name);
            }
        }
    }
}
