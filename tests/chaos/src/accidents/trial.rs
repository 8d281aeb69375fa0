//! One run of a trial: starts a cluster under load, causes the accidents, ends them, and checks the rules.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::alone;
use super::backup;
use super::catalog::Harm;
use super::checks::{self, Outcome};
use super::findings::{Findings, Rule, Violation};
use super::ledger::Ledger;
use super::limits::{Allowance, Limits};
use super::plan::{Layout, Trial};
use super::rig::Rig;
use super::scripts;
use super::setup;
use super::site::{Circumstances, Site};

/// How long the accidents last at least: enough for two scrubs, or for a rejoin to begin.
const DURATION: Duration = Duration::from_secs(5);
/// Between the ends of two accidents.
const STAGGER: Duration = Duration::from_secs(3);

#[derive(Serialize)]
pub(super) struct Run {
    pub(super) trial: String,
    pub(super) engine: Option<String>,
    pub(super) repair: &'static str,
    /// `None` if the trial could not be carried out.
    pub(super) outcome: Option<Outcome>,
    /// The rows of the table of limits that apply.
    pub(super) limits: Vec<&'static str>,
    pub(super) violations: Vec<Violation>,
    /// The steps of the accidents that had no effect.
    pub(super) omissions: Vec<String>,
    pub(super) seconds: u64,
    /// Where the logs and files of a failed run are kept.
    pub(super) directory: Option<String>,
}

/// `without_repair` is the outcome that a run with repair must match.
pub(super) fn run(rig: &Rig, trial: &Trial, repairs: bool, without_repair: Option<Outcome>) -> Run {
    let (started, repair) = (Instant::now(), if repairs { "on" } else { "off" });
    let name = format!("{trial}-{}-{repair}", trial.engine.as_deref().unwrap_or("default")).replace(':', "-");
    let (directory, findings, mut limits) = (rig.directory.join(name), Findings::default(), Limits::of(trial, repairs));
    let ledger = Ledger::new(findings.clone(), limits.may_diverge(trial));
    let mut omissions = Vec::new();
    let site = Site::new(rig, directory.clone(), circumstances(trial, repairs, &limits), (findings.clone(), ledger));
    let outcome = site.and_then(|mut site| {
        let outcome = carry_out(&mut site, trial, &mut limits, without_repair, &directory);
        omissions = std::mem::take(&mut site.omissions);
        outcome
    });
    if let Err(error) = &outcome {
        findings.add(Rule::Untested, "the trial could not be carried out", error.to_string());
    }
    // Only another accident, or one on a majority, can explain that.
    if let Some(omission) = omissions.first().filter(|_| trial.strikes.len() == 1 && trial.is_contained()) {
        findings.add(Rule::Untested, "a step of the accident had no effect", omission);
    }
    let violations = findings.violations();
    if violations.is_empty() {
        let _ = fs::remove_dir_all(&directory);
    }
    Run {
        trial: trial.to_string(),
        engine: trial.engine.clone(),
        repair,
        outcome: outcome.ok(),
        limits: limits.names(),
        directory: (!violations.is_empty()).then(|| directory.display().to_string()),
        violations,
        omissions,
        seconds: started.elapsed().as_secs(),
    }
}

fn circumstances(trial: &Trial, repairs: bool, limits: &Limits) -> Circumstances {
    let needs_operator = limits.allow(Allowance::Operator);
    Circumstances {
        flags: setup::flags(trial, repairs),
        repairs,
        is_contained: trial.is_contained(),
        is_pair: trial.strikes.len() > 1,
        may_exit: trial.victims(|accident| accident.may_exit || needs_operator).into_iter().collect(),
        keeps_last_write: !limits.allow(Allowance::LastWrite),
    }
}

fn carry_out(
    site: &mut Site,
    trial: &Trial,
    limits: &mut Limits,
    without_repair: Option<Outcome>,
    directory: &Path,
) -> io::Result<Outcome> {
    if trial.layout == Layout::Alone {
        return alone::carry_out(site, trial);
    }
    let backs_up = site.rig.backs_up && !trial.forks();
    backs_up.then(|| backup::configure(site, directory)).transpose()?;
    let cluster = setup::set_up(site, trial, limits.allow(Allowance::SecondCluster))?;
    let witness = backs_up.then(|| backup::Witness::start(site, directory, cluster)).transpose()?;
    for (accident, place) in &trial.strikes {
        accident.begin.apply(site, place.nodes())?;
    }
    site.pass(DURATION)?;
    if trial.is_contained() {
        checks::containment(site, trial)?;
    }
    let diverged = trial.harmed(Harm::Diverged);
    let has_other_victims = !diverged.is_empty() && trial.victims(|_| true) != diverged;
    if has_other_victims && !limits.allow(Allowance::Operator) && scripts::is_check_too_late(site, &diverged)? {
        limits.add_dispute();
    }
    for (position, (accident, place)) in trial.strikes.iter().enumerate() {
        if position > 0 {
            site.pass(STAGGER)?;
        }
        accident.end.apply(site, place.nodes())?;
    }
    let outcome = checks::aftermath(site, cluster, limits, without_repair)?;
    witness.map(|witness| witness.finish(site, outcome, limits)).transpose()?;
    if !site.findings.violations().is_empty() {
        for command in ["status", "doctor"] {
            fs::write(directory.join(command), site.run(&[command], &site.endpoints())?.1)?;
        }
    }
    Ok(outcome)
}
