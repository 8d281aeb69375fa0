//! The trials: which accidents hit which nodes. A trial's name, such as `full@leader+killed@follower`, describes it completely.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::catalog::{ACCIDENTS, Accident, FORKS, Harm};
use crate::network::Id;

/// The number of consecutive rounds that cover all pairs.
const ROUNDS: usize = 4;

/// A quick selection: one trial for each mechanism that protects the identity of a node or makes its repair safe.
const SAMPLE: &[&str] = &[
    "late-volume@all",
    "missing-volume@follower",
    "cloned@follower",
    "damaged-tail@follower",
    "put-back@follower",
    "read-errors@two",
    "download@leader",
    "late-network@all",
    "over-quota@all",
    "stopped-store@leader",
    "less-memory@follower",
    "crashed-purge@leader",
    "rolled-back@follower",
    "staggered-copies@all",
    "alone:damaged-state@leader",
    "flipped-state@leader+emptied@follower",
    "cloned@leader+killed@leader",
    "repair@leader+emptied@leader",
    "damaged-state@leader+full@leader",
    "grown:emptied@leader+late-network@leader",
    "seeded:reinstalled@leader+late-network@leader",
];

/// The only trials of a single node.
const ALONE: [&str; 3] = ["alone:damaged-state@leader", "alone:rolled-back@leader", "alone:damaged-tail@leader"];

#[derive(Clone)]
pub(super) struct Trial {
    pub(super) strikes: Vec<(&'static Accident, Place)>,
    pub(super) layout: Layout,
    pub(super) engine: Option<String>,
}

/// How the nodes find each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// Each node lists all three as peers.
    Listed,
    /// Node 1 has founded the cluster alone, and the others have joined.
    Grown,
    /// Each node lists all three as seeds, and has no `--id`.
    Seeded,
    /// Node 1 is the only member.
    Alone,
}

impl Layout {
    /// Mostly seeds, which the manual and `deploy/` use. The period is coprime with the numbers of places, rounds and engines.
    fn in_turn(turn: usize) -> Self {
        [Self::Seeded, Self::Listed, Self::Seeded, Self::Grown, Self::Seeded][turn % 5]
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Listed => "",
            Self::Grown => "grown:",
            Self::Seeded => "seeded:",
            Self::Alone => "alone:",
        }
    }
}

/// Node 1 leads when a trial begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Leader,
    Follower,
    Two,
    All,
}

impl Place {
    const ALL: [Self; 4] = [Self::Leader, Self::Follower, Self::Two, Self::All];

    pub(super) fn nodes(self) -> &'static [Id] {
        match self {
            Self::Leader => &[1],
            Self::Follower => &[2],
            Self::Two => &[1, 2],
            Self::All => &[1, 2, 3],
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Two => "two",
            Self::All => "all",
        }
    }
}

pub(super) fn sample() -> Vec<Trial> {
    let mut trials: Vec<Trial> = SAMPLE.iter().map(|name| name.parse().expect("a test parses the sample")).collect();
    // The default engine's store does not stop. `--engine` overrides this.
    for trial in trials.iter_mut().filter(|trial| trial.any(|accident| accident.name == "stopped-store")) {
        trial.engine = Some("redb".to_owned());
    }
    trials
}

/// Every accident in every place.
pub(super) fn singles(round: Option<usize>) -> Vec<Trial> {
    let strikes = ACCIDENTS.iter().flat_map(|accident| Place::ALL.map(|place| (accident, place)));
    let trials = |(turn, (accident, place)): (usize, (&'static Accident, Place))| {
        // The layout matters most to a node that starts on an empty directory, or must find its ID.
        let layouts = match accident.harm {
            Harm::Hidden | Harm::Emptied | Harm::Reinstalled => vec![Layout::Listed, Layout::Grown, Layout::Seeded],
            Harm::Damaged | Harm::Cloned => vec![Layout::Listed, Layout::Seeded],
            _ => vec![Layout::in_turn(turn)],
        };
        layouts.into_iter().map(move |layout| Trial { strikes: vec![(accident, place)], layout, engine: None })
    };
    let alone = ALONE.map(|name| name.parse().expect("a test parses the singles"));
    let forks = FORKS.iter().map(|accident| (accident, Place::All));
    (round.unwrap_or(0)..).zip(strikes.chain(forks)).flat_map(trials).chain(alone).collect()
}

/// Every pair on different nodes, and every pair of different accidents on one node; or one round's share of them.
pub(super) fn pairs(round: Option<usize>) -> Vec<Trial> {
    let mut pairs = Vec::new();
    for (position, first) in ACCIDENTS.iter().enumerate() {
        pairs.push(vec![(first, Place::Leader), (first, Place::Follower)]);
        for second in &ACCIDENTS[position + 1..] {
            pairs.extend([Place::Follower, Place::Leader].map(|place| vec![(first, Place::Leader), (second, place)]));
        }
    }
    let (round, stride) = round.map_or((0, 1), |round| (round, ROUNDS));
    let share = (round..).zip(pairs.into_iter().skip(round % stride).step_by(stride));
    share.map(|(turn, strikes)| Trial { strikes, layout: Layout::in_turn(turn), engine: None }).collect()
}

/// Gives the trials these engines in turn.
pub(super) fn rotate_engines(trials: &mut [Trial], engines: &[String], round: usize) {
    // A pair recurs after `ROUNDS` rounds, and must not meet the same one of four engines again.
    for (trial, engine) in trials.iter_mut().zip(engines.iter().cycle().skip(round + round / ROUNDS)) {
        trial.engine = Some(engine.clone());
    }
}

impl Trial {
    pub(super) fn any(&self, is_meant: impl Fn(&Accident) -> bool) -> bool {
        self.strikes.iter().any(|(accident, _)| is_meant(accident))
    }

    pub(super) fn victims(&self, is_meant: impl Fn(&Accident) -> bool) -> BTreeSet<Id> {
        let strikes = self.strikes.iter().filter(|(accident, _)| is_meant(accident));
        strikes.flat_map(|(_, place)| place.nodes()).copied().collect()
    }

    pub(super) fn harmed(&self, harm: Harm) -> BTreeSet<Id> {
        self.victims(|accident| accident.harm == harm)
    }

    pub(super) fn hit_twice(&self) -> Vec<Id> {
        let hits = |node: &Id| self.strikes.iter().filter(|(_, place)| place.nodes().contains(node)).count();
        self.victims(|_| true).into_iter().filter(|node| hits(node) > 1).collect()
    }

    pub(super) fn forks(&self) -> bool {
        self.any(|accident| FORKS.iter().any(|fork| fork.name == accident.name))
    }

    /// Whether two nodes are spared.
    pub(super) fn is_contained(&self) -> bool {
        self.victims(|_| true).len() == 1 && !self.any(|accident| accident.hits_all)
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let strikes: Vec<_> =
            self.strikes.iter().map(|(accident, place)| format!("{}@{}", accident.name, place.name())).collect();
        write!(f, "{}{}", self.layout.prefix(), strikes.join("+"))
    }
}

impl FromStr for Trial {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let strike = |text: &str| {
            let (accident, place) = text.split_once('@')?;
            let forks = FORKS.iter().filter(|_| place == Place::All.name() && !name.contains('+'));
            let accident = ACCIDENTS.iter().chain(forks).find(|known| known.name == accident)?;
            Some((accident, Place::ALL.into_iter().find(|known| known.name() == place)?))
        };
        let layout = [Layout::Grown, Layout::Seeded].into_iter().find(|layout| name.starts_with(layout.prefix()));
        let layout = layout.unwrap_or(if ALONE.contains(&name) { Layout::Alone } else { Layout::Listed });
        let strikes = name[layout.prefix().len()..].split('+').map(strike).collect::<Option<_>>();
        let strikes = strikes.ok_or_else(|| format!("{name} is not a trial; --list shows the names"))?;
        Ok(Self { strikes, layout, engine: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_trial_has_its_own_name_and_is_repeated_by_it() {
        let names: Vec<String> = [singles(None), pairs(None)].concat().iter().map(Trial::to_string).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        for name in names.iter().map(String::as_str).chain(SAMPLE.iter().copied()) {
            assert_eq!(name.parse::<Trial>().unwrap().to_string(), name);
        }
        assert_eq!(pairs(None).len(), ACCIDENTS.len().pow(2));
        assert!("alone:full@leader".parse::<Trial>().is_err());
        assert!("full@nobody".parse::<Trial>().is_err());
    }

    #[test]
    fn any_four_consecutive_rounds_cover_every_pair_once_and_mostly_use_seeds() {
        let trials: Vec<Trial> = (7..11).flat_map(|round| pairs(Some(round))).collect();
        let name = |trial: &Trial| Trial { layout: Layout::Listed, ..trial.clone() }.to_string();
        assert_eq!([trials.len(), trials.iter().map(name).collect::<BTreeSet<_>>().len()], [pairs(None).len(); 2]);
        assert!(trials.iter().filter(|trial| trial.layout == Layout::Seeded).count() * 2 > trials.len());
    }

    #[test]
    fn every_pair_meets_every_layout_on_every_engine() {
        let mut seen = BTreeSet::new();
        for round in 0..80 {
            let mut trials = pairs(Some(round));
            rotate_engines(&mut trials, &["a", "b", "c", "d"].map(String::from), round);
            seen.extend(trials.into_iter().map(|trial| (trial.to_string(), trial.engine)));
        }
        assert_eq!(seen.len(), pairs(None).len() * 3 * 4);
    }
}
